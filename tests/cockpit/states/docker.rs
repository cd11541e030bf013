//! A Docker daemon that belongs to one test, which may therefore stop it.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use quorate_rig::parts::require;
use quorate_rig::servers::watch_server;
use quorate_rig::wait::await_some;
use rustix::process::Signal;

use crate::cluster::foreign::run_to_success;
use crate::cluster::rig::send;

/// An image without files. Its containers mount the host's busybox.
pub const EMPTY_IMAGE: &str = "localhost/shop/base:1";

/// Dropping this stops the daemon and its containers, as `systemctl stop docker` would.
pub struct PrivateDocker {
    daemon: Child,
    folder: tempfile::TempDir,
}

impl PrivateDocker {
    pub fn start(socket: &Path) -> Self {
        let has_daemon =
            ["/usr/bin/dockerd", "/usr/sbin/dockerd"].iter().any(|path| Path::new(path).exists());
        let is_root = rustix::process::getuid().is_root();
        require("docker", is_root && has_daemon && Path::new("/bin/busybox").exists());
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("daemon.json"), "{}").unwrap();
        fs::write(folder.path().join("empty.tar"), [0_u8; 1_024]).unwrap();
        let host = format!("unix://{}", socket.display());
        // With its own network and its own /run, the daemon finds neither the bridge nor the containerd of this machine.
        let mut command = Command::new("unshare");
        command.args([
            "--net",
            "--mount",
            "sh",
            "-c",
            "mount -t tmpfs run /run && exec dockerd \"$@\"",
            "sh",
        ]);
        command.args(["-H", &host, "--storage-driver=vfs", "--bridge=none", "--iptables=false"]);
        command.args(["--ip6tables=false", "--ip-forward=false"]);
        command.arg("--config-file").arg(folder.path().join("daemon.json"));
        command.arg("--data-root").arg(folder.path().join("data"));
        let log = folder.path().join("log");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log).unwrap());
        let docker = Self { daemon: watch_server("dockerd", command.spawn().unwrap(), &log), folder };
        await_some("the daemon answers", || {
            let output = Command::new("docker").args(["-H", &host, "version"]).output().unwrap();
            if output.status.success() { Ok(()) } else { Err(fs::read_to_string(&log).unwrap()) }
        });
        let archive = docker.folder.path().join("empty.tar");
        run_to_success(Command::new("docker").args(["-H", &host, "import"]).arg(archive).arg(EMPTY_IMAGE));
        docker
    }
}

impl Drop for PrivateDocker {
    fn drop(&mut self) {
        send(self.daemon.id(), Signal::TERM);
        let _ = self.daemon.wait();
    }
}
