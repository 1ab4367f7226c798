//! When two states are one: they differ in nothing but the names of requests, and in what decides nothing.
//! Names are keys of a head's or a member's own entries: compared with each other, never more.

use std::collections::HashMap;
use std::collections::hash_map::DefaultHasher;
use std::fmt::Write;
use std::hash::Hasher;

use super::shared::{Part, Section};
use super::state::{Asker, Packet, Small};

/// Two looks with one mark would have to agree in 128 bits.
pub type Mark = (u64, u64);

/// Fields that nothing is decided by, with what ends them.
const IDLE: [(&str, char); 5] = [
    ("trace: OpTrace {", '}'),
    ("times: Times {", '}'),
    ("position: ", ' '),
    ("next_reply: ", ' '),
    // Other parts' names: looked at by themselves.
    ("replies: [", ']'),
];

/// A key has its generation in the upper half, which begins at 1; no other number is as long.
const NAME_DIGITS: std::ops::RangeInclusive<usize> = 10..=18;

pub fn without_idle(text: &str) -> String {
    let mut left = String::with_capacity(text.len());
    let mut rest = text;
    // All of them begin behind a blank, which few other places do.
    while let Some(at) = rest.find(' ') {
        let (before, after) = rest.split_at(at + 1);
        left.push_str(before);
        let idle = IDLE.iter().find(|(start, _)| after.starts_with(start));
        rest = idle.map_or(after, |(start, end)| {
            let value = &after[start.len()..];
            value.find(*end).map_or("", |at| &value[at + 1..])
        });
    }
    left.push_str(rest);
    left
}

pub fn mark(small: &Small) -> Mark {
    let Small { record, epoch, heads, members, net, budget, histories, doing, acked, .. } = small;
    let replies: Vec<_> = members.iter().map(|m| &m.replies).collect();
    let mut text =
        format!("{record:?}{epoch:?}{budget:?}{histories:?}{doing:?}{acked:?}{replies:?}");
    let mut section = |asker: Asker, part: &dyn Section| {
        let packets = packets_of(net, |of| of == Some(asker));
        // What a member is working on has a name that is not its own: it keeps that.
        let all = replies.iter().flat_map(|replies| replies.iter());
        let kept = all.filter(|(_, of, _)| *of == asker).map(|(.., id)| (*id, *id));
        let kept: HashMap<u64, u64> = kept.collect();
        if packets.is_empty() && kept.is_empty() {
            write!(text, "{:x?}", part.alone()).expect("memory is there");
        } else {
            add(&mut text, part.look(), packets, kept);
        }
    };
    heads.iter().for_each(|head| section(Asker::Head(head.id), head));
    members.iter().for_each(|member| section(Asker::Member(member.disk), member));
    // WHAT A HEAD SENT OUTLIVES IT, and may still do harm.
    let is_left = |of| match of {
        Some(Asker::Head(id)) => heads.iter().all(|head| head.id != id),
        Some(Asker::Member(_)) => false,
        None => true,
    };
    add(&mut text, "", packets_of(net, is_left), HashMap::new());
    mark_of(&text)
}

fn mark_of(text: &str) -> Mark {
    let mut hashers = [DefaultHasher::new(), DefaultHasher::new()];
    hashers[1].write_u8(1);
    hashers.iter_mut().for_each(|hasher| hasher.write(text.as_bytes()));
    (hashers[0].finish(), hashers[1].finish())
}

/// The mark of a part that nobody else has names of.
pub fn alone(look: &str) -> Mark {
    let mut text = String::with_capacity(look.len());
    add(&mut text, look, Vec::new(), HashMap::new());
    mark_of(&text)
}

/// In an order that no name has a part in, where there is one.
fn packets_of(net: &[Part<Packet>], chosen: impl Fn(Option<Asker>) -> bool) -> Vec<&str> {
    let of = |packet: &Packet| match packet {
        Packet::Ask { asker, .. } | Packet::Answer { asker, .. } => Some(*asker),
        _ => None,
    };
    let mut looks: Vec<&str> = net.iter().filter(|p| chosen(of(p))).map(Section::look).collect();
    looks.sort_by_cached_key(|look| {
        let mut blank = String::with_capacity(look.len());
        each_number(look, |text, name| blank.push_str(if name.is_some() { "#" } else { text }));
        (blank, *look)
    });
    looks
}

/// Names become the places at which they are met first.
fn add(text: &mut String, owner: &str, packets: Vec<&str>, mut names: HashMap<u64, u64>) {
    for look in std::iter::once(owner).chain(packets) {
        each_number(look, |piece, name| match name {
            None => text.push_str(piece),
            Some(name) => {
                let next = names.len() as u64;
                let place = *names.entry(name).or_insert(next);
                text.push('#');
                text.push_str(&place.to_string());
            }
        });
        text.push('\n');
    }
}

/// Cuts a text into names and what is between them.
fn each_number(text: &str, mut found: impl FnMut(&str, Option<u64>)) {
    let bytes = text.as_bytes();
    let (mut from, mut at) = (0, 0);
    while at < bytes.len() {
        if !bytes[at].is_ascii_digit() {
            at += 1;
            continue;
        }
        let digits = bytes[at..].iter().take_while(|b| b.is_ascii_digit()).count();
        if NAME_DIGITS.contains(&digits) {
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
    use super::super::explore::settle;
    use super::super::starts::start;
    use super::super::state::{Budget, Step};
    use super::*;

    fn look(owner: &str, packets: Vec<&str>) -> String {
        let mut text = String::new();
        add(&mut text, owner, packets, HashMap::new());
        text
    }

    #[test]
    fn names_are_compared_and_numbers_are_read() {
        let one = look("a 4294967296 b 4294967297", vec!["4294967297 has 7"]);
        assert_eq!(one, look("a 8589934592 b 4294967296", vec!["4294967296 has 7"]));
        assert_ne!(one, look("a 8589934592 b 4294967296", vec!["8589934592 has 7"]));
        assert_ne!(one, look("a 8589934592 b 4294967296", vec!["4294967296 has 8"]));
    }

    #[test]
    fn what_a_head_sent_before_its_end_tells_states_apart() {
        let budget = Budget { writes: 1, head_crashes: 1, ..Budget::default() };
        let mut small = start(0, false, budget);
        small.take_over();
        settle(&mut small);
        small.take(Step::Write { head: 0, block: 0 });
        small.take(Step::CrashHead(0));
        let mut without = small.clone();
        without.net.pop().expect("its write may still arrive");
        assert_ne!(mark(&small), mark(&without));
    }

    #[test]
    fn what_decides_nothing_is_left_out() {
        let text = "Op { id: 1, trace: OpTrace { sent_us: 3 }, open: 1, position: 77 }";
        assert_eq!(without_idle(text), "Op { id: 1, , open: 1, }");
    }
}
