//! Recognises a start that failed because a port was taken. A drawn port is only known to be free at the moment of the
//! draw, and another program may take it before the relay, a node or a service listens on it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::io::Errno;

/// How often a demo draws its ports before it gives up.
pub(super) const MAX_DRAWS: u32 = 5;

/// Fails if a node or a service of the demo in `dir` has written that its port is in use.
pub(super) fn check_ports_were_free(dir: &Path) -> anyhow::Result<()> {
    let in_use = io::Error::from(Errno::ADDRINUSE).to_string();
    for node in list_folder(&dir.join("nodes")) {
        let of_services = list_folder(&node.join("logs")).into_iter().map(|logs| logs.join("current"));
        for file in of_services.chain([node.join("stderr.log")]) {
            let output = fs::read(&file).unwrap_or_default();
            if let Some(line) = String::from_utf8_lossy(&output).lines().find(|line| line.contains(&in_use)) {
                let text = format!("{line}; see {}", file.display());
                return Err(io::Error::new(io::ErrorKind::AddrInUse, text).into());
            }
        }
    }
    Ok(())
}

/// True if a start that failed with this error would probably succeed with other ports.
pub(super) fn is_port_taken(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| cause.kind() == io::ErrorKind::AddrInUse)
}

fn list_folder(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
