//! Locking a mutex without caring whether an earlier holder panicked.

use std::sync::{Mutex, MutexGuard};

/// Locks a mutex and ignores poisoning: the guarded values are plain data.
pub(crate) fn lock<T>(lock: &Mutex<T>) -> MutexGuard<'_, T> {
    lock.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}
