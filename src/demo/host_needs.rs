//! Checks that the kernel's own files are there, which a chroot or a bare container may lack.

use std::path::Path;

/// What a demo needs beside this program: a path that shows it, its name, and the command that provides it.
const NEEDS: [(&str, &str, &str); 4] = [
    ("/proc/self/exe", "/proc", "mount -t proc proc ROOT/proc"),
    ("/dev/null", "/dev/null", "mknod -m 666 ROOT/dev/null c 1 3"),
    ("/dev/random", "/dev/random", "mknod -m 666 ROOT/dev/random c 1 8"),
    ("/dev/urandom", "/dev/urandom", "mknod -m 666 ROOT/dev/urandom c 1 9"),
];

/// Fails with everything that is missing, so that one attempt is enough to learn it.
pub(super) fn check_host() -> anyhow::Result<()> {
    let missing = NEEDS.iter().filter(|(path, ..)| !Path::new(path).exists());
    let (names, commands): (Vec<&str>, Vec<&str>) =
        missing.map(|(_, name, command)| (*name, *command)).unzip();
    anyhow::ensure!(
        names.is_empty(),
        "the demo needs what is missing here: {}. For a chroot in the folder ROOT, run this outside it:\n  \
         mkdir -p ROOT/proc ROOT/dev\n  {}",
        names.join(", "),
        commands.join("\n  ")
    );
    Ok(())
}
