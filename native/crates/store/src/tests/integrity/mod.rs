//! Tests of corruption detection, scrub and repair.

mod checksum_pages;
mod corruption;
mod lost_blocks;
mod repair;
mod scrub;
mod wrong_checksums;
