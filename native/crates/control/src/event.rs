//! The events that the data process sends to every connected control process. Events are hints and
//! are not stored: a client that reconnects reads the current state instead.

use serde::Serialize;
use shoal_meta::state::{Severity, StateTable, TieBreaker};
use shoal_types::{DiskId, MapEpoch};
use ts_rs::TS;

use crate::Empty;
use crate::reply::{ServeState, StoreStatus};

/// An event and its payload, as they appear on the socket.
#[derive(Clone, Debug, Serialize, TS)]
#[serde(tag = "event", content = "data")]
#[ts(rename = "DataEvent")]
pub enum Event {
    /// This peer has applied new entries to the cluster state.
    #[serde(rename = "state.changed")]
    StateChanged {
        /// The log index of the last applied entry.
        index: u64,
        /// The epoch of the topology map.
        map_epoch: MapEpoch,
        /// What has changed since the previous event.
        tables: Vec<StateTable>,
    },
    /// The leader changed, or this peer leads and the session of another peer changed its state.
    #[serde(rename = "sessions.changed")]
    SessionsChanged(Empty),
    /// This peer has lost contact with the other of two voters, and asks the control process to
    /// claim the tie-breaker. The event is repeated until `cluster.claimed`.
    #[serde(rename = "claim.wanted")]
    ClaimWanted {
        /// The generation of the tie-break for which the control process should create this peer's
        /// record, unless one exists.
        generation: u64,
        /// The tie-breaker's storage, which holds that record.
        breaker: TieBreaker,
        /// The index of the last entry in this peer's log, which it may not have applied yet.
        log_end: u64,
    },
    /// A long operation made progress.
    #[serde(rename = "task")]
    Task(TaskProgress),
    /// A head or a device of this peer changed its state.
    #[serde(rename = "head.changed")]
    HeadChanged {
        /// The name of the volume.
        volume: String,
        /// The new state.
        state: ServeState,
    },
    /// A store of this peer changed its state or finished a scrub.
    #[serde(rename = "store.changed")]
    StoreChanged(StoreChange),
    /// This peer proposed an entry for the cluster's event log.
    #[serde(rename = "event")]
    Operator(OperatorEvent),
}

impl Event {
    /// Creates a `store.changed` event without a reason.
    pub fn store_changed(disk_id: DiskId, state: StoreStatus) -> Self {
        Self::StoreChanged(StoreChange { disk_id, state, reason: None })
    }
}

/// The payload of `store.changed`.
#[derive(Clone, Debug, Serialize, TS)]
pub struct StoreChange {
    /// The disk of the store.
    pub disk_id: DiskId,
    /// The new state.
    pub state: StoreStatus,
    /// Why the store failed or was fenced.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub reason: Option<String>,
}

/// A message for the operator. Programs must not parse `message` or `subject`.
#[derive(Clone, Debug, Serialize, TS)]
pub struct OperatorEvent {
    /// How urgent the event is.
    pub severity: Severity,
    /// The stable identifier of this kind of event, such as `store_fenced`.
    pub code: String,
    /// The description.
    pub message: String,
    /// The object concerned, such as `disk:3`.
    pub subject: String,
}

/// The progress of a long operation.
#[derive(Clone, Debug, Serialize, TS)]
pub struct TaskProgress {
    /// Identifies the task across its events.
    pub id: String,
    /// The kind of operation, such as `disk_prepare`.
    pub kind: String,
    /// The amount of finished work, in `unit`.
    pub done: u64,
    /// The total amount of work, in `unit`.
    pub total: u64,
    /// The unit of `done` and `total`.
    pub unit: TaskUnit,
    /// Whether the task is still running.
    pub state: TaskState,
    /// A remark for the operator.
    pub message: Option<String>,
}

/// The unit in which a task counts its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum TaskUnit {
    /// Bytes of data.
    Bytes,
    /// Objects, such as PGs.
    Items,
}

/// The state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// The task is in progress.
    Running,
    /// The task has completed.
    Done,
    /// The task has stopped with an error.
    Failed,
}
