//! The requests and answers of a deploy. The command line's code plans and runs it; the cockpit translates nothing.

use quorate_model::ids::{GroupName, Revision};

use crate::msg::PlanPreview;

/// A file of a project, as it was released.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleasedFile {
    pub project: GroupName,
    pub release: u64,
    /// The version of the secret that holds the release's files.
    pub source_version: u64,
    pub path: String,
    pub text: String,
    /// The machine that has the original; `None` if it came in an archive.
    pub host: Option<String>,
    pub has_variables: bool,
    /// The version of the project's stored variables, if this file stands for them.
    pub stored_version: Option<u64>,
}

impl ReleasedFile {
    /// Returns `None` for a file that was pasted or piped.
    pub(crate) fn name(&self) -> Option<&str> {
        self.path.rsplit('/').next().filter(|name| !name.is_empty())
    }
}

/// Paths are as the operator typed them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeployInput {
    Path {
        path: String,
        options: Vec<String>,
    },
    /// A text, which is read as if it lay in this folder.
    Text {
        text: String,
        folder: String,
    },
    /// A file of a release, with its new text.
    Edit(ReleasedFile),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeployOrder {
    pub input: DeployInput,
    /// The deploy is refused if one of its services has changed after this revision.
    pub expected_revision: Option<Revision>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeployRequest {
    ListFolder(String),
    /// Fetch the files of the release that is deployed.
    Open {
        id: u64,
        project: GroupName,
    },
    Plan {
        id: u64,
        order: Box<DeployOrder>,
    },
    Run {
        id: u64,
        order: Box<DeployOrder>,
        digest: String,
    },
}

#[derive(Debug, Clone)]
pub enum DeployNews {
    /// The name of a folder ends with `/`.
    Listed {
        folder: String,
        names: Vec<String>,
    },
    Opened {
        id: u64,
        outcome: Result<Vec<ReleasedFile>, String>,
    },
    Planned {
        id: u64,
        outcome: Result<DeployPreview, String>,
    },
    /// The last lines that the deploy has printed.
    Progress {
        id: u64,
        lines: Vec<String>,
    },
    Ended {
        id: u64,
        outcome: Result<DeployReceipt, String>,
    },
}

#[derive(Debug, Clone)]
pub struct DeployPreview {
    pub plan: PlanPreview,
    pub project: Option<GroupName>,
    /// The folder in which a pasted file was translated.
    pub folder: Option<String>,
    pub changes: Vec<String>,
    /// Says which changes of others the deploy would overwrite.
    pub conflicts: Vec<String>,
    pub notes: Vec<String>,
}

#[derive(Debug, Clone)]
pub struct DeployReceipt {
    pub output: String,
    /// The project of which a release has begun.
    pub release: Option<GroupName>,
    /// True if the output asks something of the operator.
    pub must_be_read: bool,
}
