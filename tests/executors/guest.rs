//! Small emulated guests that have only cgroup v2, and whose init process runs tests of this binary. They are needed
//! because a host with both versions enforces limits through v1.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_rig::parts::require;
use quorate_rig::unit_host::parts;
use tempfile::TempDir;

use crate::rig::QUORATE;

/// The guest's timeout in seconds. An emulated run is about ten times slower than a native one, and up to thirty times
/// on a busy host.
const PATIENCE: &str = "420";

/// The kernel's arguments. Its timer check fails on a busy host. Logging a kill, and mitigations that an emulated
/// processor does not need, would cost seconds.
const KERNEL: &str = "console=ttyS0 quiet loglevel=1 panic=1 no_timer_check mitigations=off cgroup_no_v1=all";

/// The kernel and the root file system of a guest.
pub struct Guest {
    kernel: PathBuf,
    folder: TempDir,
}

impl Guest {
    /// Creates a guest with busybox, the program under test and this test binary.
    pub fn new() -> Self {
        let kernel = parts().join("guest-kernel/vmlinuz");
        let able = |program: &str| Command::new(program).arg("--help").output().is_ok();
        let able = able("qemu-system-x86_64") && able("busybox") && able("cpio");
        require("cgroup2", kernel.exists() && able);
        let guest = Self { kernel, folder: tempfile::tempdir().unwrap() };
        for name in
            ["usr/bin", "usr/sbin", "usr/lib", "usr/lib64", "proc", "sys", "dev", "mnt", "etc", "home"]
        {
            fs::create_dir_all(guest.root().join(name)).unwrap();
        }
        for name in ["bin", "sbin", "lib", "lib64"] {
            symlink(format!("usr/{name}"), guest.root().join(name)).unwrap();
        }
        guest.put(&which("busybox"), Path::new("/bin/busybox"));
        symlink("busybox", guest.inside("/bin/sh")).unwrap();
        guest.write("/etc/passwd", "root:x:0:0:root:/tmp:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n");
        for program in [std::env::current_exe().unwrap().as_path(), Path::new(QUORATE)] {
            guest.program(program);
            let stripped = Command::new("strip").arg(guest.inside(program)).status();
            assert!(stripped.is_ok_and(|status| status.success()), "cannot strip {}", program.display());
        }
        guest
    }

    fn root(&self) -> PathBuf {
        self.folder.path().join("root")
    }

    fn inside(&self, path: impl AsRef<Path>) -> PathBuf {
        self.root().join(path.as_ref().strip_prefix("/").unwrap())
    }

    pub fn write(&self, path: &str, text: &str) {
        let path = self.inside(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Copies a file of this host into the guest, with its permissions.
    pub fn put(&self, from: &Path, to: &Path) {
        let to = self.inside(to);
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(from, &to).unwrap_or_else(|error| panic!("{}: {error}", from.display()));
    }

    /// Copies a program and its shared libraries into the guest.
    pub fn program(&self, program: &Path) {
        self.put(program, program);
        for library in libraries(program) {
            if !self.inside(&library).exists() {
                self.put(&library, &library);
            }
        }
    }

    /// Boots the guest, runs `before` and then each test, and checks that all tests pass. Returns the console output.
    pub fn run(&self, before: &str, tests: &[&str]) -> String {
        let begun = std::time::Instant::now();
        let said = self.boot(before, tests);
        let failed: Vec<&&str> =
            tests.iter().filter(|test| !said.contains(&format!("PASSED {test}"))).collect();
        assert!(failed.is_empty() && said.contains("OVER"), "{failed:?} did not pass in the guest:\n{said}");
        assert_eq!(crate::rerun::count_passes(&said), tests.len(), "not every test ran:\n{said}");
        let controllers = said.lines().find_map(|line| line.split_once("CONTROLLERS ")).unwrap().1;
        println!("version 2 with {controllers}: {} tests passed in {:.0?}", tests.len(), begun.elapsed());
        said
    }

    /// Boots the guest, and runs `before` and then each test. Returns the console output up to the power-off or reset.
    pub fn boot(&self, before: &str, tests: &[&str]) -> String {
        let own = std::env::current_exe().unwrap();
        let each: String = tests
            .iter()
            .map(|test| {
                format!(
                    // With one thread, the name of the test would begin the first line of its output.
                    "cat /proc/uptime; {} --exact {test} --nocapture --test-threads=2 && echo PASSED {test}\n",
                    own.display()
                )
            })
            .collect();
        // Containers call `pivot_root`, which the kernel refuses on the initramfs, so init first moves to a bind mount.
        let init = "#!/bin/sh\nB=/bin/busybox; $B mount --bind / /mnt; cd /mnt\n\
                    $B mount --move . /; exec $B chroot . /main\n";
        let main = format!(
            "#!/bin/sh\nexport PATH=/bin:/sbin HOME=/tmp TMPDIR=/tmp\n\
             busybox mount -t proc p /proc; busybox --install -s /bin 2>/dev/null\n\
             mount -t sysfs s /sys; mount -t devtmpfs d /dev; mkdir -p /dev/pts /dev/shm /tmp /run /var/tmp\n\
             mount -t devpts d /dev/pts; mount -t tmpfs d /dev/shm; chmod 1777 /dev/shm /tmp /var/tmp\n\
             mount -t cgroup2 c /sys/fs/cgroup\n\
             echo CONTROLLERS $(cat /sys/fs/cgroup/cgroup.controllers)\n{before}\n{each}echo OVER\npoweroff -f\n"
        );
        for (path, text) in [("/init", init), ("/main", main.as_str())] {
            self.write(path, text);
            fs::set_permissions(self.inside(path), fs::Permissions::from_mode(0o755)).unwrap();
        }
        let image = self.folder.path().join("initrd");
        let pack = format!("find . | cpio -o -H newc --quiet -R 0:0 > {}", image.display());
        let packed = Command::new("sh").args(["-c", &pack]).current_dir(self.root()).status().unwrap();
        assert!(packed.success());
        let ran = Command::new("timeout")
            .args(["--kill-after=5", PATIENCE, "qemu-system-x86_64", "-accel", "tcg"])
            // The first limit on processor time makes the kernel patch its scheduler's code. With two emulated
            // processors, a guest has been seen to spin on both of them at that point, for good.
            .args(["-smp", "1", "-m", "1536", "-cpu", "Nehalem"])
            .args(["-nodefaults", "-nographic", "-no-reboot", "-serial", "stdio"])
            .arg("-kernel")
            .arg(&self.kernel)
            .arg("-initrd")
            .arg(&image)
            .args(["-append", KERNEL])
            .stdin(Stdio::null())
            .stderr(Stdio::inherit())
            .output()
            .unwrap();
        String::from_utf8_lossy(&ran.stdout).replace('\r', "")
    }
}

/// Returns the path of a program on this host.
pub fn which(program: &str) -> PathBuf {
    let found = Command::new("sh").args(["-c", &format!("command -v {program}")]).output().unwrap();
    PathBuf::from(String::from_utf8_lossy(&found.stdout).trim())
}

/// Returns the shared libraries of a program, including the dynamic loader.
fn libraries(program: &Path) -> BTreeSet<PathBuf> {
    let listed = Command::new("ldd").arg(program).output().unwrap();
    let words = String::from_utf8_lossy(&listed.stdout).into_owned();
    words.split_whitespace().filter(|word| word.starts_with('/')).map(PathBuf::from).collect()
}
