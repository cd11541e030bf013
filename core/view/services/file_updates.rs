//! Shows whether a running instance has taken the newest version of the files that are rendered or checked for it.

use quorate_formats::report::write_note;
use quorate_model::file_trials::FilesStage;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{InstanceNote, InstancePhase, InstanceReport};
use quorate_state::{Claim, ServiceRecord, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Newer files that an instance has not taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileUpdateView {
    /// Why the instance keeps its previous files. Absent while it waits for its turn, or is trying the new ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

pub(crate) fn find_file_update(
    state: &State,
    service: &ServiceRecord,
    claim: &Claim,
    instance: &InstanceReport,
) -> Option<FileUpdateView> {
    let wanted = service.spec_of(claim.version).file_sources()?.digest();
    let release = &state.nodes.get(&claim.node)?.facts.release;
    if instance.phase != InstancePhase::Running || FeatureLevel::of_release(release) < FeatureLevel::V0_10 {
        return None;
    }
    let note = instance.notes.iter().find(|note| matches!(note, InstanceNote::OldConfig(_)));
    match instance
        .files
        .filter(|report| {
            report.sources == wanted
                && (report.stage != FilesStage::Refused || report.version == claim.version)
        })
        .map(|report| report.stage)
    {
        Some(FilesStage::Loaded) => None,
        Some(FilesStage::Refused) => {
            Some(FileUpdateView { error: note.map(|note| write_note(note).into_owned()) })
        }
        Some(FilesStage::Waiting | FilesStage::Trying) | None => Some(FileUpdateView { error: None }),
    }
}
