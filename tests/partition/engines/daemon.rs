//! A libvirt daemon for one host of the lab. It shares that host's network, and has its own other namespaces.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use quorate_rig::servers::watch_server;
use quorate_rig::wait::await_some;

use crate::partition::lab::Lab;

pub struct Daemon {
    child: Child,
    _work: tempfile::TempDir,
}

impl Daemon {
    /// Starts the daemon on host `at`. It caches the capabilities of emulators in `cache`.
    pub fn begin(lab: &Lab, at: usize, cache: &Path) -> Self {
        let work = tempfile::tempdir().unwrap();
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/parts/machine-host.sh");
        let log = std::fs::File::create(work.path().join("daemon.log")).unwrap();
        let mut command = Command::new(script);
        command.arg(work.path()).arg(cache).args(["libvirtd", "--pid-file", "/run/libvirtd.pid"]);
        command.env("QUORATE_TEST_NETWORK", "shared").process_group(0);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        let child = lab.within(at, || command.spawn()).unwrap();
        let child = watch_server("libvirtd", child, &work.path().join("daemon.log"));
        let program = format!("/proc/{}/comm", child.id());
        await_some("its namespaces are made", || {
            let name = std::fs::read_to_string(&program).map_err(|error| error.to_string())?;
            if name.trim() == "libvirtd" { Ok(()) } else { Err(name) }
        });
        Self { child, _work: work }
    }

    pub fn process(&self) -> u32 {
        self.child.id()
    }

    /// Returns a command that runs its further arguments in the daemon's namespaces.
    pub fn command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["-t", &self.process().to_string(), "-m", "-u", "-n"]);
        command
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
