//! The data process' own life: opens stores, takes and gives up heads, tells each thread what the
//! cluster state says, and answers control. It decides nothing that safety rests on: that is the
//! engine's and the cluster state's.

mod admission;
mod announce;
mod authority;
mod bad_copies;
mod bench;
mod close_stores;
mod context;
#[cfg(test)]
mod control_golden_tests;
mod devices;
mod disks;
mod door;
mod findings;
mod first_look;
mod half_made;
mod heads;
mod joining;
mod kept_map;
mod leave;
mod left_groups;
mod log_marks;
mod losses;
mod lost_blocks;
mod membership;
mod memory;
mod methods;
mod notices;
mod opening;
mod pace;
mod params;
mod peer_files;
mod purges;
mod questions;
mod rebuild;
mod reception;
mod recover;
mod rejoins;
mod report;
mod restore;
mod scrubs;
mod session_news;
mod shutdown;
mod stalls;
mod stores;
mod sync;
mod takeover;
mod twins;
mod whereabouts;

use std::collections::{BTreeSet, HashMap};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use shoal_meta::local::ResyncBackoff;
use shoal_types::{DiskId, MapEpoch, VolumeId};

pub use context::Context;
use heads::HeadEntry;
pub use membership::become_member;
pub use memory::MEMORY_LEAST;
pub use peer_files::{PeerFiles, ScrubLine};
pub use reception::{Reception, StoreDirectory};
use stores::StoreEntry;

use crate::control::Call;
use crate::os::clock;
use crate::threads::io::HeadNotice;
use crate::threads::meta::MetaNotice;
use crate::threads::store::StoreNotice;

/// How often what did not succeed is tried again.
const TICK: Duration = Duration::from_millis(250);
/// The same after nothing has happened here for `REST_MS`: what still waits then waits for seconds.
const REST_TICK: Duration = Duration::from_secs(1);
const REST_MS: u64 = 10_000;

pub enum Event {
    Control(Call),
    Meta(MetaNotice),
    Head(HeadNotice),
    Store(DiskId, StoreNotice),
    /// What another thread worked out, for this one to go on with.
    Continue(Box<dyn FnOnce(&mut Supervisor) + Send>),
}

/// Sends events to the supervisor, from any thread.
#[derive(Clone)]
pub struct Inlet(Sender<Event>);

impl Inlet {
    pub fn send(&self, event: Event) {
        // After the end nobody listens, and nothing is owed any more.
        let _nobody_listens = self.0.send(event);
    }

    /// Go on with `next` on the supervisor's thread.
    pub fn go_on(&self, next: impl FnOnce(&mut Supervisor) + Send + 'static) {
        self.send(Event::Continue(Box::new(next)));
    }
}

pub fn inlet() -> (Inlet, Receiver<Event>) {
    let (sender, receiver) = channel();
    (Inlet(sender), receiver)
}

pub struct Supervisor {
    context: Context,
    stores: HashMap<DiskId, StoreEntry>,
    adding: half_made::Adding,
    heads: HashMap<VolumeId, HeadEntry>,
    /// Heads that are being given back, and that nobody here has.
    giving_back: u32,
    /// Disks of which the cluster is being told whether they are down.
    standings_told: BTreeSet<DiskId>,
    devices: devices::Devices,
    next_head_key: u64,
    /// Map epoch whose views the threads were told.
    told_epoch: Option<MapEpoch>,
    lease_until_us: u64,
    scrubs: scrubs::Scrubs,
    questions: questions::Questions,
    bad_copies: bad_copies::BadCopies,
    /// Set once the process is to end, with its exit code.
    exit: Option<i32>,
    closing: Option<shutdown::Closing>,
    authority: authority::AuthorityKey,
    /// The cluster is being told that this peer is back.
    returning: bool,
    first_look: first_look::FirstLook,
    pace: pace::PaceBook,
    purges: purges::Purges,
    forgotten: shoal_meta::local::DeletedVolumes,
    log_watch: log_marks::Watch,
    kept_map: kept_map::KeptMap,
    rejoins: ResyncBackoff,
    session_news: session_news::SessionNews,
    cluster_time: door::ClusterTime,
    survey: whereabouts::Survey,
    arrivals: whereabouts::Arrivals,
}

impl Supervisor {
    pub fn new(context: Context) -> Self {
        Self {
            context,
            stores: HashMap::new(),
            adding: half_made::Adding::default(),
            heads: HashMap::new(),
            giving_back: 0,
            standings_told: BTreeSet::new(),
            devices: devices::Devices::default(),
            next_head_key: 1,
            told_epoch: None,
            lease_until_us: 0,
            scrubs: scrubs::Scrubs::default(),
            questions: questions::Questions::default(),
            bad_copies: bad_copies::BadCopies::default(),
            exit: None,
            closing: None,
            authority: authority::AuthorityKey::default(),
            returning: false,
            first_look: first_look::FirstLook::default(),
            pace: pace::PaceBook::default(),
            purges: purges::Purges::default(),
            forgotten: Default::default(),
            log_watch: log_marks::Watch::default(),
            kept_map: kept_map::KeptMap::default(),
            rejoins: ResyncBackoff::default(),
            session_news: session_news::SessionNews::default(),
            cluster_time: door::ClusterTime::default(),
            survey: whereabouts::Survey::default(),
            arrivals: whereabouts::Arrivals::new(),
        }
    }

    /// Work until the process is to end; gives its exit code.
    pub fn run(mut self, events: &Receiver<Event>) -> i32 {
        let disks = self.context.files.disks().unwrap_or_default();
        self.kept_map.begin(disks.iter().map(|line| DiskId(line.disk_id)));
        self.open_known_disks();
        self.sweep_devices();
        self.sync();
        let (mut ticked_ms, mut busy_ms) = (0, clock::now_ms());
        loop {
            let rests = clock::now_ms() >= busy_ms + REST_MS;
            let tick = if rests { REST_TICK } else { TICK };
            match events.recv_timeout(tick) {
                // Leases are renewed all the time.
                Ok(lease @ Event::Meta(MetaNotice::Lease { .. })) => self.on_event(lease),
                Ok(event) => {
                    busy_ms = clock::now_ms();
                    self.on_event(event);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return 1,
            }
            // Also when events never cease.
            if clock::now_ms() >= ticked_ms + tick.as_millis() as u64 {
                ticked_ms = clock::now_ms();
                self.tick();
            }
            if self.closing.is_some() {
                self.tick_closing();
            }
            if let Some(code) = self.exit {
                return code;
            }
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Control(call) => self.on_call(call),
            Event::Meta(MetaNotice::StateChanged) => self.sync(),
            Event::Meta(MetaNotice::Lease { valid_until_us }) => self.on_lease(valid_until_us),
            Event::Meta(MetaNotice::KeyWanted { from }) => self.on_key_wanted(from),
            Event::Meta(MetaNotice::Key { seed }) => self.on_key(&seed),
            Event::Meta(MetaNotice::Yielded) => self.give_way(),
            Event::Meta(MetaNotice::Removed) => self.on_removed(),
            Event::Meta(MetaNotice::Query { from, message }) => self.on_letter(from, &message),
            Event::Head(notice) => self.on_head_notice(notice),
            Event::Store(disk, notice) => self.on_store_notice(disk, notice),
            Event::Continue(next) => next(self),
        }
    }

    fn tick(&mut self) {
        self.retry_heads();
        self.retry_stores();
        self.end_adding();
        self.seek_stores();
        self.tell_lost_stores();
        self.drop_left_groups();
        self.refit_stores();
        self.tick_devices();
        self.tick_return();
        self.schedule_scrubs();
        self.tell_readable();
        self.end_questions();
        self.tell_findings();
        self.tick_authority();
        self.hold_slow_disks();
        self.take_back_stalled();
        self.tick_first_look();
        self.mark_logs();
        self.tick_kept_map();
        self.tick_rejoins();
        self.tick_purges();
        self.tell_sessions();
        self.tick_door();
    }

    fn broadcast(&self, name: &str, data: serde_json::Value) {
        self.context.control().broadcast(name, data);
    }
}
