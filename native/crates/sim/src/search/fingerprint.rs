//! Fingerprints by which the exhaustive search recognizes visited states. Two states are equivalent
//! if they differ only in request IDs and in fields that do not affect behaviour. A head or member
//! only compares its request IDs for equality, so they can be renumbered.
//!
//! A fingerprint hashes `Debug` output, so this module depends on the field names in
//! [`IGNORED_FIELDS`].

use std::collections::HashMap;
use std::collections::hash_map::DefaultHasher;
use std::fmt::Write;
use std::hash::Hasher;

use super::shared::{Component, Shared};
use super::state::{Packet, Requester, SearchState};

/// A 128-bit hash of a state.
pub type Fingerprint = (u64, u64);

/// Fields that do not affect behaviour: the text that starts each, and the character that ends it.
const IGNORED_FIELDS: [(&str, char); 5] = [
    ("trace: OpTrace {", '}'),
    ("times: Times {", '}'),
    ("position: ", ' '),
    ("next_reply: ", ' '),
    // This field holds request IDs of other components, and is fingerprinted separately.
    ("replies: [", ']'),
];

/// Decimal length of a request ID. Its upper 32 bits are a generation that starts at 1, and no
/// other number in a state has this length.
const REQUEST_ID_DIGITS: std::ops::RangeInclusive<usize> = 10..=18;

/// Removes the [`IGNORED_FIELDS`] from `Debug` output.
pub fn strip_ignored_fields(text: &str) -> String {
    let mut left = String::with_capacity(text.len());
    let mut rest = text;
    // Each field follows a space, so only those positions need to be compared.
    while let Some(at) = rest.find(' ') {
        let (before, after) = rest.split_at(at + 1);
        left.push_str(before);
        let ignored = IGNORED_FIELDS.iter().find(|(start, _)| after.starts_with(start));
        rest = ignored.map_or(after, |(start, end)| {
            let value = &after[start.len()..];
            value.find(*end).map_or("", |at| &value[at + 1..])
        });
    }
    left.push_str(rest);
    left
}

pub fn fingerprint(state: &SearchState) -> Fingerprint {
    let SearchState {
        record, epoch, heads, members, net, budget, histories, pending, acked, ..
    } = state;
    let replies: Vec<_> = members.iter().map(|m| &m.replies).collect();
    let mut text =
        format!("{record:?}{epoch:?}{budget:?}{histories:?}{pending:?}{acked:?}{replies:?}");
    let mut append_component = |requester: Requester, part: &dyn Component| {
        let packets = packets_of(net, |of| of == Some(requester));
        // A member stores the ID of a request that it is processing, so that ID is not renumbered.
        let all = replies.iter().flat_map(|replies| replies.iter());
        let kept = all.filter(|(_, of, _)| *of == requester).map(|(.., id)| (*id, *id));
        let kept: HashMap<u64, u64> = kept.collect();
        if packets.is_empty() && kept.is_empty() {
            write!(text, "{:x?}", part.standalone_fingerprint())
                .expect("writing to a string succeeds");
        } else {
            append_renumbered(&mut text, part.text(), packets, kept);
        }
    };
    heads.iter().for_each(|head| append_component(Requester::Head(head.id), head));
    members.iter().for_each(|member| append_component(Requester::Member(member.disk), member));
    // Packets outlive the head that sent them, and can still affect members.
    let is_orphaned = |of| match of {
        Some(Requester::Head(id)) => heads.iter().all(|head| head.id != id),
        Some(Requester::Member(_)) => false,
        None => true,
    };
    append_renumbered(&mut text, "", packets_of(net, is_orphaned), HashMap::new());
    hash_text(&text)
}

fn hash_text(text: &str) -> Fingerprint {
    let mut hashers = [DefaultHasher::new(), DefaultHasher::new()];
    hashers[1].write_u8(1);
    hashers.iter_mut().for_each(|hasher| hasher.write(text.as_bytes()));
    (hashers[0].finish(), hashers[1].finish())
}

/// Returns the fingerprint of a component whose request IDs appear nowhere else.
pub fn standalone_fingerprint(part_text: &str) -> Fingerprint {
    let mut text = String::with_capacity(part_text.len());
    append_renumbered(&mut text, part_text, Vec::new(), HashMap::new());
    hash_text(&text)
}

/// Returns the texts of the selected packets, sorted so that request IDs only break ties.
fn packets_of(net: &[Shared<Packet>], chosen: impl Fn(Option<Requester>) -> bool) -> Vec<&str> {
    let of = |packet: &Packet| match packet {
        Packet::Request { requester, .. } | Packet::Reply { requester, .. } => Some(*requester),
        _ => None,
    };
    let mut texts: Vec<&str> = net.iter().filter(|p| chosen(of(p))).map(Component::text).collect();
    texts.sort_by_cached_key(|part_text| {
        let mut blank = String::with_capacity(part_text.len());
        split_request_ids(part_text, |text, id| {
            blank.push_str(if id.is_some() { "#" } else { text })
        });
        (blank, *part_text)
    });
    texts
}

/// Appends a component and its packets to `text`, with request IDs renumbered by first occurrence.
fn append_renumbered(
    text: &mut String,
    owner: &str,
    packets: Vec<&str>,
    mut ids: HashMap<u64, u64>,
) {
    for part_text in std::iter::once(owner).chain(packets) {
        split_request_ids(part_text, |piece, id| match id {
            None => text.push_str(piece),
            Some(id) => {
                let next = ids.len() as u64;
                let number = *ids.entry(id).or_insert(next);
                text.push('#');
                text.push_str(&number.to_string());
            }
        });
        text.push('\n');
    }
}

/// Splits `text` into request IDs and the text between them, and passes each part to `found`.
fn split_request_ids(text: &str, mut found: impl FnMut(&str, Option<u64>)) {
    let bytes = text.as_bytes();
    let mut from = 0;
    let mut at = 0;
    while at < bytes.len() {
        if !bytes[at].is_ascii_digit() {
            at += 1;
            continue;
        }
        let digits = bytes[at..].iter().take_while(|b| b.is_ascii_digit()).count();
        if REQUEST_ID_DIGITS.contains(&digits) {
            found(&text[from..at], None);
            found("", text[at..at + digits].parse().ok());
            from = at + digits;
        }
        at += digits;
    }
    found(&text[from..], None);
}

#[cfg(test)]
mod tests {
    use super::super::explore::deliver_all;
    use super::super::starts::start;
    use super::super::state::{Budget, Step};
    use super::*;

    fn text(owner: &str, packets: Vec<&str>) -> String {
        let mut text = String::new();
        append_renumbered(&mut text, owner, packets, HashMap::new());
        text
    }

    #[test]
    fn request_ids_are_renumbered_and_other_numbers_are_kept() {
        let one = text("a 4294967296 b 4294967297", vec!["4294967297 has 7"]);
        assert_eq!(one, text("a 8589934592 b 4294967296", vec!["4294967296 has 7"]));
        assert_ne!(one, text("a 8589934592 b 4294967296", vec!["8589934592 has 7"]));
        assert_ne!(one, text("a 8589934592 b 4294967296", vec!["4294967296 has 8"]));
    }

    #[test]
    fn packets_of_a_crashed_head_distinguish_states() {
        let budget = Budget { writes: 1, head_crashes: 1, ..Budget::default() };
        let mut state = start(0, false, budget);
        state.take_over();
        deliver_all(&mut state);
        state.apply(Step::Write { head: 0, block: 0 });
        state.apply(Step::CrashHead(0));
        let mut without = state.clone();
        without.net.pop().expect("its write may still arrive");
        assert_ne!(fingerprint(&state), fingerprint(&without));
    }

    #[test]
    fn ignored_fields_are_stripped() {
        let text = "Op { id: 1, trace: OpTrace { sent_us: 3 }, open: 1, position: 77 }";
        assert_eq!(strip_ignored_fields(text), "Op { id: 1, , open: 1, }");
    }
}
