//! Reads the true time with the error that the kernel vouches for, and keeps one such reading beside a standby copy.

use std::path::Path;

use quorate_model::ids::BootId;
use quorate_model::standby::ProvenTime;
use quorate_model::units::Millis;

use crate::beneath::OpenFolder;
use crate::partial_copy::{read_json_note, write_json_note};
use crate::system::{boot_now, wall_now};

const NOTE_FILE: &str = "proven-time";
/// Covers a leap second, and a time service that reports no error of its own.
const ADDED_ERROR: Millis = Millis(5_000);

/// `None` unless a time service keeps the clock synchronised. The kernel withdraws that at boot, when the clock is set,
/// and when the error has grown to 16 s.
#[expect(unsafe_code, reason = "only the C library has adjtimex")]
fn read_clock_error() -> Option<Millis> {
    // SAFETY: the structure holds only integers.
    let mut clock: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid, and a call without modes only fills the structure.
    let state = unsafe { libc::adjtimex(&raw mut clock) };
    let micros = u64::try_from(clock.maxerror).ok()?;
    (0..libc::TIME_ERROR).contains(&state).then(|| Millis(micros.div_ceil(1_000)))
}

pub fn read_proven_time(boot: &BootId) -> Option<ProvenTime> {
    let before = read_clock_error()?;
    let wall = wall_now();
    let error = before.max(read_clock_error()?) + ADDED_ERROR;
    Some(ProvenTime { boot: boot.clone(), at: boot_now(), wall, error })
}

/// Leaves an earlier reading in place if the clock is not synchronised now.
pub fn save_proven_time(folder: &Path, boot: &BootId) -> anyhow::Result<()> {
    let Some(now) = read_proven_time(boot) else { return Ok(()) };
    write_json_note(&OpenFolder::open(folder)?, NOTE_FILE, &now)
}

pub fn load_proven_time(folder: &Path) -> Option<ProvenTime> {
    read_json_note(&OpenFolder::open(folder).ok()?, NOTE_FILE).ok()?
}
