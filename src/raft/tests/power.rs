//! Tests power loss on a real file system. All nodes keep their data on a file system in an image file. After the power
//! cut, they find only what the image held at that moment, without the unsynced pages.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_rig::parts::require;

use super::cluster::{Cluster, texts};

/// A separate file system in an image file.
struct Drive {
    folder: tempfile::TempDir,
    cuts: u32,
}

impl Drive {
    /// Creates and mounts the file system, which needs root and a loop device.
    fn new() -> Self {
        let drive = Self { folder: tempfile::tempdir().unwrap(), cuts: 0 };
        std::fs::create_dir(drive.root()).unwrap();
        let image = drive.image();
        let made = run("truncate", &["-s".as_ref(), "64M".as_ref(), &image])
            .and_then(|()| run("mkfs.ext4", &["-q".as_ref(), "-F".as_ref(), &image]))
            .and_then(|()| drive.mount());
        require("loop", made.inspect_err(|why| eprintln!("{why}")).is_ok());
        drive
    }

    fn image(&self) -> PathBuf {
        self.folder.path().join(format!("image{}", self.cuts))
    }

    fn root(&self) -> PathBuf {
        self.folder.path().join("root")
    }

    /// Mounts the image with a commit interval of minutes, so that only synced data reach the device.
    fn mount(&self) -> Result<(), String> {
        run("mount", &["-o".as_ref(), "loop,commit=300".as_ref(), &self.image(), &self.root()])
    }

    /// Keeps the device's current contents, calls `end`, and discards everything that was only in memory.
    fn cut_power(&mut self, end: impl FnOnce()) {
        let before = self.image();
        self.cuts += 1;
        run("cp", &["--sparse=always".as_ref(), &before, &self.image()]).unwrap();
        end();
        run("umount", &[&self.root()]).unwrap();
        self.mount().unwrap();
    }
}

impl Drop for Drive {
    fn drop(&mut self) {
        // The drive may be unmounted already, or busy after a failed test. A lazy unmount waits for its last user.
        let _ = run("umount", &["-l".as_ref(), &self.root()]);
    }
}

fn run(program: &str, arguments: &[&Path]) -> Result<(), String> {
    let output =
        Command::new(program).args(arguments).output().map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

#[test]
fn every_acknowledged_write_is_there_after_power_is_lost_at_all_nodes_at_once() {
    let mut drive = Drive::new();
    let mut cluster = Cluster::on(&drive.root(), 3);
    let all = texts(0..60);
    for (round, some) in all.chunks(20).enumerate() {
        for text in some {
            cluster.write(text);
        }
        let unsynced = drive.root().join(format!("unsynced{round}"));
        std::fs::write(&unsynced, "in memory alone").unwrap();
        drive.cut_power(|| (1..=3).for_each(|id| cluster.kill(id)));
        let left = std::fs::read_to_string(&unsynced).unwrap_or_default();
        assert_ne!(left, "in memory alone", "this file system loses nothing: the test would prove nothing");
        for id in 1..=3 {
            cluster.start(id);
        }
        cluster.leader();
        for id in 1..=3 {
            cluster.has_applied(id, &all[..(round + 1) * 20]);
        }
    }
}
