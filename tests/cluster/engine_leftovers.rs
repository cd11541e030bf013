//! Removes what the nodes of a test have made in Docker. They end before their containers do, and Docker has addresses
//! for only about thirty networks.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_host::layout::guard_name;

static USES_ENGINE: AtomicBool = AtomicBool::new(false);

/// Tests that never call this spend no time on the engine.
pub fn note_use_of_engine() {
    USES_ENGINE.store(true, Ordering::Relaxed);
}

/// Runs while a test may be panicking, so it ignores failures.
pub fn remove_engine_leftovers(data_dir: &Path) {
    if USES_ENGINE.load(Ordering::Relaxed) {
        let script = r#"docker ps -aq --filter "$0" | xargs -r docker rm -fv
                        docker network ls -q --filter "$0" | xargs -r docker network rm"#;
        let filter = format!("label=quorate.owner={}", guard_name(data_dir));
        drop(Command::new("sh").args(["-c", script, &filter]).output());
    }
}
