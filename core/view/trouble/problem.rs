//! Something that is wrong, as plain data. Scripts rely on the field names, and on the words of the kinds.

use quorate_model::ids::{NodeId, OperationId, ServiceName};
use quorate_model::units::WallMs;
use quorate_state::event::Severity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::wording::words::words;

/// Something that is wrong now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// The key of its alert, such as `service/web`. Problems with the same key make one alert.
    pub key: String,
    pub subject: ProblemSubject,
    /// Such as `node_lost`, `disk` or `repeated_exits`. Later releases add kinds.
    #[schemars(with = "String")]
    pub kind: ProblemKind,
    /// Which of the subject's names, disks or receivers has the problem. Each is announced and resolved by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item: Option<String>,
    /// Warning or critical.
    pub level: Severity,
    /// When it began, or when the viewing node first saw it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<WallMs>,
    /// What is wrong, and why.
    pub cause: String,
    /// What to do, unless that is a choice, which `why` explains.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// For trouble that repeats: how often it has happened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
    /// True if nobody is notified, usually because it follows from what an operator has asked for.
    #[serde(default)]
    pub quiet: bool,
}

/// What has a problem.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProblemSubject {
    Cluster,
    Links,
    Node(NodeId),
    Service(ServiceName),
    Job(ServiceName),
    /// `SERVICE/ORDINAL`.
    Instance(String),
    Operation(OperationId),
}

words! {
    ProblemKind {
        // Of the cluster, as the viewing node sees it.
        NotAMember = "not_a_member", NoQuorum = "no_quorum", NoSpareVoter = "no_spare_voter", Recovery = "recovery",
        Alarm = "alarm", Parent = "parent", StuckOperation = "stuck_operation", ExpiringToken = "expiring_token",
        // A rebuilt cluster starts nothing until it has as many hosts as it lost.
        AwaitedHosts = "awaited_hosts",
        // A node of another release has a verdict that none of its rows explains.
        Unspecified = "unspecified",
        // Of links.
        Split = "split", BadLink = "bad_link", FlappingLink = "flapping_link", PacketLoss = "packet_loss", Mtu = "mtu",
        // Of a node.
        NodeUnheard = "node_unheard", NodeSuspect = "node_suspect", NodeLost = "node_lost", Diverged = "diverged",
        Plugin = "plugin", Backup = "backup", Notify = "notify",
        // Of a node's host. The word ends the key of the alert, except that an engine has its name there.
        Disk = "disk", Engine = "engine", ClonedHost = "clone", RevertedLog = "log", WrongClock = "clock",
        Stranger = "address", Distance = "distance", SlowDisk = "slow_disk", Overload = "overload",
        MissingImage = "missing_image", LowDisk = "low_disk", LowMemory = "low_memory",
        MissedWrite = "missed_write", BrokenNames = "names", BrokenEgress = "egress",
        // Of a service or a job, by the state of its instances and data.
        Down = "down", Degraded = "degraded", Stuck = "stuck", Failed = "failed", NoWrites = "no_writes",
        Displaced = "displaced", Exposed = "exposed", Withdrawn = "withdrawn",
        // Of a service whose instances may all be healthy.
        FailedDeploy = "failed_deploy", RepeatedExits = "repeated_exits", SuspectChange = "suspect_change",
        // Of the service whose failure holds the release of its project.
        HeldRelease = "held_release",
        // Of an exclusive service whose unit a host runs, or could run, without Quorate.
        StrayUnit = "stray_unit", UnsafeUnit = "unsafe_unit",
        // Of an exclusive service whose replaced instance may still run on a lost node.
        SecondCopy = "second_copy",
        // Of a service or a stack whose backups or standby copies leave some of its data out.
        UnprotectedData = "unprotected_data",
        // Of data that do not have the steps of the release that runs on them.
        StepMismatch = "step_mismatch",
        // Of a project whose database is missing, cannot be provided, is not backed up or keeps an old password.
        ProjectDatabase = "project_database",
        // Of a project that has not come up from its backup.
        FailedProof = "failed_proof",
        // Of an HTTPS front, and of a service whose section `route` a front does not carry out.
        Front = "front", Route = "route",
        // A problem of another kind has come and gone several times.
        Recurring = "recurring",
        // Of a service, as the probes of other nodes find it.
        NoAnswer = "no_answer", UnfitStandby = "unfit_standby",
        // Of a service with healthy instances, as the fronts find it.
        FailedRequests = "failed_requests",
        // Of one host name, at a front and at the service whose visitors it turns away.
        Certificate = "certificate",
        // A receiver does not get the messages that the others get.
        Receiver = "receiver",
    }
}

impl ProblemKind {
    /// True if the service may run twice. That is critical, although the service is not down.
    pub fn is_double_run(&self) -> bool {
        matches!(self, Self::StrayUnit | Self::SecondCopy)
    }

    /// True if it concerns one host name, so that it may be critical while the service serves others.
    pub fn is_of_site(&self) -> bool {
        matches!(self, Self::FailedRequests | Self::Certificate)
    }

    pub(crate) fn is_absence(&self) -> bool {
        matches!(self, Self::NodeUnheard | Self::NodeSuspect | Self::NodeLost)
    }
}

impl Problem {
    /// Returns a warning.
    pub fn new(key: impl Into<String>, subject: ProblemSubject, kind: ProblemKind, cause: String) -> Self {
        Self {
            key: key.into(),
            subject,
            kind,
            item: None,
            level: Severity::Warning,
            since: None,
            cause,
            remedy: None,
            count: None,
            quiet: false,
        }
    }

    /// Returns a warning with the key `node/NODE/KIND`.
    pub fn of_node(node: &NodeId, kind: ProblemKind, cause: String) -> Self {
        Self::new(format!("node/{node}/{kind}"), ProblemSubject::Node(node.clone()), kind, cause)
    }

    /// Returns a warning with the key `service/SERVICE`, so that a service notifies once however its trouble changes.
    pub fn of_service(name: &ServiceName, kind: ProblemKind, cause: String) -> Self {
        Self::new(format!("service/{name}"), ProblemSubject::Service(name.clone()), kind, cause)
    }

    #[must_use]
    pub fn with_key(self, key: String) -> Self {
        Self { key, ..self }
    }

    #[must_use]
    pub fn with_item(self, item: &str) -> Self {
        Self { item: Some(item.to_owned()), ..self }
    }

    #[must_use]
    pub fn with_level(self, level: Severity) -> Self {
        Self { level, ..self }
    }

    #[must_use]
    pub fn with_remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: Some(remedy.into()), ..self }
    }

    #[must_use]
    pub fn with_start(self, since: WallMs) -> Self {
        Self { since: Some(since), ..self }
    }

    #[must_use]
    pub fn with_count(self, count: u32) -> Self {
        Self { count: Some(count), ..self }
    }

    #[must_use]
    pub fn quiet_if(self, quiet: bool) -> Self {
        Self { quiet, ..self }
    }

    /// The cause, followed by the remedy as a sentence or as a clause, whichever it is.
    pub fn describe(&self) -> String {
        match &self.remedy {
            Some(remedy) if remedy.starts_with(char::is_uppercase) => format!("{}. {remedy}", self.cause),
            Some(remedy) => format!("{}; {remedy}", self.cause),
            None => self.cause.clone(),
        }
    }
}
