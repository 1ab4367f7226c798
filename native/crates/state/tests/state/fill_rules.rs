//! What the rules P1 to P8 of `docs/internals/backups.md` imply for the cluster state. The test with random
//! commands checks that after each.

use shoal_state::*;

/// Checks the restores after an accepted command. Returns the names of what it has done to them.
pub(super) fn check_command(
    before: &ClusterState,
    command: &Command,
    after: &ClusterState,
) -> Vec<&'static str> {
    check_state(after);
    // Each command of a batch is also drawn alone.
    if matches!(command, Command::Batch { .. }) {
        return Vec::new();
    }
    let changed = filling(before).map(|(old, fill)| {
        let step = match command {
            Command::ChangeRestore { volume, change } if *volume == old.id => Some(change),
            _ => None,
        };
        let new = after.volumes().get(&old.id).filter(|volume| volume.is_active());
        match new.and_then(|new| Some((new, new.fill.as_ref()?))) {
            Some(new) => check_change((old, fill), step, new, after),
            None => Some(check_end((old, fill), command, step, new)),
        }
    });
    changed.flatten().collect()
}

/// Everything that `check_command` can name, and that the sequences must reach.
pub(super) const EVENTS: [&str; 11] = [
    "handover",
    "damage",
    "wanted",
    "first use",
    "restart",
    "head for an absent peer",
    "cancellation with clients",
    "finish",
    "undo",
    "rollback on demand",
    "deletion while filling",
];

/// Checks that a recovery has fenced every attempt, and that nothing overwrites a client's data (rule P6).
pub(super) fn check_recovery(after: &ClusterState) {
    check_state(after);
    for (volume, fill) in filling(after) {
        assert_eq!(fill.writer, None);
        if fill.is_used {
            assert_eq!(fill.damaged, fill.missing);
        } else {
            assert_eq!(fill.missing, [(0, volume.size_bytes)]);
        }
    }
}

fn filling(state: &ClusterState) -> impl Iterator<Item = (&Volume, &Fill)> {
    state.volumes().values().filter_map(|volume| Some((volume, volume.fill.as_ref()?)))
}

fn check_state(state: &ClusterState) {
    for (volume, fill) in filling(state) {
        for ranges in [&fill.missing, &fill.damaged] {
            assert!(ranges.iter().all(|(_, length)| *length > 0));
            assert!(ranges.is_sorted_by(|one, next| one.0 + one.1 < next.0), "{fill:?}");
        }
        assert!(
            covers(&[(0, volume.size_bytes)], &fill.missing)
                && covers(&fill.missing, &fill.damaged)
        );
        assert!(fill.is_used || volume.attachments.is_empty(), "an attachment is a use");
        assert!(state.sites().mirrors.iter().all(|mirror| !mirror.volumes.contains(&volume.id)));
        assert!(volume.recycled.is_none() || fill.is_on_demand, "the bin would stall the copy");
        let order = shoal_local::chain_of(state, volume).expect("it is active").fill;
        assert_eq!(order, Some(Box::new(fill.order())), "the head knows what is missing");
        let is_trusted = |held: &Attachment| !state.peers()[&held.peer].is_restricted();
        let has_head =
            volume.head.owner.is_some_and(|one| volume.attachment_of(one.peer).is_some());
        if has_head && volume.attachments.iter().all(is_trusted) {
            assert_eq!(volume.job, None, "no job deposes the head of a client");
        }
    }
}

fn check_change(
    (old, was): (&Volume, &Fill),
    step: Option<&RestoreStep>,
    (new, fill): (&Volume, &Fill),
    after: &ClusterState,
) -> Option<&'static str> {
    assert_eq!(new.size_bytes, old.size_bytes);
    let is_known = |one: &Snapshot| old.tree.snapshot(one.id).is_some();
    if step != Some(&RestoreStep::Save {}) {
        assert!(new.tree.snapshots.iter().all(is_known), "a snapshot would lack data");
    }
    if was.is_used {
        assert!(fill.is_used && covers(&was.missing, &fill.missing), "clients keep their ranges");
    } else if fill.is_used {
        assert!(new.tree.epoch > old.tree.epoch, "the first use is written ahead");
    }
    if !covers(&fill.missing, &was.missing) {
        let Some(RestoreStep::Fill { transfer, .. }) = step else {
            panic!("an attempt hands over")
        };
        assert_eq!(was.writer.map(|writer| writer.transfer), Some(*transfer));
        assert!(covers(&fill.missing, &was.damaged), "a damaged range stays missing");
        return Some("handover");
    }
    match step {
        Some(RestoreStep::Claim { .. })
            if fill.is_used && fill.incarnation != after.incarnation() =>
        {
            assert_eq!(fill.damaged, fill.missing);
            None
        }
        Some(RestoreStep::Cancel {} | RestoreStep::Keep {}) => {
            assert!(fill.is_used && fill.is_on_demand && new.tree.top == old.tree.top);
            Some("cancellation with clients")
        }
        _ if new.job.is_some() && old.job.is_none() && !new.attachments.is_empty() => {
            Some("head for an absent peer")
        }
        _ if fill.missing != was.missing => Some("restart"),
        _ if fill.is_used != was.is_used => Some("first use"),
        _ if !covers(&was.damaged, &fill.damaged) => Some("damage"),
        _ => (fill.wanted.len() > was.wanted.len()).then_some("wanted"),
    }
}

/// `new` is the volume, unless it has been deleted.
fn check_end(
    (old, was): (&Volume, &Fill),
    command: &Command,
    step: Option<&RestoreStep>,
    new: Option<&Volume>,
) -> &'static str {
    match (step, new) {
        (Some(RestoreStep::Finish {}), Some(new)) => {
            assert!(was.missing.is_empty() && (was.is_used || new.tree.epoch > old.tree.epoch));
            "finish"
        }
        (Some(RestoreStep::Cancel {}), _) => {
            assert!(!was.is_used, "nothing undoes the restore of a volume that has had a client");
            let is_untouched = was.writer.is_none() && was.missing == [(0, old.size_bytes)];
            assert!(is_untouched || new.is_none_or(|new| new.tree.top != old.tree.top));
            "undo"
        }
        (None, Some(new)) => {
            assert!(matches!(command, Command::RollbackVolume { .. }) && was.is_on_demand);
            assert_ne!(new.tree.top, old.tree.top);
            "rollback on demand"
        }
        (None, None) => "deletion while filling",
        (Some(step), _) => panic!("{step:?} has ended the restore"),
    }
}

/// Returns whether every byte of `inner` is in `outer`, whose ranges do not touch.
fn covers(outer: &[(u64, u64)], inner: &[(u64, u64)]) -> bool {
    inner
        .iter()
        .all(|(at, length)| outer.iter().any(|one| one.0 <= *at && at + length <= one.0 + one.1))
}
