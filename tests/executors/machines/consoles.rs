//! Consoles of virtual machines that virtlogd, libvirt's log daemon, writes and rotates.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::{Host, inside_where, machine};
use crate::rig::{slot, until_so};

/// A virtlogd that is killed when this value is dropped.
struct LogDaemon(Child);

impl LogDaemon {
    fn begin() -> Self {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "virtlogd", "--pid-file", "/run/virtlogd.pid"]);
        let child = command.stdin(Stdio::null()).process_group(0).spawn().unwrap();
        Self(child)
    }
}

impl Drop for LogDaemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn a_console_that_libvirt_rotates_loses_no_line() {
    let test = "consoles::a_console_that_libvirt_rotates_loses_no_line";
    if !inside_where(test, &[("QUORATE_TEST_CONSOLE", "logd")]) {
        return;
    }
    let _logs = LogDaemon::begin();
    until_so("virtlogd listens", || Path::new("/run/libvirt/virtlogd-sock").exists()).await;
    let node = Host::new().await;
    let start = machine("web", "1.5", "deaf", serde_json::json!({"vm_disposable": true}));
    node.all().start_instance(start).await.unwrap();
    // Each beat writes about ten bytes, and the file is rotated after 256 bytes.
    for beat in [20, 40, 60] {
        let all = node.says("web", &format!("beat {beat}\r")).await;
        // The last line may be half written.
        let lines = all.split_inclusive('\n').filter_map(|line| line.strip_suffix("\r\n"));
        let beats: Vec<u32> = lines.filter_map(|line| line.strip_prefix("beat ")?.parse().ok()).collect();
        assert_eq!(beats, (1..=*beats.last().unwrap()).collect::<Vec<_>>(), "{all}");
    }
    let files = fs::read_dir(node.rig.layout.logs_dir(&slot("web"))).unwrap().flatten();
    let rotated = files.filter(|file| file.file_name().to_string_lossy().ends_with(".log")).count();
    assert!(rotated >= 2, "the console was not rotated");
}
