//! Advice as a value. A sentence that advises a change gets its command from an [`Act`], and keeps that act, so the
//! simulator does exactly what an operator reads. Commands that only read, and edits of a file, are no acts.
//!
//! Only the sentence is stored or sent. The acts are known in the process that has worded it.

use std::fmt;
use std::ops::Deref;

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{GroupName, NodeId, OperationId, ServiceName, SlotId, Token, Version};
use quorate_model::project_database::DatabaseVersion;
use quorate_model::spec::RefusedKey;
use serde::{Deserialize, Serialize};

use crate::command::{DatabaseAction, JobAction, RolloutAction};

/// Something that an operator does to change the cluster. It is displayed as its command line, if it has one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Act {
    /// Powers a host on, or starts or reconnects its node. Never for a node that a recovery has left behind.
    BringBack(NodeId),
    RepairNetwork,
    /// Boots one host that can reach the cluster, and has its node give up its log and join again.
    Rejoin(NodeId),
    /// Switches all other hosts off, and forces a quorum of these nodes.
    Recover(Vec<NodeId>),
    /// Makes sure that the host is off, and says so.
    Attest(NodeId),
    Fence(NodeId),
    Drain(NodeId),
    Uncordon(NodeId),
    Leave(NodeId),

    Start(ServiceName),
    Stop(ServiceName),
    Restart(ServiceName),
    Scale(ServiceName, u32),
    Delete(ServiceName),
    Purge(ServiceName),
    Unhold(ServiceName),
    RollBack(ServiceName, Option<Version>),
    SteerRollout(ServiceName, RolloutAction),
    SteerJob(ServiceName, JobAction),
    /// Ends an election, although acknowledged writes may be lost.
    ForcePrimary(ServiceName),
    /// The same for the member on this node, which has no data.
    PromoteEmpty(ServiceName, NodeId),
    Migrate(SlotId, Option<NodeId>),
    /// Moves the only instance of a service.
    MigrateService(ServiceName),
    Cancel(OperationId),

    /// Without a generation, this means the copy that `quorate state` lists first for the node.
    UseCopy(SlotId, NodeId, Option<Token>),
    Restore(SlotId, WantedBackup),
    StartEmpty(SlotId),
    KeepData(SlotId),
    /// Starts a stack on a replaced version of its database, with its present files.
    UseDatabase(SlotId, DatabaseVersion),
    /// Lets a release keep running on data that do not have its steps.
    AcceptSteps(SlotId),
    SteerDatabase(GroupName, DatabaseAction),
}

/// Refusals are stored with these words, so a change to them needs a feature level.
impl fmt::Display for Act {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arguments = match self {
            Self::BringBack(node) => return write!(f, "bring {node} back"),
            Self::RepairNetwork => return f.write_str("repair the network"),
            Self::Rejoin(_) => return f.write_str("sudo quorate join --rejoin"),
            Self::Recover(survivors) => {
                let names: Vec<&str> = survivors.iter().map(NodeId::as_str).collect();
                format!("raft recover --survivors {}", names.join(","))
            }
            Self::Attest(node) => format!("attest {node} --dead --reason WHY"),
            Self::Fence(node) => format!("fence {node} --reason WHY"),
            Self::Drain(node) => format!("drain {node}"),
            Self::Uncordon(node) => format!("uncordon {node}"),
            Self::Leave(node) => format!("leave {node}"),
            Self::Start(service) => format!("start {service}"),
            Self::Stop(service) => format!("stop {service}"),
            Self::Restart(service) => format!("restart {service}"),
            Self::Scale(service, replicas) => format!("scale {service} {replicas}"),
            Self::Delete(service) => format!("delete {service}"),
            Self::Purge(service) => format!("delete {service} --purge"),
            Self::Unhold(service) => format!("unhold {service}"),
            Self::RollBack(service, None) => format!("rollback {service}"),
            Self::RollBack(service, Some(version)) => format!("rollback {service} --to {version}"),
            Self::SteerRollout(service, action) => format!("rollout {} {service}", action.name()),
            Self::SteerJob(job, action) => action.to_command_line(job),
            Self::SteerDatabase(project, action) => action.to_command_line(project),
            Self::ForcePrimary(service) => format!("switchover {service} --accept-loss"),
            Self::PromoteEmpty(service, node) => format!("switchover {service} --to {node} --accept-loss"),
            Self::Migrate(slot, None) => format!("migrate {slot}"),
            Self::Migrate(slot, Some(node)) => format!("migrate {slot} --to {node}"),
            Self::MigrateService(service) => format!("migrate {service}"),
            Self::Cancel(operation) => format!("cancel {operation}"),
            Self::UseCopy(slot, node, None) => format!("state {slot} --use-copy {node}"),
            Self::UseCopy(slot, node, Some(generation)) => {
                format!("state {slot} --use-copy {node}@{generation}")
            }
            Self::Restore(slot, wanted) => format!("state {slot} --restore {wanted}"),
            Self::StartEmpty(slot) => format!("state {slot} --empty"),
            Self::KeepData(slot) => format!("state {slot} --keep"),
            Self::UseDatabase(slot, version) => format!("state {slot} --use-database {version}"),
            Self::AcceptSteps(slot) => format!("state {slot} --accept-steps"),
        };
        write!(f, "quorate {arguments}")
    }
}

/// Something whose words may advise acts.
pub trait Advises {
    /// The acts are alternatives, in the order in which the words name them.
    fn list_acts(&self) -> Vec<Act>;
}

impl Advises for Act {
    fn list_acts(&self) -> Vec<Act> {
        vec![self.clone()]
    }
}

/// Words an [`Advice`]: `advise!("end the hold first: {unhold}", unhold = Act::Unhold(name))`. A sentence may also name
/// an act in words of its own.
#[macro_export]
macro_rules! advise {
    ($sentence:literal, $($name:ident = $act:expr),+ $(,)?) => {{
        $(let $name = $act;)+
        let acts = [$($crate::Advises::list_acts(&$name)),+].concat();
        $crate::Advice::new(format_args!($sentence), acts)
    }};
}

/// A sentence, with the acts that it advises.
#[derive(Clone, Default, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Advice {
    sentence: String,
    #[serde(skip)]
    acts: Vec<Act>,
    /// For the remedy of a refusal: the key that has to change. See [`crate::Rejection::about`].
    #[serde(skip)]
    pub(crate) key: Option<Box<RefusedKey>>,
}

impl Advice {
    pub fn new(sentence: impl fmt::Display, acts: Vec<Act>) -> Self {
        Self { sentence: sentence.to_string(), acts, key: None }
    }

    /// What to do about a node that a recovery has left behind. Old voters that hear only one another form a second
    /// cluster, so each has to be rid of its log before the next one boots.
    pub fn for_left_behind(node: &NodeId) -> Self {
        advise!(
            "keep {node} off until it can reach this cluster, or services could run twice; then run `{rejoin}` on it, \
             before any other such host boots",
            rejoin = Act::Rejoin(node.clone())
        )
    }

    /// The same for a node whose clone was heard. The cluster refuses its rejoin, and only an attestation ends that doubt,
    /// because the leader never hears such a node again.
    pub fn for_cloned_left_behind(node: &NodeId) -> Self {
        advise!(
            "make sure that {node} and its clone are off, run `{attest}`, and only then rejoin {node}",
            attest = Act::Attest(node.clone())
        )
    }
}

impl Advises for Advice {
    fn list_acts(&self) -> Vec<Act> {
        self.acts.clone()
    }
}

/// A State that was read from a snapshot has lost the acts, and is still the same State.
impl PartialEq for Advice {
    fn eq(&self, other: &Self) -> bool {
        self.sentence == other.sentence
    }
}

impl From<String> for Advice {
    fn from(sentence: String) -> Self {
        Self { sentence, acts: Vec::new(), key: None }
    }
}

impl From<&str> for Advice {
    fn from(sentence: &str) -> Self {
        sentence.to_owned().into()
    }
}

impl Deref for Advice {
    type Target = str;

    fn deref(&self) -> &str {
        &self.sentence
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.sentence)
    }
}

impl fmt::Debug for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.sentence, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_keeps_its_act_and_is_stored_as_its_sentence() {
        let act = Act::Unhold("db".parse().unwrap());
        let advice = advise!("first: {unhold}", unhold = act.clone());
        assert_eq!(advice.list_acts(), [act]);
        let bytes = postcard::to_vec(&advice).unwrap();
        assert_eq!(bytes, postcard::to_vec("first: quorate unhold db").unwrap());
        assert_eq!(postcard::from_bytes::<Advice>(&bytes).unwrap(), advice);
    }
}
