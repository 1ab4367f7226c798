//! Tests the forwarder and the admission of a shared volume.

mod limits;
mod suspensions;
