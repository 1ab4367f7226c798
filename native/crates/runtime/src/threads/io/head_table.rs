//! The heads of one I/O thread. A TURN OF THE THREAD LOOKS ONLY AT THOSE THAT HAVE SOMETHING TO DO: a
//! volume is no slower for a thousand that rest beside it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use shoal_engine::head::{HeadCommand, HeadEvent};

use super::HeadKey;
use super::hosted_head::Host;

#[derive(Default)]
pub struct Hosts {
    hosts: BTreeMap<HeadKey, Host>,
    /// Orders of the heads, not carried out yet.
    pub commands: VecDeque<(HeadKey, HeadCommand)>,
    /// When to look at whom. A deadline that is put off keeps its alarm: a request costs nothing here.
    alarms: BinaryHeap<Reverse<(u64, HeadKey)>>,
    scratch: Vec<HeadCommand>,
}

impl Hosts {
    pub fn insert(&mut self, key: HeadKey, host: Host) {
        self.hosts.insert(key, host);
    }

    pub fn remove(&mut self, key: HeadKey) {
        self.hosts.remove(&key);
    }

    pub fn has(&self, key: HeadKey) -> bool {
        self.hosts.contains_key(&key)
    }

    pub fn get(&self, key: HeadKey) -> Option<&Host> {
        self.hosts.get(&key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (HeadKey, &Host)> {
        self.hosts.iter().map(|(key, host)| (*key, host))
    }

    pub fn rename(&mut self, key: HeadKey, name: String) {
        if let Some(host) = self.hosts.get_mut(&key) {
            host.name = name;
        }
    }

    /// What is meant for a head that is gone is dropped.
    pub fn tell(&mut self, now_us: u64, key: HeadKey, event: HeadEvent) {
        let Some(host) = self.hosts.get_mut(&key) else { return };
        host.head.handle(now_us, event, &mut self.scratch);
        self.commands.extend(self.scratch.drain(..).map(|command| (key, command)));
        self.alarms.extend(host.earlier_alarm().map(|at_us| Reverse((at_us, key))));
    }

    pub fn tell_all(&mut self, now_us: u64, event: &HeadEvent) {
        for key in self.hosts.keys().copied().collect::<Vec<_>>() {
            self.tell(now_us, key, event.clone());
        }
    }

    /// No head needs `tick` before.
    pub fn next_deadline_us(&self) -> Option<u64> {
        self.alarms.peek().map(|Reverse((at_us, _))| *at_us)
    }

    pub fn tick(&mut self, now_us: u64) {
        // Bounded: an alarm that is set meanwhile may wait for the next turn.
        for _ in 0..self.alarms.len() {
            match self.alarms.peek() {
                Some(&Reverse((at_us, key))) if at_us <= now_us => {
                    self.alarms.pop();
                    self.ring(now_us, key, at_us);
                }
                _ => return,
            }
        }
    }

    fn ring(&mut self, now_us: u64, key: HeadKey, at_us: u64) {
        let Some(host) = self.hosts.get_mut(&key) else { return };
        host.alarm_us.take_if(|alarm_us| *alarm_us == at_us);
        match host.head.next_deadline_us() {
            Some(due_us) if due_us <= now_us => self.tell(now_us, key, HeadEvent::Tick),
            _ => self.alarms.extend(host.earlier_alarm().map(|at_us| Reverse((at_us, key)))),
        }
    }
}
