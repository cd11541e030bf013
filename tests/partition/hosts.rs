//! The optional engine of a lab host: systemd as its init process, or its own libvirt. The engine ends with the host.
//! This module does not know what runs there.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_rig::unit_host::{UnitHost, child_of};
use rustix::process::{Pid, Signal, kill_process};

#[cfg(feature = "libvirt")]
use crate::partition::engines::Daemon;
use crate::partition::lab::Lab;

/// The program of nodes and commands. QUORATE_PROGRAM names another build, such as a release.
pub fn choose_program() -> PathBuf {
    match std::env::var_os("QUORATE_PROGRAM") {
        // A host with its own mounts has another working directory.
        Some(path) => std::fs::canonicalize(path).expect("QUORATE_PROGRAM names a file"),
        None => env!("CARGO_BIN_EXE_quorate").into(),
    }
}

/// The kind of a lab host.
pub enum Host {
    /// A host with only a network namespace.
    Plain,
    /// A host that also has the mount namespace of this process.
    OwnFiles(std::process::Child),
    Units(UnitHost),
    #[cfg(feature = "libvirt")]
    Machines(Daemon),
}

impl Host {
    /// Starts systemd on one of the lab's hosts. The folder `shared` is visible there at the same path.
    pub fn with_units(lab: &Lab, at: usize, root: &Path, shared: &Path) -> Self {
        let program = choose_program();
        let workload = Path::new(env!("CARGO_BIN_EXE_quorate"));
        let mut folders = vec![program.parent().unwrap(), workload.parent().unwrap(), shared];
        folders.dedup();
        Self::Units(lab.within(at, || UnitHost::begin(root, &folders, &["NETWORK"])))
    }

    /// Returns a command that runs `program` on this host.
    pub fn command(&self, program: &str) -> Command {
        let mut command = match self {
            Self::Plain => return Command::new(program),
            Self::OwnFiles(holder) => {
                let mut command = Command::new("nsenter");
                command.args(["-t", &holder.id().to_string(), "-m", "-n"]);
                command
            }
            Self::Units(host) => host.command(),
            #[cfg(feature = "libvirt")]
            Self::Machines(daemon) => daemon.command(),
        };
        command.arg(program);
        command
    }

    /// Returns the process id of the program that a `command` started. On a host with systemd, that is a child of
    /// `nsenter`.
    pub fn process(&self, child: u32) -> u32 {
        match self {
            Self::Units(_) => child_of(child).expect("it runs inside"),
            _ => child,
        }
    }

    /// Sends a signal to the engine, but not to its children.
    pub fn signal_engine(&self, signal: Signal) {
        let engine = match self {
            Self::Plain | Self::OwnFiles(_) => panic!("this host has no engine of its own"),
            Self::Units(host) => host.init,
            #[cfg(feature = "libvirt")]
            Self::Machines(daemon) => daemon.process(),
        };
        kill_process(Pid::from_raw(engine.cast_signed()).unwrap(), signal).unwrap();
    }
}
