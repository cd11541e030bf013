//! Tests the log store and the snapshots under random faults, with a restart after each fault.
//!
//! After a power loss, a kill, a failed write or a full disk, the store has to be intact. After damage to a file or a
//! failed read, it may instead be refused with its path and a remedy. The seed decides the writes and the faults; the
//! order of the calls of different threads may still vary.

mod disk;
mod draws;
mod layer;
mod syscalls;
mod workload;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use disk::Disk;
use draws::Draws;
use layer::Fault;
use workload::{Promises, Store};

use crate::storage::log_backend::RaftStorageError;

/// The number of times that one store is restarted, before the next store begins with an empty folder.
const STARTS_PER_STORE: usize = 30;
const WRITES_PER_START: usize = 24;

/// The faults so far, by kind and outcome.
#[derive(Default)]
struct Tally(BTreeMap<(String, &'static str), usize>);

impl Tally {
    fn add(&mut self, faults: impl IntoIterator<Item = String>, outcome: &'static str) {
        faults.into_iter().for_each(|fault| *self.0.entry((fault, outcome)).or_default() += 1);
    }
}

fn draw_fault(draws: &mut Draws) -> (Fault, usize) {
    let (fault, calls) = match draws.below(20) {
        0..7 => (Fault::PowerLoss, 150),
        7..11 => (Fault::Kill, 150),
        11..15 => (Fault::WriteError, 150),
        15..19 => (Fault::FullDisk, 70),
        _ => (Fault::ReadError, 60),
    };
    (fault, draws.below(calls))
}

/// Fails unless the error names the folder and both remedies.
fn check_refusal(dir: &Path, error: &RaftStorageError) -> Result<(), String> {
    let said = error.to_string();
    if !["join again", "quorate snapshot restore", dir.to_str().unwrap()]
        .iter()
        .all(|part| said.contains(part))
    {
        return Err(format!("no path or no remedy in: {said}"));
    }
    Ok(())
}

/// Fails unless the error comes from the operating system and has the errno that the layer injected.
fn check_io_error(fault: Fault, error: &RaftStorageError) -> Result<(), String> {
    let wanted = if fault == Fault::FullDisk { libc::ENOSPC } else { libc::EIO };
    match error {
        RaftStorageError::Failed { errno, .. } if *errno == Some(wanted) && layer::has_hit() => Ok(()),
        _ => Err(format!("unexpected error: {error}")),
    }
}

/// Damages one file, and returns the kind of the damage and its details.
fn damage_file(files: &[PathBuf], draws: &mut Draws) -> (&'static str, String) {
    let data_file = files.iter().find(|path| path.ends_with("log/db")).filter(|_| draws.one_in(3));
    let path = data_file.unwrap_or(&files[draws.below(files.len())]);
    let mut bytes = fs::read(path).unwrap();
    // sled fills the unused end of its file with zeros, where damage has no effect.
    let used =
        bytes.chunks(4_096).rposition(|page| page != &[0; 4_096][..page.len()]).map_or(0, |page| page + 1);
    let at = draws.below(bytes.len().min(used * 4_096));
    let sector = at / 512 * 512..bytes.len().min(at / 512 * 512 + 512);
    let kind = ["flipped bit", "flipped bit", "cut file", "zeroed sector", "random sector", "removed file"];
    let kind = if bytes.is_empty() { "removed file" } else { kind[draws.below(kind.len())] };
    match kind {
        "flipped bit" => bytes[at] ^= 1 << draws.below(8),
        "cut file" => bytes.truncate(at),
        "zeroed sector" => bytes[sector].fill(0),
        _ => bytes[sector].fill_with(|| draws.number() as u8),
    }
    if kind == "removed file" { fs::remove_file(path) } else { fs::write(path, bytes) }.unwrap();
    (kind, format!("{kind} at byte {at} of {}", path.display()))
}

/// Starts the store on a damaged copy of the disk.
fn try_damage(
    dir: &Path,
    disk: &Disk,
    promises: &Promises,
    draws: &mut Draws,
    tally: &mut Tally,
) -> Result<(), String> {
    let (kind, details) = damage_file(&disk.write_files(dir), draws);
    let start = || match Store::open(dir) {
        Ok(store) => promises.check(&store, kind == "removed file").map(|()| "whole"),
        Err(error) => check_refusal(dir, &error).map(|()| "refused"),
    };
    let outcome = start().map_err(|why| format!("{details}: {why}"))?;
    if outcome == "refused" {
        // A service manager starts the node again, and the first start must not have hidden the loss.
        start().map_err(|why| format!("{details}, second start: {why}"))?;
    }
    tally.add([kind.to_owned()], outcome);
    fs::remove_dir_all(dir).map_err(|error| error.to_string())
}

/// Writes to an open store until the fault has hit, and closes it.
fn work(mut store: Store, fault: Fault, promises: &mut Promises, draws: &mut Draws) -> Result<(), String> {
    for _ in 0..WRITES_PER_START {
        if layer::has_crashed() {
            break;
        }
        if let Err(error) = promises.write(&mut store, draws) {
            check_io_error(fault, &error)?;
            // Half of the runs continue to write, and every write that the store still acknowledges has to be durable.
            if draws.one_in(2) {
                break;
            }
        }
    }
    if layer::has_hit() && draws.one_in(2) {
        layer::crash();
    }
    Ok(())
}

/// Takes one store from an empty folder through many faults.
fn try_store(scratch: &Path, seed: u64, tally: &mut Tally) -> Result<(), String> {
    let mut draws = Draws::new(seed);
    let mut disk = Disk::default();
    let mut promises = Promises::new();
    // The faults since the last start that succeeded.
    let mut unchecked: Vec<Fault> = Vec::new();
    let names =
        |faults: &mut Vec<Fault>| faults.drain(..).map(|fault| format!("{fault:?}")).collect::<Vec<_>>();
    for start in 0..=STARTS_PER_STORE {
        let dir = scratch.join(format!("{seed}.{start}"));
        disk.write_files(&dir);
        let (fault, calls) = match unchecked.as_slice() {
            _ if start == STARTS_PER_STORE => (Fault::Kill, usize::MAX),
            [Fault::FullDisk] if draws.one_in(2) => (Fault::FullDisk, 0),
            _ => draw_fault(&mut draws),
        };
        let context = format!("start {start} after {unchecked:?}, with {fault:?} at call {calls}");
        let explain = |why| format!("{context}: {why}");
        layer::start(&dir, disk, (fault, calls), draws.number());
        let opened = Store::open(&dir);
        let has_started = opened.is_ok() && !layer::has_crashed();
        let has_failed_read =
            unchecked.contains(&Fault::ReadError) || (fault == Fault::ReadError && layer::has_hit());
        match opened {
            Ok(store) => {
                promises.check(&store, false).map_err(explain)?;
                tally.add(names(&mut unchecked), "whole");
                if has_started {
                    promises.adopt(&store);
                    work(store, fault, &mut promises, &mut draws).map_err(explain)?;
                }
            }
            // sled treats an unreadable part of its file as the end of the file, and erases the rest.
            Err(error @ RaftStorageError::Corrupt { .. }) if has_failed_read => {
                layer::stop();
                tally.add([format!("{:?}", Fault::ReadError)], "refused");
                check_refusal(&dir, &error).map_err(explain)?;
                return fs::remove_dir_all(&dir).map_err(|error| error.to_string());
            }
            Err(error) => check_io_error(fault, &error).map_err(explain)?,
        }
        let has_hit;
        (disk, has_hit) = layer::stop();
        fs::remove_dir_all(&dir).map_err(|error| error.to_string())?;
        unchecked.extend(has_hit.then_some(fault));
        // The sync marker may lag after a power loss, so only stores that were closed or killed are damaged further.
        if has_started && (!has_hit || fault == Fault::Kill) {
            for copy in 0..2 {
                let dir = dir.with_added_extension(format!("damaged{copy}"));
                try_damage(&dir, &disk, &promises, &mut draws, tally).map_err(explain)?;
            }
        }
        disk.restart(fault == Fault::PowerLoss || (fault != Fault::Kill && draws.one_in(4)), &mut draws);
    }
    Ok(())
}

#[test]
fn after_each_drawn_fault_the_store_is_whole_or_refused_with_path_and_remedy() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let first_seed = number("QUORATE_SEED", 1);
    let wanted = number("QUORATE_FAULTS", 200) as usize;
    // The model decides what is durable, so the real files can be in memory.
    let scratch = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let scratch_path = scratch.path().canonicalize().unwrap();
    let mut tally = Tally::default();
    let mut seed = first_seed;
    while tally.0.values().sum::<usize>() < wanted {
        if let Err(why) = try_store(&scratch_path, seed, &mut tally) {
            panic!("QUORATE_SEED={seed}: {why}");
        }
        seed += 1;
    }
    for ((fault, outcome), count) in &tally.0 {
        println!("{count:6}  {fault}: {outcome}");
    }
    println!("{:6}  faults in {} stores", tally.0.values().sum::<usize>(), seed - first_seed);
    for fault in [Fault::PowerLoss, Fault::Kill, Fault::WriteError, Fault::FullDisk] {
        assert!(tally.0.contains_key(&(format!("{fault:?}"), "whole")), "the layer never caused {fault:?}");
    }
    assert!(tally.0.keys().any(|(_, outcome)| *outcome == "refused"), "no damage had any effect");
}
