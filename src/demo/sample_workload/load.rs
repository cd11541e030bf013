//! Gives the workload something to show: a load that rises and falls, and state that takes a while to copy.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

const STEP: Duration = Duration::from_millis(200);
/// The share of a core at the peak of a wave. `MAX_MIB` is the memory at the peak.
const MAX_CPU_SHARE: f64 = 0.09;
const MAX_MIB: f64 = 16.0;

/// Uses CPU and memory in waves with this period. Never returns.
pub(super) fn make_waves(period: Duration) {
    // A random phase offset keeps the instances of a service from rising and falling together.
    let began = Instant::now();
    let offset = rand::random::<f64>();
    let mut held = Vec::new();
    let mut waves = 0;
    loop {
        let phase = offset + began.elapsed().div_duration_f64(period.max(STEP));
        let height = 0.5 - 0.5 * (phase * std::f64::consts::TAU).cos();
        held.resize_with((height * MAX_MIB) as usize, || vec![1_u8; 1 << 20]);
        let step = Instant::now();
        let busy = STEP.mul_f64(height * MAX_CPU_SHARE);
        while step.elapsed() < busy {
            std::hint::black_box(&held);
        }
        if phase as u64 > waves {
            waves += 1;
            println!("finished load cycle {waves}");
        }
        std::thread::sleep(STEP - busy);
    }
}

/// Writes a file of this size into the state folder, unless a migration brought it along.
pub(super) fn fill_state(folder: &Path, mib: u32) -> std::io::Result<()> {
    let path = folder.join("filling");
    if fs::metadata(&path).is_ok_and(|found| found.len() == u64::from(mib) << 20) {
        println!("found its {mib} MiB of state");
        return Ok(());
    }
    let mut file = File::create(&path)?;
    let block = vec![b'q'; 1 << 20];
    // Write slowly, because the demo's nodes share the disk. On failure, remove the file to leave the space to them.
    let write_block = |_| {
        file.write_all(&block)
            .and_then(|()| file.sync_data())
            .inspect(|()| std::thread::sleep(Duration::from_millis(5)))
    };
    (0..mib).try_for_each(write_block).inspect_err(|_| drop(fs::remove_file(&path)))?;
    println!("wrote {mib} MiB of state");
    Ok(())
}
