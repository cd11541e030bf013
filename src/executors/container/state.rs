//! Prepares an instance's state folder for the engine that will mount it. The image controls its contents.

use std::path::Path;

use anyhow::Context;
use quorate_host::file_owners::FileOwners;
use quorate_host::instance_folder::{InstanceFolder, InstanceOwner};
use quorate_host::system::Account;

use crate::container::engine_access::EngineAccount;

/// Ensures that no other account can change the path to the folder. A rootless engine gets access to the path, and
/// becomes the folder's owner unless the folder already belongs to its account or one of its subordinate ids.
pub(super) fn prepare_state_folder(
    folder: &Path,
    dir: &str,
    rootless: Option<EngineAccount>,
) -> anyhow::Result<()> {
    let instance_folder = InstanceFolder::open_or_create(folder, InstanceOwner::Engine)?;
    let state = instance_folder.open_or_create_state(dir)?;
    let Some(owner) = rootless else {
        // A rootful engine ignores file modes, and files that the image wrote may be world-accessible.
        return instance_folder
            .restrict_to_owner()
            .with_context(|| format!("cannot close {}", folder.display()));
    };
    let error_context = || format!("state.dir: cannot give {dir} to account {}", owner.uid);
    instance_folder.allow_traversal(Some(owner.gid)).with_context(error_context)?;
    let account =
        Account::find(&owner.uid.to_string()).with_context(error_context)?.with_context(error_context)?;
    if FileOwners::load(&account).portable_user(state.stat()?.st_uid).is_none() {
        state.set_owner(owner.uid, owner.gid).with_context(error_context)?;
    }
    Ok(())
}
