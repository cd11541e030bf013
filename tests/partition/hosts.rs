//! What a host of the lab has besides its network: systemd as its first process, or a libvirt of its own. It ends
//! with the host. Does not know what runs there.

use std::path::Path;
use std::process::Command;

use quorate_rig::unit_host::{UnitHost, child_of};
use rustix::process::{Pid, Signal, kill_process};

#[cfg(feature = "libvirt")]
use crate::partition::engines::Daemon;
use crate::partition::lab::Lab;

/// What a host has.
pub enum Host {
    /// The lab's network and nothing of its own besides.
    Plain,
    Units(UnitHost),
    #[cfg(feature = "libvirt")]
    Machines(Daemon),
}

impl Host {
    /// One of the lab's hosts with systemd; `shared` is seen there at the same path.
    pub fn with_units(lab: &Lab, at: usize, root: &Path, shared: &Path) -> Self {
        let program = Path::new(env!("CARGO_BIN_EXE_quorate")).parent().unwrap();
        Self::Units(lab.within(at, || UnitHost::begin(root, &[program, shared], &["NETWORK"])))
    }

    /// Runs there what is added to it.
    pub fn command(&self, program: &str) -> Command {
        let mut command = match self {
            Self::Plain => return Command::new(program),
            Self::Units(host) => host.command(),
            #[cfg(feature = "libvirt")]
            Self::Machines(daemon) => daemon.command(),
        };
        command.arg(program);
        command
    }

    /// The process that a command became, where something stands between.
    pub fn process(&self, child: u32) -> u32 {
        match self {
            Self::Units(_) => child_of(child).expect("it runs inside"),
            _ => child,
        }
    }

    /// To the engine itself, and nobody that it started.
    pub fn signal_engine(&self, signal: Signal) {
        let engine = match self {
            Self::Plain => panic!("this host has no engine of its own"),
            Self::Units(host) => host.init,
            #[cfg(feature = "libvirt")]
            Self::Machines(daemon) => daemon.process(),
        };
        kill_process(Pid::from_raw(engine.cast_signed()).unwrap(), signal).unwrap();
    }
}
