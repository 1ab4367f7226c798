//! The leader's judgement of a removal: a head that alone cannot reach what others reach must not
//! shrink in-sync sets.

use shoal_types::{DiskId, PeerId};

/// What a head (or member) says about a disk that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Report {
    pub reporter: PeerId,
    pub disk: DiskId,
    pub reported_ms: u64,
    /// There is a connection: the disk only answers nothing on it.
    pub is_connected: bool,
}

/// The leader's own attempt to reach the disk's peer on the data path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Probe {
    Unknown,
    Reached,
    /// Nothing came back, or not what was asked for.
    Failed,
    /// The host is there and says that nobody listens: the process is gone.
    Refused,
}

/// All that the leader knows about one disk at the moment of judging.
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'a> {
    pub disk: DiskId,
    /// The peer that carries it.
    pub owner: PeerId,
    /// The owner's session lease ran out.
    pub session_lapsed: bool,
    /// The owner did not renew its lease when it should have, or its own connection to the leader ended.
    pub is_overdue: bool,
    /// The store itself said that it is fenced or unfit.
    pub store_failed: bool,
    pub reports: &'a [Report],
    /// Reports older than this are worth nothing.
    pub report_age_ms_max: u64,
    /// From the first to the last report of it, without a pause.
    pub reported_for_ms: u64,
    pub probe: Probe,
    /// Who probed, where that is one that reports, too.
    pub prober: Option<PeerId>,
    /// Peers that could report at all: alive, not the owner.
    pub possible_reporters: usize,
    /// Peers that do not complain have volumes with copies on it.
    pub serves_others: bool,
    pub now_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RemovalReason {
    SessionLapsed,
    StoreOut,
    IndependentReports,
    LeaderProbe,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    Remove(RemovalReason),
    /// Not proven; ask again with more evidence.
    Wait,
    /// Only this peer cannot reach what the leader reaches: its heads should go elsewhere.
    BlameReporter(PeerId),
    /// Writes wait for a disk that the leader reaches. IT MAY BE THE LOAD: it is out only where, and as
    /// long as, the others can do without it.
    RemoveIfRedundant,
}

/// Independent reporters that prove a loss: distinct peers, neither of them the owner.
const REPORTERS_MIN: usize = 2;
/// Where the leader reaches the disk, several have to say so again after so long: a full line moves on.
const SEVERAL_WAIT_MS: u64 = 1_500;
/// One alone is given in to after so long, if it has a connection: then its network is not at fault.
const ONE_WAITS_MS: u64 = 15_000;
/// One alone that has no connection is cut off after so long.
const CUT_OFF_MS: u64 = 10_000;

/// Removal is safe whoever asks for it (an in-sync set only shrinks to holders of every
/// acknowledged write); this decides whether it is *wise*.
pub fn decide_removal(evidence: &Evidence<'_>) -> Verdict {
    if evidence.session_lapsed {
        return Verdict::Remove(RemovalReason::SessionLapsed);
    }
    if evidence.store_failed {
        return Verdict::Remove(RemovalReason::StoreOut);
    }
    let reporters = distinct_reporters(evidence, |_| true);
    let Some(first) = reporters.first().copied() else { return Verdict::Wait };
    let unconnected = distinct_reporters(evidence, |report| !report.is_connected).len();
    if unconnected >= REPORTERS_MIN {
        return Verdict::Remove(RemovalReason::IndependentReports);
    }
    // The leader's own eyes are a second pair unless it is the reporter itself; then a third pair is
    // waited for, except in clusters too small to have one.
    let are_several = reporters.len() >= REPORTERS_MIN;
    let are_others = are_several || evidence.prober.is_some_and(|prober| prober != first);
    let patience_ms = match (are_several, unconnected) {
        (false, 0) => ONE_WAITS_MS,
        // NOBODY ELSE LOSES A COPY for one broken way (docs/decisions/0011).
        (false, _) if evidence.serves_others => u64::MAX,
        _ => SEVERAL_WAIT_MS,
    };
    match evidence.probe {
        // Seen from both sides: it takes no connection, and says nothing on its own.
        Probe::Refused if evidence.is_overdue => Verdict::Remove(RemovalReason::LeaderProbe),
        Probe::Failed | Probe::Refused
            if are_others || evidence.possible_reporters <= REPORTERS_MIN =>
        {
            Verdict::Remove(RemovalReason::LeaderProbe)
        }
        Probe::Reached if evidence.reported_for_ms >= patience_ms => Verdict::RemoveIfRedundant,
        Probe::Reached if !are_several => Verdict::BlameReporter(first),
        Probe::Reached | Probe::Failed | Probe::Refused | Probe::Unknown => Verdict::Wait,
    }
}

/// The peer that alone, and for long, has no way to a disk which the leader reaches.
pub fn isolated_reporter(evidence: &Evidence<'_>) -> Option<PeerId> {
    let lasts = evidence.probe == Probe::Reached && evidence.reported_for_ms >= CUT_OFF_MS;
    match distinct_reporters(evidence, |report| !report.is_connected)[..] {
        [peer] if lasts => Some(peer),
        _ => None,
    }
}

fn distinct_reporters(evidence: &Evidence<'_>, counts: impl Fn(&Report) -> bool) -> Vec<PeerId> {
    let is_fresh = |r: &&Report| {
        r.disk == evidence.disk
            && r.reporter != evidence.owner
            && evidence.now_ms.saturating_sub(r.reported_ms) <= evidence.report_age_ms_max
    };
    let reports = evidence.reports.iter().filter(is_fresh).filter(|report| counts(report));
    let mut peers: Vec<PeerId> = reports.map(|report| report.reporter).collect();
    peers.sort_unstable();
    peers.dedup();
    peers
}
