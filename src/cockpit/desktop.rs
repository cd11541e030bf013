//! The cockpit's effects on the operator's host: saving the position for the next start, and copying text through tmux.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_host::atomic_file::{Durability, replace_through};
use quorate_host::local_discovery::cockpit_memory_file;
use quorate_tui::{CockpitMemory, Feed, Msg};

const MAX_MEMORY_BYTES: u64 = 1 << 20;

/// Loads the saved position, or the default if the file is missing or damaged.
pub(super) fn load_memory() -> CockpitMemory {
    let file = cockpit_memory_file().and_then(|path| File::open(path).ok());
    file.and_then(|file| serde_json::from_reader(io::BufReader::new(file.take(MAX_MEMORY_BYTES))).ok())
        .unwrap_or_default()
}

/// Saves the position for the next start. Errors, such as a read-only home directory, are ignored.
pub fn save_memory(memory: &CockpitMemory) {
    if let Some(path) = cockpit_memory_file() {
        drop(write_memory(&path, memory));
    }
}

fn write_memory(path: &Path, memory: &CockpitMemory) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    // Several cockpits may end at the same time.
    let draft = path.with_extension(format!("{:x}", rand::random::<u64>()));
    replace_through(&draft, path, &serde_json::to_vec(memory)?, Durability::Unsynced)
}

/// Copies text to the clipboard through a tmux buffer, because by default tmux drops the clipboard sequences of
/// programs.
pub fn copy_through_tmux(text: String, feed: Feed) {
    if std::env::var_os("TMUX").is_none() {
        return;
    }
    std::thread::spawn(move || {
        let mut command = Command::new("tmux");
        command
            .args(["load-buffer", "-w", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let copied = command.spawn().and_then(|mut tmux| {
            let written = tmux.stdin.take().map_or(Ok(()), |mut input| input.write_all(text.as_bytes()));
            written.and(tmux.wait())
        });
        if !copied.is_ok_and(|status| status.success()) {
            feed.send(Msg::Warning(
                "tmux did not take the text; it needs version 3.2, or: tmux set -g set-clipboard on"
                    .to_owned(),
            ));
        }
    });
}
