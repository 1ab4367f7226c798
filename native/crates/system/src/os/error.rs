//! Adds the failed operation and its object to a system error. A bare "Operation not permitted"
//! does not tell the operator what to fix.

use std::fmt::Display;
use std::io;

/// Returns a function for `map_err` that prefixes an error with "cannot `operation` `object`". The
/// error keeps its kind, but not its errno.
pub fn cannot(operation: &str, object: impl Display) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("cannot {operation} {object}: {error}"))
}
