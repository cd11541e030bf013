//! How the report of an instance is exchanged with releases before 0.12. Its form has one text and one list of texts, and
//! a prefix says what each of them holds. So the wording here must not change.

use std::borrow::Cow;
use std::collections::BTreeMap;

use quorate_model::certificates::CertificatesReport;
use quorate_model::file_trials::FilesReport;
use quorate_model::ids::{InstanceId, SlotId, Token};
use quorate_model::observation::{
    ExitReason, Health, InstanceDetail, InstanceNote, InstancePhase, InstanceReport, InstanceUsage,
    SlotReport, SlotReports,
};
use quorate_model::primary::MemberReport;
use quorate_model::units::{Millis, WallMs};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::stored::{HasStoredForm, stored_as, stored_through};

const HOOK: &str = "it is running ";
const LAST_OUTPUT: &str = "last output:\n";

const MEMBER: &str = "member ";
const FILES: &str = "the trial of its files, ";
const CERTIFICATES: &str = "its certificates, ";
const IMAGE_VOLUME: &str = "its image's VOLUME ";
const REMOVAL: &str = "another program keeps removing ";
const ATTACH: &str = "the provider may not route ";
const CONFIG: &str = "keeps its previous ";
const PAUSED: &str = "it is paused, and is not restarted: ";
const STATE_FOLDER: &str = "its state folder ";

#[derive(Serialize, Deserialize)]
#[serde(remote = "SlotReport")]
struct StoredSlot {
    highest_token: Token,
    #[serde(with = "crate::stored")]
    instance: Option<InstanceReport>,
}

stored_as!(SlotReport, StoredSlot);

impl HasStoredForm for SlotReports {
    fn write_form<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        BTreeMap::<SlotId, SlotReport>::write_form(self, serializer)
    }

    fn read_form<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::<SlotId, SlotReport>::read_form(deserializer).map(Self::from)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "InstanceReport")]
struct StoredInstance {
    id: InstanceId,
    spec: u64,
    phase: InstancePhase,
    pid: Option<u32>,
    started_at: WallMs,
    phase_age: Millis,
    last_run_length: Millis,
    restarts: u32,
    health: Health,
    #[serde(rename = "health_detail", with = "crate::stored")]
    detail: InstanceDetail,
    usage: InstanceUsage,
    last_exit: Option<ExitReason>,
    #[serde(rename = "unenforced", with = "crate::stored")]
    notes: Vec<InstanceNote>,
    armed: bool,
    #[serde(skip)]
    member: Option<Box<MemberReport>>,
    #[serde(skip)]
    files: Option<FilesReport>,
    #[serde(skip)]
    certificates: Option<Box<CertificatesReport>>,
}

stored_through!(InstanceDetail, write_detail, read_detail);
stored_through!(InstanceNote, write_note, read_note);

impl HasStoredForm for InstanceReport {
    /// A member's answer follows the guard's limits, and the trial of files precedes the note on the state folder.
    fn write_form<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let notes = &self.notes;
        let mut report = Cow::Borrowed(self);
        if let Some(files) = &self.files {
            let json = serde_json::to_string(files).map_err(S::Error::custom)?;
            let place = notes.iter().take_while(|note| !matches!(note, InstanceNote::StateFolder(_))).count();
            report.to_mut().notes.insert(place, InstanceNote::Unenforced(format!("{FILES}{json}")));
        }
        if let Some(member) = &self.member {
            let json = serde_json::to_string(member).map_err(S::Error::custom)?;
            let place = notes.iter().take_while(|note| matches!(note, InstanceNote::Unenforced(_))).count();
            report.to_mut().notes.insert(place, InstanceNote::Unenforced(format!("{MEMBER}{json}")));
        }
        if let Some(certificates) = &self.certificates {
            let json = serde_json::to_string(certificates).map_err(S::Error::custom)?;
            report.to_mut().notes.push(InstanceNote::Unenforced(format!("{CERTIFICATES}{json}")));
        }
        StoredInstance::serialize(&report, serializer)
    }

    fn read_form<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut report = StoredInstance::deserialize(deserializer)?;
        // JSON that this release cannot read counts as no answer. It must not make the whole heartbeat unreadable.
        report.notes.retain(|note| {
            let InstanceNote::Unenforced(text) = note else { return true };
            if let Some(json) = text.strip_prefix(MEMBER) {
                report.member = serde_json::from_str(json).ok();
            } else if let Some(json) = text.strip_prefix(FILES) {
                report.files = serde_json::from_str(json).ok();
            } else if let Some(json) = text.strip_prefix(CERTIFICATES) {
                report.certificates = serde_json::from_str(json).ok();
            } else {
                return true;
            }
            false
        });
        Ok(report)
    }
}

/// The sentence of a note, as it is sent, shown in JSON, and kept in a container's label.
pub fn write_note(note: &InstanceNote) -> Cow<'_, str> {
    Cow::Owned(match note {
        InstanceNote::Unenforced(what) => return Cow::Borrowed(what.as_str()),
        InstanceNote::ImageVolume(what) => format!("{IMAGE_VOLUME}{what}"),
        InstanceNote::AddressRemoved(ip) => {
            format!("{REMOVAL}{ip} from its host; tell the network manager there to leave it alone")
        }
        InstanceNote::AttachFailed { ip, node, why } => format!("{ATTACH}{ip} to {node}: {why}"),
        InstanceNote::Paused(why) => format!("{PAUSED}{why}"),
        InstanceNote::Front(problem) => problem.to_string(),
        InstanceNote::ClosedPort(port) => {
            format!("nothing answers on port {port} of the container, to which its host name is routed")
        }
        InstanceNote::OldConfig(what) => format!("{CONFIG}{what}"),
        InstanceNote::StateFolder(what) => format!("{STATE_FOLDER}{what}"),
    })
}

pub fn read_note(text: String) -> InstanceNote {
    let after = |prefix: &str| text.strip_prefix(prefix).map(str::to_owned);
    let known = after(IMAGE_VOLUME)
        .map(InstanceNote::ImageVolume)
        .or_else(|| after(PAUSED).map(InstanceNote::Paused))
        .or_else(|| after(CONFIG).map(InstanceNote::OldConfig))
        .or_else(|| after(STATE_FOLDER).map(InstanceNote::StateFolder))
        .or_else(|| read_address_note(&text));
    known.unwrap_or(InstanceNote::Unenforced(text))
}

fn read_address_note(text: &str) -> Option<InstanceNote> {
    if let Some(rest) = text.strip_prefix(REMOVAL) {
        return rest.split_once(' ')?.0.parse().ok().map(InstanceNote::AddressRemoved);
    }
    let (ip, rest) = text.strip_prefix(ATTACH)?.split_once(" to ")?;
    let (node, why) = rest.split_once(": ")?;
    Some(InstanceNote::AttachFailed { ip: ip.parse().ok()?, node: node.parse().ok()?, why: why.to_owned() })
}

pub fn describe_hook(key: &str, timeout: Millis) -> InstanceDetail {
    InstanceDetail::Hook(format!("{HOOK}{key}, for at most {timeout}"))
}

pub fn write_detail(detail: &InstanceDetail) -> Cow<'_, str> {
    match detail {
        InstanceDetail::Message(text) | InstanceDetail::Hook(text) => Cow::Borrowed(text.as_str()),
        InstanceDetail::LastOutput(lines) => Cow::Owned(format!("{LAST_OUTPUT}{lines}")),
    }
}

fn read_detail(text: String) -> InstanceDetail {
    match text.strip_prefix(LAST_OUTPUT) {
        Some(lines) => InstanceDetail::LastOutput(lines.to_owned()),
        None if text.starts_with(HOOK) => InstanceDetail::Hook(text),
        None => InstanceDetail::Message(text),
    }
}
