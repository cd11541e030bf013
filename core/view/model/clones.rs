//! The clones of projects, and the proofs of backups, as plain data. Scripts rely on the field names and the words.

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{GroupName, NodeId};
use quorate_model::project_clone::findings::{CloneFindings, SealRefusal, StepCost};
use quorate_model::project_clone::rehearsal::describe_span;
use quorate_model::project_clone::{ClonePurpose, Proof};
use quorate_model::text::clean_line;
use quorate_model::units::WallMs;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::trouble::problem::Problem;
use crate::wording::phrases::{format_ago, format_job_time, round_for_display};
use crate::wording::words::words;

words! {
    /// Where the data of a clone come from.
    CloneSource {
        Nothing = "none", Present = "present", Backup = "backup",
    }
}

words! {
    /// A clone is emptied for a refresh, and ends when it is deleted or has expired.
    ClonePhase {
        Open = "open", Emptying = "emptying", Ending = "ending",
    }
}

/// A sealed clone of a project. Its services are those of the group with its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CloneView {
    pub name: GroupName,
    /// The project that it is a clone of.
    pub original: GroupName,
    /// `copy`, `rehearsal` or `proof`. Later releases may add words.
    #[serde(serialize_with = "write_purpose", deserialize_with = "read_purpose")]
    #[schemars(with = "String")]
    pub purpose: ClonePurpose,
    /// `present` for a copy of the running original, `backup`, or `none` if the original has no data.
    #[schemars(with = "String")]
    pub data: CloneSource,
    /// The backup that its data come from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupId>,
    /// The moment of its data.
    pub data_at: WallMs,
    pub node: NodeId,
    /// When it was made.
    pub at: WallMs,
    /// Who made it.
    pub by: String,
    /// When it is erased, unless it gets another deploy before.
    pub expires: WallMs,
    /// `open`, `emptying` for a refresh, or `ending`.
    #[schemars(with = "String")]
    pub stage: ClonePhase,
    /// Why it cannot get its data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Where the front serves it, behind its password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// What the seal has refused since the node started, most frequent first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<SealRefusal>,
    /// The number of the clone's release to which `steps` belong, or 0.
    #[serde(default)]
    pub release: u64,
    /// What the steps of that release have cost, in the order of their starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepCost>,
    /// Its problems that no row shows. They raise no alert.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn write_purpose<S: Serializer>(purpose: &ClonePurpose, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(purpose.name())
}

/// A purpose of a later release is shown as a plain copy.
fn read_purpose<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ClonePurpose, D::Error> {
    let word = String::deserialize(deserializer)?;
    let mut special = [ClonePurpose::Rehearsal, ClonePurpose::Proof].into_iter();
    Ok(special.find(|purpose| purpose.name() == word).unwrap_or(ClonePurpose::Copy))
}

impl CloneView {
    /// Such as `sealed clone of shop for a rehearsal`.
    pub fn describe_kind(&self) -> String {
        match self.purpose {
            ClonePurpose::Copy => format!("sealed clone of {}", self.original),
            other => format!("sealed clone of {} for a {}", self.original, other.name()),
        }
    }

    /// Such as `expires in 2 h 10 min`.
    pub fn describe_end(&self, now: WallMs) -> String {
        match self.stage {
            ClonePhase::Emptying => "is being erased for a refresh".to_owned(),
            ClonePhase::Ending => "is being erased".to_owned(),
            _ if self.expires <= now => "has expired".to_owned(),
            _ => {
                format!("expires in {}", round_for_display(self.expires.duration_since(now)).format_rounded())
            }
        }
    }

    /// One line for a list.
    pub fn summarize(&self, now: WallMs) -> String {
        let failure = self.failure.as_ref().map(|why| format!("; it has no data: {}", clean_line(why)));
        format!("{}, {}{}", self.describe_kind(), self.describe_end(now), failure.unwrap_or_default())
    }

    /// Such as `the backup 1f0c22ab of 2027-01-31 02:30:00Z`. `None` if the original has no data.
    pub fn describe_data(&self) -> Option<String> {
        let moment = format_job_time(self.data_at, "UTC");
        match self.backup {
            Some(backup) => Some(format!("the backup {backup} of {moment}")),
            None if self.data == CloneSource::Nothing => None,
            None => Some(format!("{} as it was at {moment}", self.original)),
        }
    }

    /// Such as `smtp.example (12 times), 10.0.0.2:5432`. `None` if the seal has refused nothing.
    pub fn describe_refusals(&self) -> Option<String> {
        let findings = CloneFindings { refused: self.refused.clone(), ..CloneFindings::default() };
        findings.describe_refusals().map(|text| clean_line(&text))
    }
}

/// Whether a project has come up from its backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProofView {
    /// True from the request of a proof, or from the start of a scheduled one, until it has ended.
    pub is_running: bool,
    /// The latest proof that has ended.
    pub last: Option<Proof>,
    /// The latest proof that has passed.
    pub last_passed: Option<Proof>,
    /// The setting `backup.prove`, if it applies to the project.
    pub schedule: Option<String>,
}

impl ProofView {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// True if the latest proof says that a restore may not work.
    pub fn has_failed(&self) -> bool {
        self.last.as_ref().is_some_and(|proof| proof.was_tried && proof.failure.is_some())
    }

    /// Such as `proven 2 h ago, in 41 s`. `None` if nobody has asked for a proof.
    pub fn describe(&self, now: WallMs) -> Option<String> {
        let ago = |proof: &Proof| format_ago(now.duration_since(proof.at));
        let failure = self.last.as_ref().and_then(|proof| {
            let outcome = if proof.was_tried { "failed" } else { "could not be tried" };
            Some(format!("the proof {outcome} {}: {}", ago(proof), clean_line(proof.failure.as_ref()?)))
        });
        let passed = self.last_passed.as_ref().map(|proof| {
            let lead = if failure.is_some() { "last proven" } else { "proven" };
            format!("{lead} {}, in {}", ago(proof), describe_span(proof.took))
        });
        let running = self.is_running.then(|| "a proof is running".to_owned());
        let parts = Vec::from_iter([running, failure, passed].into_iter().flatten());
        if parts.is_empty() {
            return self.schedule.as_ref().map(|schedule| format!("not proven yet (scheduled: {schedule})"));
        }
        Some(parts.join("; "))
    }
}
