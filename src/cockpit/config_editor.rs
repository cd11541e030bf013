//! Opens a configuration in the operator's editor, and keeps the result in memory, where `config put` reads it.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use quorate_model::asset::MAX_CONFIG_BYTES;
use quorate_model::ids::AssetName;
use quorate_proto::GetConfigRequest;
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_tui::ConfigEdit;
use rustix::fs::{MemfdFlags, memfd_create};

use crate::programs::{EditorFolder, run_editor};
use crate::view_stream::AttachedNode;

const FETCH_TIMEOUT: Duration = Duration::from_secs(15);
/// A draft that is too long to be stored is kept, so that the operator can shorten it.
const MAX_DRAFT_BYTES: usize = 256 * MAX_CONFIG_BYTES;

/// The result of the last edit that changed something.
static DRAFT: Mutex<Option<File>> = Mutex::new(None);

fn find_draft() -> Option<String> {
    let draft = DRAFT.lock().unwrap_or_else(PoisonError::into_inner);
    draft.as_ref().map(|file| format!("/proc/self/fd/{}", file.as_raw_fd()))
}

async fn fetch_text(attached: &AttachedNode, edit: &ConfigEdit) -> anyhow::Result<Vec<u8>> {
    let channel = attached.wait_for_channel().await.context("no node answers")?;
    let request =
        GetConfigRequest { config: edit.name.clone(), version: edit.version, project_variables: false };
    let answer = ConfigServiceClient::new(channel).get_config(request).await;
    let bytes = answer.map_err(|status| anyhow!("{}", status.message()))?.into_inner().value.to_vec();
    ensure!(!bytes.contains(&0), "{} is a folder or a binary file, which an editor would damage", edit.name);
    Ok(bytes)
}

/// Editors end the last line with a line break, which is no part of a password.
fn trim_single_line(bytes: &[u8]) -> &[u8] {
    bytes.strip_suffix(b"\n").filter(|line| !line.contains(&b'\n')).unwrap_or(bytes)
}

fn read_draft(file: impl Read) -> anyhow::Result<Vec<u8>> {
    let mut draft = Vec::new();
    file.take(MAX_DRAFT_BYTES as u64 + 1).read_to_end(&mut draft)?;
    ensure!(draft.len() <= MAX_DRAFT_BYTES, "a configuration can have at most {MAX_CONFIG_BYTES} bytes");
    Ok(draft)
}

/// Returns a path at which this process can read the new content, or `None` if nothing was changed.
pub(super) async fn edit_config(
    attached: &AttachedNode,
    edit: &ConfigEdit,
) -> anyhow::Result<Option<String>> {
    // The name becomes that of a file.
    let name = edit.name.parse::<AssetName>().ok().context("the configuration has no valid name")?;
    let before = if edit.resumed_from.is_some() {
        fs::read(find_draft().context("the last edit is gone")?)?
    } else if edit.is_secret {
        Vec::new()
    } else {
        tokio::time::timeout(FETCH_TIMEOUT, fetch_text(attached, edit)).await.context("no node answers")??
    };
    let folder = EditorFolder::create()?;
    let path = folder.0.join(name.as_str());
    fs::write(&path, &before)?;
    run_editor(&path).await?;
    let edited = read_draft(File::open(&path)?)?;
    let content = if edit.is_secret { trim_single_line(&edited) } else { edited.as_slice() };
    if content == before.as_slice() && edit.resumed_from.is_none() {
        return Ok(None);
    }
    let mut draft = File::from(memfd_create("configuration", MemfdFlags::CLOEXEC)?);
    draft.write_all(content)?;
    *DRAFT.lock().unwrap_or_else(PoisonError::into_inner) = Some(draft);
    Ok(find_draft())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_line_loses_its_line_break() {
        assert_eq!(trim_single_line(b"password\n"), b"password");
        assert_eq!(trim_single_line(b"A=1\nB=2\n"), b"A=1\nB=2\n");
    }

    #[test]
    fn a_draft_over_the_limit_of_a_configuration_is_kept_whole() {
        let long = vec![b'x'; 2 * MAX_CONFIG_BYTES];
        assert_eq!(read_draft(long.as_slice()).unwrap().len(), long.len());
        assert!(read_draft(std::io::repeat(b'x')).is_err());
    }
}
