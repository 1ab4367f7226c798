//! Tests of space accounting, full disks and space reclamation.

mod full;
mod growth;
mod leak;
mod near_full;
mod purge;
mod reservations;
