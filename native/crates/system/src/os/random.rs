//! Randomness from the operating system, for nonces and IDs. Protocol decisions never use it.

/// Fills `bytes` from getrandom(2).
///
/// # Panics
/// If the system call fails with an error other than `EINTR`.
pub fn fill(bytes: &mut [u8]) {
    let mut filled = 0;
    while filled < bytes.len() {
        let rest = &mut bytes[filled..];
        // SAFETY: `rest` is valid for writes of `rest.len()` bytes.
        let count = unsafe { libc::getrandom(rest.as_mut_ptr().cast(), rest.len(), 0) };
        match count {
            1.. => filled += count as usize,
            _ => assert_eq!(
                std::io::Error::last_os_error().raw_os_error(),
                Some(libc::EINTR),
                "getrandom failed"
            ),
        }
    }
}

/// Returns `N` random bytes.
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    fill(&mut bytes);
    bytes
}

/// Returns a nonzero random number.
pub fn number() -> u64 {
    u64::from_le_bytes(bytes()).max(1)
}
