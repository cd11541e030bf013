//! The answer to "why?" as plain data. Scripts rely on the field names.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Why something is as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// Whom the question is about.
    pub subject: String,
    /// The answer in a sentence.
    pub verdict: String,
    /// What led there, most important first.
    pub because: Vec<String>,
    /// The evidence checklist for starting it elsewhere; empty where nothing waits for evidence.
    pub evidence: Vec<EvidenceView>,
    /// What happens next by itself, or what the operator can do.
    pub next: Vec<NextStepView>,
}

/// One line of the evidence checklist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EvidenceView {
    /// `stop_acknowledged`, `fenced`, `rebooted`, `silence`, `attested`.
    pub kind: String,
    /// Does it hold?
    pub holds: bool,
    /// As a sentence.
    pub detail: String,
    /// In how many milliseconds it holds by itself, if it does not yet and a time is set.
    pub left_ms: Option<u64>,
}

/// One next step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NextStepView {
    /// What happens, or what to do.
    pub what: String,
    /// In how many milliseconds, if a time is set.
    pub when_ms: Option<u64>,
    /// On which condition.
    #[serde(rename = "if")]
    pub condition: Option<String>,
}
