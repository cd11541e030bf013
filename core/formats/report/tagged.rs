//! How the reports of instances are sent since release 0.12: each value has its own field or tag, so no text is searched.
//! Earlier releases get the sentences of [`super::instance`].
//!
//! Notes and answers are JSON, so that a later release can add to them. One that cannot be read counts as absent, because
//! refusing the heartbeat would cost the node its lease.

use core::net::IpAddr;
use std::borrow::Cow;
use std::collections::BTreeMap;

use quorate_model::certificates::CertificatesReport;
use quorate_model::file_trials::FilesReport;
use quorate_model::ids::{InstanceId, NodeId, SlotId, Token};
use quorate_model::observation::{
    ExitReason, Health, InstanceDetail, InstanceNote, InstancePhase, InstanceReport, InstanceUsage,
    NodeReport, SlotReport, SlotReports,
};
use quorate_model::primary::MemberReport;
use quorate_model::units::{Millis, WallMs};
use serde::de::DeserializeOwned;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Serialize, Deserialize)]
#[serde(remote = "InstanceReport")]
struct InstanceForm {
    id: InstanceId,
    spec: u64,
    phase: InstancePhase,
    pid: Option<u32>,
    started_at: WallMs,
    phase_age: Millis,
    last_run_length: Millis,
    restarts: u32,
    health: Health,
    #[serde(with = "DetailForm")]
    detail: InstanceDetail,
    usage: InstanceUsage,
    last_exit: Option<ExitReason>,
    #[serde(serialize_with = "write_notes", deserialize_with = "read_notes")]
    notes: Vec<InstanceNote>,
    armed: bool,
    #[serde(serialize_with = "write_answer", deserialize_with = "read_answer")]
    member: Option<Box<MemberReport>>,
    #[serde(serialize_with = "write_answer", deserialize_with = "read_answer")]
    files: Option<FilesReport>,
    #[serde(serialize_with = "write_answer", deserialize_with = "read_answer")]
    certificates: Option<Box<CertificatesReport>>,
}

/// Every instance has a detail, so it is not JSON. A new variant needs a level.
#[derive(Serialize, Deserialize)]
#[serde(remote = "InstanceDetail")]
enum DetailForm {
    Message(String),
    Hook(String),
    LastOutput(String),
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "InstanceNote", rename_all = "snake_case")]
enum NoteForm {
    Unenforced(String),
    ImageVolume(String),
    AddressRemoved(IpAddr),
    AttachFailed { ip: IpAddr, node: NodeId, why: String },
    OldConfig(String),
    StateFolder(String),
    Paused(String),
    Front(quorate_model::front::FrontProblem),
    ClosedPort(u16),
}

#[derive(Serialize, Deserialize)]
struct TaggedNote(#[serde(with = "NoteForm")] InstanceNote);

fn write_notes<S: Serializer>(notes: &[InstanceNote], serializer: S) -> Result<S::Ok, S::Error> {
    let texts: serde_json::Result<Vec<String>> =
        notes.iter().map(|note| serde_json::to_string(&TaggedNote(note.clone()))).collect();
    texts.map_err(S::Error::custom)?.serialize(serializer)
}

fn read_notes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<InstanceNote>, D::Error> {
    let texts = Vec::<String>::deserialize(deserializer)?;
    let notes = texts.iter().filter_map(|json| serde_json::from_str::<TaggedNote>(json).ok());
    Ok(notes.map(|note| note.0).collect())
}

fn write_answer<T: Serialize, S: Serializer>(answer: &Option<T>, serializer: S) -> Result<S::Ok, S::Error> {
    let json = answer.as_ref().map(serde_json::to_string).transpose().map_err(S::Error::custom)?;
    json.serialize(serializer)
}

fn read_answer<'de, T: DeserializeOwned, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let json = Option::<String>::deserialize(deserializer)?;
    Ok(json.and_then(|json| serde_json::from_str(&json).ok()))
}

struct TaggedInstance<'a>(Cow<'a, InstanceReport>);

impl Serialize for TaggedInstance<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        InstanceForm::serialize(&self.0, serializer)
    }
}

impl<'de> Deserialize<'de> for TaggedInstance<'_> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(Cow::Owned(InstanceForm::deserialize(deserializer)?)))
    }
}

/// The form of a map of slots, for `#[serde(with)]`.
pub struct TaggedSlotsForm;

impl TaggedSlotsForm {
    pub fn serialize<S: Serializer>(
        slots: &BTreeMap<SlotId, SlotReport>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(slots.iter().map(|(slot, SlotReport { highest_token, instance })| {
            (slot, highest_token, instance.as_ref().map(Cow::Borrowed).map(TaggedInstance))
        }))
    }

    pub fn deserialize<'de, T: FromIterator<(SlotId, SlotReport)>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        let rows = Vec::<(SlotId, Token, Option<TaggedInstance<'_>>)>::deserialize(deserializer)?;
        let slots = rows.into_iter().map(|(slot, highest_token, instance)| {
            (slot, SlotReport { highest_token, instance: instance.map(|tagged| tagged.0.into_owned()) })
        });
        Ok(slots.collect())
    }
}

#[derive(Serialize, Deserialize)]
struct TaggedReport {
    #[serde(with = "crate::stored")]
    without_slots: NodeReport,
    #[serde(with = "TaggedSlotsForm")]
    slots: SlotReports,
}

impl TaggedReport {
    fn of(report: &NodeReport) -> Self {
        // A clone shares the map of slots.
        let mut without_slots = report.clone();
        let slots = std::mem::take(&mut without_slots.slots);
        Self { without_slots, slots }
    }

    fn into_report(self) -> NodeReport {
        NodeReport { slots: self.slots, ..self.without_slots }
    }
}

/// The form of a node's report, for `#[serde(with)]`.
pub struct TaggedReportForm;

impl TaggedReportForm {
    pub fn serialize<S: Serializer>(report: &NodeReport, serializer: S) -> Result<S::Ok, S::Error> {
        TaggedReport::of(report).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<NodeReport>, D::Error> {
        Ok(Box::new(TaggedReport::deserialize(deserializer)?.into_report()))
    }
}

/// The form of a list of nodes' reports, for `#[serde(with)]`.
pub struct TaggedReportsForm;

impl TaggedReportsForm {
    pub fn serialize<S: Serializer>(reports: &[NodeReport], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(reports.iter().map(TaggedReport::of))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<NodeReport>, D::Error> {
        let reports = Vec::<TaggedReport>::deserialize(deserializer)?;
        Ok(reports.into_iter().map(TaggedReport::into_report).collect())
    }
}
