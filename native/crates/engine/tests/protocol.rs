//! Tests of single heads and members against scripted replies. The `sim` crate tests whole clusters
//! under faults.

mod head;
mod member;
mod shared;
