//! `shoal-data`, the executable of the data process. The control process starts it with the path of
//! its configuration (docs/internals/formats/data-config.md), and redirects its output to the data log.

mod allocator;
mod arena;

use std::io::{self, Write};
use std::path::Path;

use shoal_system::process::exit_immediately;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator::new();

const USAGE: &str = "usage: shoal-data CONFIG | --check CONFIG | --check-level DIR | --check-ublk | --version\n\
                     The daemon starts this program. To run a peer: shoal daemon run";
const EXIT_USAGE: i32 = 2;
/// The exit status if the peer's files are too old for this release: `EX_DATAERR` of sysexits(3).
/// The daemon then refuses to start (`src/daemon/directory/old-level.ts`).
const EXIT_TOO_OLD: i32 = 65;

fn main() {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let code = match &arguments[..] {
        [flag] if flag == "--version" => print(env!("CARGO_PKG_VERSION")),
        [flag] if flag == "--check-ublk" => match shoal_system::devices::ublk_probe::probe() {
            Ok(()) => 0,
            Err(error) => fail(&error, 1),
        },
        [flag, path] if flag == "--check" => {
            match shoal_runtime::check_confinement(Path::new(path)) {
                Ok(attempts) => print(&attempts),
                Err(error) => fail(&error, 1),
            }
        }
        [flag, dir] if flag == "--check-level" => {
            match shoal_runtime::check_level(Path::new(dir)) {
                Ok(()) => 0,
                Err(error) => {
                    fail(&format!("{}\n{}", error.cause(), error.next_step()), EXIT_TOO_OLD)
                }
            }
        }
        [path] if !path.as_encoded_bytes().starts_with(b"-") => {
            run(Path::new(path)).unwrap_or_else(|error| fail(&error, 1))
        }
        _ => fail(&USAGE, EXIT_USAGE),
    };
    exit_immediately(code)
}

fn run(config: &Path) -> io::Result<i32> {
    let unreadable = |error| io::Error::other(format!("cannot read {}: {error}", config.display()));
    if let Err(error) = ALLOCATOR.init() {
        let _ = writeln!(io::stderr(), "no huge pages, so large requests are slower: {error}");
    }
    shoal_runtime::set_memory_release(|| ALLOCATOR.release());
    shoal_runtime::run(&std::fs::read_to_string(config).map_err(unreadable)?)
}

/// Prints `text` and returns the exit code.
fn print(text: &str) -> i32 {
    i32::from(writeln!(io::stdout(), "{text}").is_err())
}

/// Prints `message` and returns `code`. The control process reports the last line as the cause.
fn fail(message: &dyn std::fmt::Display, code: i32) -> i32 {
    let _ = writeln!(io::stderr(), "{message}");
    code
}
