//! Takes the place of `ts-rs` in builds without the feature `typescript`.
//!
//! Only the generator in `control/tests/generated.rs` calls the code that `ts-rs` derives, which is
//! a third of the machine code of crate `state`. A crate that derives `TS` imports this one under the
//! name `ts_rs`, so that its types need no conditional attributes.

use proc_macro::TokenStream;

/// Accepts the attributes of `ts_rs::TS`, and derives nothing.
#[proc_macro_derive(TS, attributes(ts))]
pub fn derive_nothing(_item: TokenStream) -> TokenStream {
    TokenStream::new()
}
