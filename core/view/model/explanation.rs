//! Verdicts and the answer to "why?" as plain data. Scripts rely on the field names.

use quorate_state::Advice;
use quorate_state::event::Severity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::wording::words::{EvidenceKind, VerdictWord};

/// Why a subject is in its current state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// The subject of the question.
    pub subject: String,
    /// The answer in a sentence.
    pub verdict: String,
    /// The reasons, most important first.
    pub because: Vec<String>,
    /// The evidence checklist for starting the instance elsewhere; empty if nothing waits for evidence.
    pub evidence: Vec<EvidenceView>,
    /// What happens next automatically, or what the operator can do.
    pub next: Vec<NextStepView>,
}

/// One line of the evidence checklist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EvidenceView {
    /// `stop_acknowledged`, `fenced`, `rebooted`, `silence`, `attested`.
    #[schemars(with = "String")]
    pub kind: EvidenceKind,
    /// True if this evidence is present.
    pub holds: bool,
    /// The details, as a sentence.
    pub detail: String,
    /// Milliseconds until this evidence holds, if it does not hold yet and depends only on time.
    pub left_ms: Option<u64>,
}

/// One next step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NextStepView {
    /// What happens, or what to do.
    pub what: String,
    /// In how many milliseconds, if a time is set.
    pub when_ms: Option<u64>,
    /// The condition under which the step happens.
    #[serde(rename = "if")]
    #[schemars(with = "Option<String>")]
    pub condition: Option<Advice>,
}

/// One word and one sentence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Headline {
    /// The severity.
    pub level: Severity,
    /// One word, such as `healthy`, `degraded`, `waiting`, `down`.
    #[schemars(with = "String")]
    pub word: VerdictWord,
    /// One sentence.
    pub sentence: String,
}

/// A problem of a node's host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostAlert {
    /// The last part of the alert's key: `clone`, `log`, `clock` or `address`.
    pub kind: String,
    /// Warning or critical.
    pub level: Severity,
    /// The cause and the remedy.
    pub text: String,
}

/// One reason for waiting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WaitingView {
    /// Such as `no_node_fits`, `evidence`, `data` or `operator`. Empty in the views of earlier releases.
    #[serde(default)]
    pub kind: String,
    /// Tells the waits of the kinds `operator` and `other` apart, such as `held`. Tags may change between releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// The reason, as a sentence.
    pub reason: String,
    /// Milliseconds until the wait ends, if it depends only on time.
    pub until_ms: Option<u64>,
    /// True if no node fits because other instances of the same service hold its fixed port.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub own_port_taken: bool,
}

impl WaitingView {
    /// True if no node can take the instance.
    pub fn fits_nowhere(&self) -> bool {
        self.kind == "no_node_fits"
    }

    /// True if the instance has no data, and may only run on a node that is gone for good.
    pub fn is_pinned_to_gone_node(&self) -> bool {
        self.tag.as_deref() == Some("pinned_to_gone_node")
    }

    /// True if the wait is for an engine that does not answer.
    pub fn awaits_engine(&self) -> bool {
        self.tag.as_deref() == Some("awaits_engine")
    }
}
