//! Checks `pg_xact`, which says which transactions have committed. It has no checksums, and zeros there hide rows.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use crate::file_sum::FileSum;
use crate::marks::Marks;
use crate::postgres::programs::ControlData;

const TRANSACTIONS_PER_BYTE: u64 = 4;
const PAGES_PER_FILE: u64 = 32;

/// For each path, the part about transactions that had ended before a checkpoint. That part is on disk, and final.
pub type CommitLogSums = BTreeMap<String, FileSum>;

/// Lists the files that no longer match. A missing file hides no row, and the server removes old ones by itself.
pub fn list_changed(data: &Marks, sums: &CommitLogSums) -> anyhow::Result<Vec<String>> {
    let mut changed = Vec::new();
    for (path, sum) in sums {
        match sum.matches(&data.path(path)) {
            Ok(true) => {}
            Ok(false) => changed.push(path.clone()),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(changed)
}

pub fn extend_sums(
    data: &Marks,
    control: &ControlData,
    earlier: &CommitLogSums,
) -> anyhow::Result<CommitLogSums> {
    let oldest = control.number("Latest checkpoint's oldestXID")?;
    let active = control.number("Latest checkpoint's oldestActiveXID")?;
    // The checkpoint of a shutdown does not name it.
    if active == 0 {
        return Ok(earlier.clone());
    }
    let per_file = control.number("Database block size")? * PAGES_PER_FILE * TRANSACTIONS_PER_BYTE;
    // The numbers of transactions wrap around.
    let Ok(count) = u64::try_from((active as i32).wrapping_sub(oldest as i32)) else {
        return Ok(earlier.clone());
    };
    let end = oldest + count;
    let sum_file = |first: u64| {
        let path = format!("pg_xact/{:04X}", first % (1 << 32) / per_file);
        let length = (end - first).min(per_file) / TRANSACTIONS_PER_BYTE;
        let known = earlier.get(&path).copied().unwrap_or_default();
        let sum = known.extend(&data.path(&path), length).unwrap_or(known);
        (path, sum)
    };
    Ok((oldest - oldest % per_file..end).step_by(per_file as usize).map(sum_file).collect())
}
