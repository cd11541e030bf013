//! Raises the host's inotify limits. Linux sizes them by memory, and a copy needs a watch for each folder.

use std::fs;
use std::path::Path;

/// A limit costs nothing until watches are used.
pub const WANTED_WATCHES: u64 = 1 << 20;
const WANTED: [(&str, u64); 3] =
    [("max_user_watches", WANTED_WATCHES), ("max_user_instances", 1_024), ("max_queued_events", 65_536)];

/// Runs at each start of the installed node. A file in `sysctl.d` would lower a limit that is higher already.
pub fn raise_watch_limits() {
    raise_limits_in(Path::new("/proc/sys/fs/inotify"));
}

fn raise_limits_in(folder: &Path) {
    for (name, wanted) in WANTED {
        let path = folder.join(name);
        let text = crate::bounded_read::read_small_text(&path).unwrap_or_default();
        if text.trim().parse::<u64>().is_ok_and(|current| current < wanted) {
            match fs::write(&path, wanted.to_string()) {
                Ok(()) => tracing::info!("raised fs.inotify.{name} to {wanted}"),
                // That is usual in a container. A copy that reaches the limit says what to do.
                Err(error) => tracing::debug!(%error, "cannot raise fs.inotify.{name}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_that_is_known_to_be_lower_is_written() {
        let folder = tempfile::tempdir().unwrap();
        let paths = WANTED.map(|(name, _)| folder.path().join(name));
        fs::write(&paths[0], "32000\n").unwrap();
        fs::write(&paths[1], "8192\n").unwrap();
        raise_limits_in(folder.path());
        assert_eq!(paths.map(|path| fs::read_to_string(path).unwrap_or_default()), ["1048576", "8192\n", ""]);
    }
}
