//! What one copy costs if ten of `QUORATE_COUNT` small files have changed, by the kernel's counters.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_host::system::ProcessStat;
use quorate_rig::parts::require_root;
use quorate_rig::wait::await_some;

use super::{HOME, MIB, STANDBY, StandbyBed, StandbyLog, write_random};
use crate::cluster::foreign::{run_to_success, size_from};

const FILE_BYTES: u64 = 500;
const FILES_PER_FOLDER: usize = 100;
const CHANGED_FILES: usize = 10;
const MEASURED_COPIES: usize = 6;
const IDLE_TIME: Duration = Duration::from_secs(12);
const TICKS_PER_SECOND: f64 = 100.0;
/// With fewer files, rsync takes about as long as the idle use of the nodes varies.
const COMPARED_FROM_FILES: usize = 300_000;

fn file_path(files: &Path, number: usize) -> PathBuf {
    files.join(format!("{}/1767225600.M{number}P1234.mail", number / FILES_PER_FOLDER))
}

fn list_changed(count: usize, round: usize) -> impl Iterator<Item = usize> {
    (0..CHANGED_FILES).map(move |part| (part * count / CHANGED_FILES + round) % count)
}

fn change_files(files: &Path, count: usize, round: usize) {
    list_changed(count, round).for_each(|number| write_random(&file_path(files, number), 0, FILE_BYTES));
}

/// The bytes of all packets, and the processor seconds of the source and of the standby.
fn read_counters(bed: &StandbyBed) -> [f64; 3] {
    let devices = fs::read_to_string("/proc/thread-self/net/dev").unwrap();
    let bytes = devices.split_once("lo:").unwrap().1.split_whitespace().next().unwrap().parse().unwrap();
    let seconds = |at| ProcessStat::read(bed.cluster.pid(at)).unwrap().cpu_ticks as f64 / TICKS_PER_SECOND;
    [bytes, seconds(HOME), seconds(STANDBY)]
}

/// Returns the seconds that `work` took, and how much each counter rose.
fn measure_use(bed: &StandbyBed, work: impl FnOnce()) -> (f64, [f64; 3]) {
    let began = Instant::now();
    let before = read_counters(bed);
    work();
    let after = read_counters(bed);
    (began.elapsed().as_secs_f64(), std::array::from_fn(|at| after[at] - before[at]))
}

/// Returns the number of files that rsync had to send, and the processor seconds of all its processes.
fn run_rsync(from: &Path, to: &Path) -> (usize, f64) {
    let script = r#"TIMEFORMAT='%U %S'; time rsync -ai "$0/" "$1/""#;
    let said = run_to_success(Command::new("bash").env("LC_ALL", "C").args(["-c", script]).args([from, to]));
    let times = said.lines().next_back().unwrap().split(' ');
    let seconds = times.map(|time| time.parse::<f64>().unwrap()).sum();
    (said.lines().filter(|line| line.starts_with(">f")).count(), seconds)
}

fn measure_copies(count: usize) {
    let mut bed = StandbyBed::new(256 + count as u64 / 40, "60s");
    let files = bed.live_files(HOME);
    for number in 0..count {
        let path = file_path(&files, number);
        if number.is_multiple_of(FILES_PER_FOLDER) {
            fs::create_dir(path.parent().unwrap()).unwrap();
        }
        fs::write(path, [number as u8; FILE_BYTES as usize]).unwrap();
    }
    let mut log = StandbyLog::open_at_end(&bed);
    bed.copy_every("3s", "all");
    // The first copies read the newest files again, because their times prove nothing yet.
    for number in 1..=3 {
        let (seconds, [bytes, ..]) = measure_use(&bed, || log.await_copy());
        println!("{count} files: copy {number} came after {seconds:.1} s and {:.0} KiB", bytes / 1024.0);
    }
    let (busy_seconds, busy) = measure_use(&bed, || {
        for round in 0..MEASURED_COPIES {
            change_files(&files, count, round);
            log.await_copy();
        }
    });
    // The last measured copy may have begun before its changes.
    log.await_copy();
    bed.copy_every("1h", "all");
    // A copy that was already due must not count as idle use.
    let (idle_seconds, idle) = await_some("the copies pause", || {
        let used = measure_use(&bed, || std::thread::sleep(IDLE_TIME));
        if log.take_copy() { Err("another copy came".to_owned()) } else { Ok(used) }
    });
    let [bytes, source, standby] = [0, 1, 2]
        .map(|at: usize| (busy[at] - idle[at] / idle_seconds * busy_seconds) / MEASURED_COPIES as f64);
    let memory = [HOME, STANDBY].map(|at| bed.read_counter(at, "status", "VmHWM:") >> 10);

    // rsync continues on the standby's folder. If it sends only its own ten files, the copy lacked no others.
    let copy = bed.find_files(STANDBY, "standby").unwrap();
    bed.cluster.kill(STANDBY);
    for number in (0..MEASURED_COPIES).flat_map(|round| list_changed(count, round)) {
        assert_eq!(fs::read(file_path(&copy, number)).unwrap(), fs::read(file_path(&files, number)).unwrap());
    }
    let mut rsync = f64::MAX;
    for round in [MEASURED_COPIES, MEASURED_COPIES + 1] {
        change_files(&files, count, round);
        let (sent, seconds) = run_rsync(&files, &copy);
        assert_eq!(sent, CHANGED_FILES);
        rsync = rsync.min(seconds);
    }

    let changed_bytes = CHANGED_FILES as u64 * FILE_BYTES;
    let share = (source + standby) / rsync;
    for (what, seconds, [bytes, source, standby]) in
        [("copying", busy_seconds, busy), ("idle", idle_seconds, idle)]
    {
        println!("{what} for {seconds:.1} s: {bytes} bytes; {source:.2} and {standby:.2} processor seconds");
    }
    println!("one copy, as the mean of {MEASURED_COPIES} less the idle use:");
    println!("  {bytes:.0} bytes on the wire for {changed_bytes} in the changed files");
    println!("  {source:.3} processor seconds on the source and {standby:.3} on the standby");
    println!("  {share:.3} times the {rsync:.2} processor seconds of rsync -a");
    println!("peak memory: {} MiB on the source and {} MiB on the standby", memory[0], memory[1]);
    assert!(bytes < (changed_bytes + MIB) as f64, "a copy sends too much");
    assert!(count < COMPARED_FROM_FILES || share < 0.2, "a copy takes too much processor time");
    assert!(memory.iter().all(|peak| *peak < 150), "a node takes too much memory");
}

/// Gives this thread and the processes that it starts a loopback device that carries nothing else.
#[expect(unsafe_code, reason = "no safe wrapper of this system call exists")]
fn enter_own_network() {
    // SAFETY: the call takes only a number, and this flag leaves memory and descriptors shared.
    let result = unsafe { libc::unshare(libc::CLONE_NEWNET) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    run_to_success(Command::new("ip").args(["link", "set", "lo", "up"]));
}

#[test]
#[ignore = "tests/long.sh many-files"]
fn a_copy_costs_what_changed() {
    require_root();
    let isolated = std::thread::spawn(|| {
        enter_own_network();
        measure_copies(size_from("QUORATE_COUNT", COMPARED_FROM_FILES));
    });
    isolated.join().unwrap();
}
