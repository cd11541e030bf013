//! Makes sure that a node which had a log starts with that log. Opening a missing log creates an empty one, and the
//! node would vote again in terms that it has voted in.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::offline_recovery::sibling_path;
use crate::storage::log_backend::RaftStorageError;

/// Fails if `dir` holds no log. For a node that is known to have had one.
pub fn check_log_exists(dir: &Path) -> Result<(), RaftStorageError> {
    undo_interrupted_rebuild(dir)?;
    let file = dir.join("log/db");
    match fs::metadata(&file) {
        Ok(found) if found.len() > 0 => {
            // A draft beside a log was abandoned. If the log were lost later, it would bring an older one back.
            drop(fs::remove_dir_all(sibling_path(dir, "new")));
            Ok(())
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(RaftStorageError::from_io(&file, "open the log", &error))
        }
        _ => Err(RaftStorageError::Corrupt { dir: file, what: "the file is missing or empty".to_owned() }),
    }
}

/// Puts the old log back if a rebuild has moved it away and was interrupted before the new one was in place. The node's
/// identity still belongs to the old log, and the operator can run the recovery again.
pub fn undo_interrupted_rebuild(dir: &Path) -> Result<(), RaftStorageError> {
    let draft = sibling_path(dir, "new");
    let Some(parent) = dir.parent().filter(|_| !dir.exists() && draft.exists()) else { return Ok(()) };
    let undo = || -> io::Result<()> {
        let prefix = sibling_path(dir, "before-epoch-");
        let mut newest = None;
        for entry in fs::read_dir(parent)? {
            let path = entry?.path();
            let epoch =
                path.to_string_lossy().strip_prefix(&*prefix.to_string_lossy()).map(str::parse::<u64>);
            newest = newest.max(epoch.and_then(Result::ok).map(|epoch| (epoch, path)));
        }
        // A rebuild writes its snapshot last. A draft without one was interrupted before any rename.
        let is_complete = fs::read_dir(draft.join("snapshots")).is_ok_and(|mut files| files.next().is_some());
        let Some((_, old)) = newest.filter(|_| is_complete) else { return Ok(()) };
        fs::rename(&old, dir)?;
        File::open(parent)?.sync_all()?;
        tracing::warn!(
            "a recovery was interrupted, so {} is in use again; repeat the recovery",
            old.display()
        );
        fs::remove_dir_all(&draft)
    };
    undo().map_err(|error| RaftStorageError::from_io(dir, "put the old log back", &error))
}
