//! Marks the points between a standby's writes, so that tests can end an update at any of them.

use std::io;

#[cfg(test)]
thread_local! {
    /// So many points are still passed. All later ones fail, because a killed process cleans nothing up.
    pub(crate) static POINTS_LEFT: std::cell::Cell<u64> = const { std::cell::Cell::new(u64::MAX) };
}

/// Does nothing outside of tests.
pub(crate) fn pass_crash_point() -> io::Result<()> {
    #[cfg(test)]
    POINTS_LEFT.set(POINTS_LEFT.get().checked_sub(1).ok_or(io::ErrorKind::Interrupted)?);
    Ok(())
}
