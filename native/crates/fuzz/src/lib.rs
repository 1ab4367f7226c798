//! The targets of coverage-guided fuzzing. Each passes arbitrary bytes to a group of parsers, and panics
//! if one misbehaves. Where a checksum would stop a fuzzer, the target computes it or starts behind it.
//!
//! `scripts/fuzz` runs them with libFuzzer, through `native/fuzz`. `corpus/NAME.txt` holds the inputs that
//! it has found, one per line in base64, and a test replays them.

#![warn(missing_docs)]

mod clients;
mod cluster_state;
mod peers;
mod scsi;
mod stored;
mod tls;
mod vhost;

/// Checks the parsers of one group with one input.
pub type Target = fn(&[u8]);

/// All targets by name.
pub const TARGETS: &[(&str, Target)] = &[
    ("wire-frames", peers::frames),
    ("wire-messages", peers::messages),
    ("wire-hello", peers::hello),
    ("tls", tls::connection),
    ("keys", peers::keys),
    ("meta-state", cluster_state::snapshot),
    ("meta-messages", cluster_state::messages),
    ("meta-log", cluster_state::log),
    ("store", stored::store),
    ("stream", stored::stream),
    ("backup-object", stored::backup_object),
    ("scsi-commands", scsi::commands),
    ("scsi-unit", stored::unit_record),
    ("nbd", clients::nbd),
    ("iscsi", clients::iscsi),
    ("vhost-user", vhost::device),
];

#[cfg(test)]
mod tests {
    use base64ct::{Base64, Encoding};

    #[test]
    fn every_corpus_passes_its_target() {
        for (name, target) in super::TARGETS {
            let path = format!("{}/corpus/{name}.txt", env!("CARGO_MANIFEST_DIR"));
            let corpus = std::fs::read_to_string(&path).expect("every target has a corpus");
            assert!(!corpus.is_empty(), "{path} is empty");
            for (index, line) in corpus.lines().enumerate() {
                let input = Base64::decode_vec(line).expect("a line is base64");
                let has_passed = std::panic::catch_unwind(|| target(&input)).is_ok();
                assert!(has_passed, "{path}:{} fails", index + 1);
            }
        }
    }
}
