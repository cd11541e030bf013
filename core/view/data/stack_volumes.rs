//! The volumes of a stack, as the row of its data lists them.

use quorate_model::ids::ServiceName;
use quorate_state::State;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One volume of a stack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeView {
    /// The name in the stack's file.
    pub name: String,
    /// Its folder in the stack's state folder. It differs from the name after a renaming.
    pub folder: String,
    /// The services that mount it. If there are none, it can be erased.
    pub used_by: Vec<ServiceName>,
    /// True if an operator has ordered it erased, and it is not gone yet.
    pub is_erasing: bool,
    /// True once its node has found it among the newest data.
    pub has_data: bool,
    /// The service that had it in its own state folder before the project became a stack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_keeper: Option<ServiceName>,
}

impl VolumeView {
    /// The service to which a script of release 0.11 ascribes this volume.
    pub fn find_keeper(&self) -> Option<&ServiceName> {
        self.former_keeper.as_ref().or(self.used_by.first().filter(|_| self.used_by.len() == 1))
    }
}

pub(crate) fn list_volumes(state: &State, owner: &ServiceName) -> Vec<VolumeView> {
    let Some((stack, spec)) = state.stacks.get(owner).zip(state.find_stack_spec(owner)) else {
        return Vec::new();
    };
    let volumes = stack.ledger.volumes.iter().map(|(folder, kept)| {
        let declared = spec.volumes.iter().find(|volume| volume.name == *folder);
        let former = stack.former_folders.iter().find(|former| former.volumes.contains(folder));
        VolumeView {
            name: declared.and_then(|volume| volume.alias.as_ref()).unwrap_or(folder).clone(),
            folder: folder.clone(),
            used_by: state.list_volume_users(owner, folder).into_iter().cloned().collect(),
            is_erasing: kept.is_erasing,
            has_data: kept.has_data,
            former_keeper: former.map(|former| former.slot.service.clone()),
        }
    });
    volumes.collect()
}
