//! One host with its own disk, which can be booted, shut down and cut from its power. This module does not know what
//! runs there. The disk is a folder, so a cut of the power loses nothing that was written without a sync.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate_host::system::ProcessStat;
use quorate_rig::unit_host::{self, child_of, remove_cgroups};
use quorate_rig::wait::await_some;

use crate::partition::lab::{Lab, SEGMENTS, address};

/// The folder that all hosts share, as they see it.
pub const SHARED: &str = "/run/host/shared";

/// Runs its further arguments only on the host whose id is `$0`. A process id can be reused, and a host that is still
/// booting sees the files of this machine, so `nsenter` alone could deliver a `reboot` to the wrong place.
const ONLY_ON_HOST: &str = r#"read -r id </run/host/id && [ "$id" = "$0" ] && exec "$@""#;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum HostKind {
    /// Debian 12 with the programs of this machine, on one switched network.
    Lan,
    /// Debian 13 with a public and a private routed network, which the site provides.
    Rented,
}

impl HostKind {
    /// The lab's segment on which the nodes talk.
    pub fn cluster_segment(self) -> usize {
        match self {
            Self::Lan => 0,
            Self::Rented => 1,
        }
    }
}

struct Boot {
    /// The parent of the host's init process. Each ends when the other does.
    outer: Child,
    init: Option<u32>,
}

pub struct Host {
    pub name: String,
    pub kind: HostKind,
    /// The host's place in the lab.
    at: usize,
    /// Unique on this machine.
    id: String,
    disk: PathBuf,
    shared: PathBuf,
    boot: Option<Boot>,
}

impl Host {
    /// Describes a host that is off, whose disk will be in `folder`. The folder's name has to be unique.
    pub fn new(kind: HostKind, at: usize, folder: &Path, shared: &Path) -> Self {
        let name = match kind {
            HostKind::Lan => format!("n{}", at + 1),
            HostKind::Rented => format!("prod-fsn1-app-{:02}", at + 1),
        };
        let id = format!("{}-{name}", folder.file_name().unwrap().display());
        let disk = folder.join(&name);
        fs::create_dir(&disk).unwrap();
        Self { name, kind, at, id, disk, shared: shared.to_owned(), boot: None }
    }

    /// Returns where a file that the host has written outside of /usr is on this machine.
    pub fn path_of(&self, inside: &str) -> PathBuf {
        self.disk.join("files").join(inside.trim_start_matches('/'))
    }

    /// Starts a boot, without waiting for it.
    pub fn power_on(&mut self, lab: &Lab) {
        assert!(self.boot.is_none(), "{} is on already", self.name);
        let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/hosts/boot.sh"));
        command.args([&self.id, &self.name, &address(self.at, 0).to_string()]);
        match self.kind {
            HostKind::Lan => command.args([&unit_host::root(), &self.disk, &self.shared]),
            HostKind::Rented => command
                .args([&unit_host::parts().join("site/host"), &self.disk, &self.shared])
                .arg(address(self.at, 1).to_string()),
        };
        let console = File::create(self.disk.join("console")).unwrap();
        command.stdin(Stdio::null()).stdout(console.try_clone().unwrap()).stderr(console);
        // After a cut of the power, the namespace still has the addresses of the last boot.
        for (segment, link) in SEGMENTS.iter().enumerate() {
            lab.within(self.at, || Command::new("ip").args(["link", "set", link, "down"]).status()).unwrap();
            lab.plug(self.at, segment, true);
        }
        self.boot = Some(Boot { outer: lab.within(self.at, || command.spawn()).unwrap(), init: None });
    }

    /// Waits until systemd has started every unit.
    #[track_caller]
    pub fn await_up(&mut self) {
        await_some(&format!("{} boots", self.name), || {
            let console = fs::read_to_string(self.disk.join("console")).unwrap();
            let boot = self.boot.as_mut().expect("the host is on");
            assert!(boot.outer.try_wait().unwrap().is_none(), "the boot failed: {console}");
            boot.init = child_of(boot.outer.id());
            self.run(&["systemctl", "is-active", "multi-user.target"])
        });
    }

    /// Runs a command on the host as root. Returns its output, or all that it said if it failed.
    pub fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let init = self.boot.as_ref().and_then(|boot| boot.init).ok_or("the host is not up")?;
        let mut command = Command::new("nsenter");
        command.args(["-t", &init.to_string(), "-p", "-m", "-u", "-i", "-n", "-C"]);
        command.args(["sh", "-c", ONLY_ON_HOST, &self.id]).args(arguments);
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").env("HOME", "/root");
        let output = command.output().unwrap();
        let [said, errors] =
            [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned());
        if output.status.success() {
            Ok(said)
        } else {
            Err(format!("{}: {arguments:?}: {said}{errors}", self.name))
        }
    }

    /// Runs a command that has to succeed, and returns its output.
    #[track_caller]
    pub fn done(&self, arguments: &[&str]) -> String {
        match self.run(arguments) {
            Ok(said) => said,
            Err(said) => panic!("{said}"),
        }
    }

    /// Types `systemctl reboot` or `systemctl poweroff`, without waiting. There is no firmware, so both leave the host
    /// off.
    pub fn begin_shutdown(&self, verb: &str) {
        // The shutdown may end the command that asked for it. If it never began, `await_off` fails.
        if let Err(said) = self.run(&["systemctl", "--no-wall", verb]) {
            eprintln!("{said}");
        }
    }

    /// Waits for the end of a shutdown. The wait is shorter than the 90 seconds after which systemd would kill what hangs.
    #[track_caller]
    pub fn await_off(&mut self) {
        let boot = self.boot.as_mut().expect("the host is on");
        await_some(&format!("{} shuts down", self.name), || {
            boot.outer.try_wait().unwrap().ok_or_else(|| "it is still on".to_owned())
        });
        self.end_boot();
    }

    /// True if the host has shut down in order to reboot, which the kernel reports as SIGHUP.
    pub fn awaits_reboot(&mut self) -> bool {
        let end = self.boot.as_mut().and_then(|boot| boot.outer.try_wait().unwrap());
        end.is_some_and(|end| end.signal() == Some(libc::SIGHUP))
    }

    /// Ends every process at once. The cable is pulled first, or the kernel would tell the host's peers.
    pub fn cut_power(&mut self, lab: &Lab) {
        (0..SEGMENTS.len()).for_each(|segment| lab.plug(self.at, segment, false));
        self.end_boot();
    }

    /// Cuts the power and empties the disk, so that the next boot is that of a newly installed host.
    pub fn wipe(&mut self, lab: &Lab) {
        self.cut_power(lab);
        fs::remove_dir_all(&self.disk).unwrap();
        fs::create_dir(&self.disk).unwrap();
    }

    fn end_boot(&mut self) {
        let Some(mut boot) = self.boot.take() else { return };
        let _ = boot.outer.kill();
        let _ = boot.outer.wait();
        // The init process ends last, and the disk stays mounted until then.
        await_some("the host's processes end", || match boot.init.and_then(ProcessStat::read) {
            Some(init) if !init.is_dead() => Err(format!("{:?} lives", boot.init)),
            _ => Ok(()),
        });
        remove_cgroups(&self.id);
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.end_boot();
    }
}
