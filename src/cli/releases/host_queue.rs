//! Keeps the deploys of a project on one host in their order of arrival, however long their builds take.
//!
//! Each deploy locks a numbered file, so the kernel frees the place of one that is killed.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_host::local_discovery::shown_notes_file;
use quorate_proto::ViewSelection;
use quorate_proto::error::ApiError;
use rustix::fs::{FlockOperation, flock};

use crate::client::ApiClient;
use crate::fetch::fetch_selection;
use crate::progress_line::ProgressLine;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A place in the queue, until it is dropped.
pub(crate) struct DeployTicket {
    path: PathBuf,
    lock: File,
    /// The number, process ID and file of each earlier deploy.
    ahead: Vec<(u64, u32, File)>,
}

fn is_locked(file: &File) -> bool {
    flock(file, FlockOperation::NonBlockingLockShared).is_err()
}

fn open_ticket(path: &Path) -> Option<(u64, u32, File)> {
    let (number, pid) = path.file_name()?.to_str()?.split_once('-')?;
    Some((number.parse().ok()?, pid.parse().ok()?, File::open(path).ok()?))
}

impl DeployTicket {
    fn draw(folder: &Path) -> io::Result<Self> {
        // Services with their own account may have to pass through the folders above.
        fs::create_dir_all(folder.parent().unwrap_or(folder))?;
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let drawing = File::open(folder)?;
        flock(&drawing, FlockOperation::LockExclusive)?;
        let mut ahead = Vec::new();
        for entry in fs::read_dir(folder)?.flatten() {
            match open_ticket(&entry.path()) {
                Some(ticket) if is_locked(&ticket.2) => ahead.push(ticket),
                Some(_) => drop(fs::remove_file(entry.path())),
                None => {}
            }
        }
        ahead.sort_by_key(|ticket| ticket.0);
        let number = ahead.last().map_or(0, |ticket| ticket.0 + 1);
        let path = folder.join(format!("{number}-{}", std::process::id()));
        let lock = File::create_new(&path)?;
        flock(&lock, FlockOperation::LockExclusive)?;
        Ok(Self { path, lock, ahead })
    }

    fn find_process_ahead(&self) -> Option<u32> {
        self.ahead.iter().find(|ticket| is_locked(&ticket.2)).map(|ticket| ticket.1)
    }
}

impl Drop for DeployTicket {
    fn drop(&mut self) {
        let _ = flock(&self.lock, FlockOperation::Unlock);
        let _ = fs::remove_file(&self.path);
    }
}

/// An account without a writable home has no queue. Its deploys are still refused if another overtakes them.
pub(crate) async fn await_earlier_deploys(
    client: &mut ApiClient,
    project: &str,
    patience: Duration,
) -> Result<Option<DeployTicket>, ApiError> {
    let view = fetch_selection(client, true, ViewSelection::of_services(&[project])).await?.view;
    let name = format!("{}-{project}", view.cluster.id).replace('/', "+");
    let folder = shown_notes_file().map(|file| file.with_file_name("deploy-queues").join(name));
    let Some(ticket) = folder.and_then(|folder| DeployTicket::draw(&folder).ok()) else { return Ok(None) };
    let begun = Instant::now();
    let mut line = ProgressLine::new(client.output);
    while let Some(pid) = ticket.find_process_ahead() {
        let whose = format!("an earlier deploy of {project} on this host (process {pid})");
        if begun.elapsed() >= patience {
            return Err(ApiError::rejected(
                format!("{whose} is still in progress; nothing was deployed"),
                "deploy again with a longer --timeout, or end that process",
            ));
        }
        let text = format!("waiting for {whose}");
        line.show(&text, &text);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(Some(ticket))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deploy_waits_for_all_earlier_ones_that_are_alive() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("0-1"), "").unwrap();
        let [first, second, third, fourth] = [(); 4].map(|()| DeployTicket::draw(folder.path()).unwrap());
        assert_eq!(first.find_process_ahead(), None);
        drop(second);
        assert!(third.find_process_ahead().is_some());
        drop(first);
        assert_eq!(third.find_process_ahead(), None);
        assert!(fourth.find_process_ahead().is_some());
    }
}
