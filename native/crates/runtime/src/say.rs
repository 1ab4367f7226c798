//! Lines of the data process' log, with the time in UTC.

/// Like `eprintln!`, which PANICS WHERE THE LOG'S DISK IS FULL or gone, and would end this process and all
/// I/O of the host with it.
macro_rules! say {
    ($($arg:tt)*) => {{
        let now = $crate::os::clock::wall_text();
        let _unwritten = std::io::Write::write_fmt(
            &mut std::io::stderr(),
            format_args!("{now} {}\n", format_args!($($arg)*)),
        );
    }};
}
