//! Connections between the data processes of different peers (docs/internals/formats/wire.md).
//!
//! [`Dialer`] and [`Listener`] authenticate connections on short-lived threads. A ring thread then
//! drives them through its [`PeerConns`], and reaches stores by disk ID through its [`Links`].
//! A busy I/O thread or store thread lends its connections to link threads ([`LendingConns`]).
//! [`Paths`] decides over which network each connection runs.

mod address_book;
mod conn;
mod conn_health;
mod connect_race;
mod conns;
mod dial_error;
mod dial_queue;
mod dialer;
mod established;
mod handshake;
mod handshake_slots;
mod known_processes;
mod link_threads;
mod links;
mod listener;
mod local_store;
mod paths;
mod protocol_levels;
mod send_queue;
mod socket_options;
mod trust_root;

pub use address_book::{AddressBook, PeerAddress};
pub use conns::{ConnEvent, Forwarded, PeerConns};
pub use dial_error::DialError;
pub use dialer::{DialTarget, Dialer, connect};
pub use established::Established;
pub use handshake::{Handshake, HandshakeError, Standing};
pub use known_processes::KnownProcesses;
pub use link_threads::{LendingConns, LinkThreadCounters, LinkThreadSettings, LinkThreadUpdate};
pub use links::{LinkEvent, LinkMessage, Links, ReplyPort};
pub use listener::{AcceptHandler, Listener};
pub use local_store::{
    DirectRead, DiskRead, LocalReply, LocalRequest, LocalStore, StorePort, read_reply,
};
pub use paths::{Paths, Relay, Subscription, start_monitor};
pub use protocol_levels::{at_cluster_level, at_unsupported_levels};
pub use socket_options::{set_client_options, set_options, tcp_info};
pub use trust_root::{Membership, TrustRoot};
