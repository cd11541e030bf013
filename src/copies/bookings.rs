//! The account of the room that is promised to the copies, moves, backups and restores which run on this node.
//!
//! A writer does not report its progress. Whatever a disk has lost since the oldest open booking counts as written, so
//! that no byte is counted twice.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

use quorate_host::lock::lock;
use quorate_model::room::{DiskAmount, RoomShortage};

use crate::room::measure_disk;

/// The open bookings, by device and in the order in which they were made.
static BOOKINGS: Mutex<BTreeMap<(u64, u64), PromisedRoom>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy)]
struct PromisedRoom {
    amount: DiskAmount,
    /// The disk's room when the promise was made.
    free: DiskAmount,
}

/// Room that nobody else is promised until this value is dropped.
#[derive(Debug)]
#[must_use = "the room is given back when the booking is dropped"]
pub struct RoomBooking((u64, u64));

impl RoomBooking {
    /// Books room above the reserve of the file system that has `folder`. Erases nothing.
    pub fn take(folder: &Path, needed: DiskAmount) -> Result<Self, RoomShortage> {
        let (device, free) = measure_free(folder)?;
        let mut bookings = lock(&BOOKINGS);
        let open = bookings.range((device, 0)..=(device, u64::MAX));
        let number = open.clone().next_back().map_or(0, |((_, last), _)| last + 1);
        needed.check_fits(free.minus(count_unwritten(open.map(|(_, promise)| *promise), free)))?;
        bookings.insert((device, number), PromisedRoom { amount: needed, free });
        Ok(Self((device, number)))
    }
}

impl Drop for RoomBooking {
    fn drop(&mut self) {
        lock(&BOOKINGS).remove(&self.0);
    }
}

/// What is booked on the file system that has `folder`, and not written yet.
pub fn find_booked(folder: &Path) -> DiskAmount {
    let Ok((device, free)) = measure_free(folder) else { return DiskAmount::default() };
    let bookings = lock(&BOOKINGS);
    count_unwritten(bookings.range((device, 0)..=(device, u64::MAX)).map(|(_, promise)| *promise), free)
}

fn measure_free(folder: &Path) -> Result<(u64, DiskAmount), RoomShortage> {
    let (device, space) = measure_disk(folder).map_err(RoomShortage::Unusable)?;
    Ok((device, space.room_above(space.reserve_against_copies())))
}

fn count_unwritten(mut promises: impl Iterator<Item = PromisedRoom>, free: DiskAmount) -> DiskAmount {
    let Some(oldest) = promises.next() else { return DiskAmount::default() };
    promises.fold(oldest.amount, |sum, promise| sum.plus(promise.amount)).minus(oldest.free.minus(free))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_writer_has_written_is_not_counted_twice() {
        let amount = |bytes| DiskAmount { bytes, inodes: 0 };
        let promises = [
            PromisedRoom { amount: amount(40), free: amount(100) },
            PromisedRoom { amount: amount(20), free: amount(90) },
        ];
        let unwritten =
            [120, 90, 50, 10].map(|free| count_unwritten(promises.into_iter(), amount(free)).bytes);
        assert_eq!(unwritten, [60, 50, 10, 0]);
    }
}
