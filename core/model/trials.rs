//! What a node finds out for a release: whether the home pages of its project answer, and whether a version that has
//! failed has changed its data.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::InstanceId;
use crate::units::Millis;

/// An application that answers with an error has this long to recover.
const ERROR_PATIENCE: Millis = Millis(15_000);
/// With the statuses 502 to 504, an application or its proxy says that it is not ready yet.
pub const WARM_UP_PATIENCE: Millis = Millis(60_000);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrialReport {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pages: Vec<PageFinding>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<DataFinding>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrialStage {
    /// The release has touched nothing yet.
    Before,
    During,
    /// Every rollout of the release has ended.
    After,
}

/// Asks one instance for its home page, on behalf of the release with this number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageQuestion {
    pub instance: InstanceId,
    pub release: u64,
    pub stage: TrialStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PageAnswer {
    /// Any answer but a server error, so also a redirect, a request to log in, or 404.
    Served,
    Error(u16),
    None,
}

impl PageAnswer {
    pub fn of_status(status: u16) -> Self {
        // With 501 and 505, a working server refuses a strange request.
        if status >= 500 && !matches!(status, 501 | 505) { Self::Error(status) } else { Self::Served }
    }

    /// For how long an instance may answer like this. Many servers listen long before they have loaded their
    /// application, so silence has the whole `deadline` of a start.
    pub fn patience(self, deadline: Millis) -> Millis {
        match self {
            Self::Error(502..=504) => WARM_UP_PATIENCE,
            Self::Error(_) => ERROR_PATIENCE,
            Self::Served | Self::None => deadline,
        }
    }
}

/// The words follow the name of an instance.
impl fmt::Display for PageAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Served => f.write_str("serves its home page"),
            Self::Error(status) => write!(f, "answers its home page with the status {status}"),
            Self::None => f.write_str("does not answer the request for its home page"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageFinding {
    pub question: PageQuestion,
    pub answer: PageAnswer,
    /// True once the page has failed for longer than its patience.
    pub is_overdue: bool,
}

/// Asks whether anything has changed in the data that this instance could write, since it first started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataQuestion {
    pub instance: InstanceId,
    /// True if the instance has stopped for good, so that the answer stays true.
    pub is_final: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFinding {
    pub question: DataQuestion,
    /// False also if the node cannot tell.
    pub is_unchanged: bool,
}
