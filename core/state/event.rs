//! Events describe what happened, for operators and to wake up reconciliation. Only `apply` emits events. State, not
//! events, drives decisions, so a lost or repeated event does no harm.

use quorate_formats::events::{
    describe_alarm, describe_placement, read_copied, read_event_kind, read_subject,
};
use quorate_formats::rewording::{reword_event, reword_note};
use quorate_model::access::{SecretPhase, TokenPurpose};
use quorate_model::event_kinds::{DeployCause, EventKind, EventSubject};
use quorate_model::evidence::Evidence;
use quorate_model::ids::{
    Epoch, NodeId, OperationId, Revision, ServiceName, SlotId, Token, TokenName, Version,
};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::RunEnd;
use quorate_model::units::WallMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::plan_report::format_bytes;

/// How bad it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// As it should be.
    Ok,
    /// Worth knowing.
    Notice,
    /// Something waits or is less safe than it should be.
    Warning,
    /// Something that should run does not, or no decision is possible.
    Critical,
}

/// An event with its place in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRecord {
    /// The revision that made it.
    pub revision: Revision,
    /// The proposer's wall clock, for people.
    pub at: WallMs,
    /// The operator who asked for it, if one did.
    pub by: Option<String>,
    pub event: Event,
}

/// Everything that can happen to State. Key-value changes are not kept here: they have their own watch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    Bootstrapped,
    /// The cluster continued from incomplete data, in a higher epoch.
    Recovered {
        what: String,
        epoch: Epoch,
        /// The last revision that is certainly preserved.
        last: Revision,
        reason: String,
    },
    /// A node reported tokens from a lost part of the log, so the epoch was raised above them.
    EpochRaised {
        node: NodeId,
        epoch: Epoch,
    },
    /// A node's claims were rebuilt after a recovery.
    InventoryTaken {
        node: NodeId,
        /// Instances that keep running under a claim.
        adopted: u32,
        /// Claims that were told to stop or ended, because nothing is to run under them.
        dropped: u32,
    },
    /// Every node was heard since a recovery, or proven to run nothing.
    RecoveryOver,
    /// After a recovery two nodes ran an instance of the same exclusive slot.
    RanTwice {
        slot: SlotId,
        /// The node with the newest grant, whose instance keeps running.
        keeps: (NodeId, Token),
        /// The other nodes, whose instances are ordered to stop.
        stops: Vec<(NodeId, Token)>,
    },
    /// Settings changed; `name = value` each.
    SettingsChanged(Vec<String>),
    NodeAdmitted(NodeId),
    /// A known name came with a new disk: the old voter is removed.
    NodeReplaced(NodeId),
    /// A node changed what it reports about itself.
    NodeUpdated(NodeId),
    NodeLost {
        node: NodeId,
        because: Vec<String>,
    },
    NodeRejoined {
        node: NodeId,
        /// The instances that it still had. The end of its lease may already be stopping some of them.
        adopted: u32,
    },
    NodeCordoned {
        node: NodeId,
        on: bool,
    },
    NodeAttested {
        node: NodeId,
        /// Why the operator is sure.
        reason: String,
    },
    NodeLeaving(NodeId),
    NodeRemoved(NodeId),
    /// A service was deployed or changed.
    ServiceDeployed {
        service: ServiceName,
        version: Version,
        #[serde(with = "quorate_formats::stored")]
        cause: DeployCause,
    },
    ServiceStopped(ServiceName),
    ServiceDeleting(ServiceName),
    ServiceDeleted(ServiceName),
    Granted {
        slot: SlotId,
        node: NodeId,
        token: Token,
        /// Why this node was chosen.
        because: String,
    },
    StopOrdered {
        slot: SlotId,
        node: NodeId,
        because: String,
    },
    ClaimEnded {
        slot: SlotId,
        node: NodeId,
        token: Token,
        evidence: Evidence,
    },
    OperationBegan {
        operation: OperationId,
        /// What it does, as a sentence.
        what: String,
    },
    OperationAdvanced {
        operation: OperationId,
        /// What it does, as a sentence.
        what: String,
    },
    OperationEnded {
        operation: OperationId,
        /// What it does, as a sentence.
        what: String,
        /// True if the operation succeeded.
        well: bool,
    },
    /// An invariant of State was violated.
    Alarm(String),
    /// The cluster began to use the features of a later release.
    LevelRaised(FeatureLevel),
    /// A run ended by itself, or could not start.
    RunEnded {
        slot: SlotId,
        node: NodeId,
        end: RunEnd,
        /// Runs that ended like this one, this one included; most of them have no event of their own.
        times: u32,
        /// When the first of them ended.
        since: WallMs,
    },
    /// The data of a deleted service were ordered erased before their retention time expired.
    DataPurged(ServiceName),
    TokenCreated {
        name: TokenName,
        purpose: TokenPurpose,
    },
    TokenRevoked(TokenName),
    /// The cluster's secret is being changed, and this phase began.
    SecretChanges(SecretPhase),
    /// The previous secret is no longer accepted.
    OldSecretEnded,
    /// A silence began or was ended.
    Silenced {
        key: String,
        /// The duration; 0 if the silence was ended.
        span: quorate_model::units::Millis,
    },
    /// Something happened to a job, an election, a configuration or an artifact. Known since level 7.
    Noted {
        /// Such as `job backup`.
        subject: String,
        level: Severity,
        text: String,
    },
}

/// Who reads the sentence of an event. Logs keep some older phrases, because people's filters may match them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventAudience {
    Log,
    View,
}

impl EventRecord {
    pub fn kind(&self) -> EventKind {
        self.classify().0
    }

    pub fn severity(&self) -> Severity {
        self.classify().1
    }

    pub fn subject(&self) -> EventSubject {
        self.classify().2
    }

    fn classify(&self) -> (EventKind, Severity, EventSubject) {
        use EventKind as Kind;
        use EventSubject::{Cluster, Node, Operation, Service, Slot};
        use Severity::{Critical, Notice, Warning};
        match &self.event {
            Event::Bootstrapped => (Kind::Bootstrapped, Notice, Cluster),
            Event::Recovered { .. } => (Kind::Recovered, Critical, Cluster),
            Event::EpochRaised { node, .. } => (Kind::EpochRaised, Warning, Node(node.clone())),
            Event::InventoryTaken { node, .. } => (Kind::InventoryTaken, Notice, Node(node.clone())),
            Event::RecoveryOver => (Kind::RecoveryOver, Notice, Cluster),
            Event::RanTwice { slot, .. } => (Kind::RanTwice, Critical, Slot(slot.clone())),
            Event::SettingsChanged(_) => (Kind::SettingsChanged, Notice, Cluster),
            Event::NodeAdmitted(node) => (Kind::NodeAdmitted, Notice, Node(node.clone())),
            Event::NodeReplaced(node) => (Kind::NodeReplaced, Warning, Node(node.clone())),
            Event::NodeUpdated(node) => (Kind::NodeUpdated, Severity::Ok, Node(node.clone())),
            Event::NodeLost { node, .. } => (Kind::NodeLost, Critical, Node(node.clone())),
            Event::NodeRejoined { node, .. } => (Kind::NodeRejoined, Notice, Node(node.clone())),
            Event::NodeCordoned { node, .. } => (Kind::NodeCordoned, Notice, Node(node.clone())),
            Event::NodeAttested { node, .. } => (Kind::NodeAttested, Warning, Node(node.clone())),
            Event::NodeLeaving(node) => (Kind::NodeLeaving, Notice, Node(node.clone())),
            Event::NodeRemoved(node) => (Kind::NodeRemoved, Notice, Node(node.clone())),
            Event::ServiceDeployed { service, .. } => {
                (Kind::ServiceDeployed, Severity::Ok, Service(service.clone()))
            }
            Event::ServiceStopped(service) => (Kind::ServiceStopped, Notice, Service(service.clone())),
            Event::ServiceDeleting(service) => (Kind::ServiceDeleting, Notice, Service(service.clone())),
            Event::ServiceDeleted(service) => (Kind::ServiceDeleted, Notice, Service(service.clone())),
            Event::Granted { slot, .. } => (Kind::Granted, Severity::Ok, Slot(slot.clone())),
            Event::StopOrdered { slot, .. } => (Kind::StopOrdered, Severity::Ok, Slot(slot.clone())),
            Event::ClaimEnded { slot, evidence, .. } => {
                let level = match evidence {
                    Evidence::StopAcknowledged { .. } => Severity::Ok,
                    Evidence::Rebooted { .. } => Notice,
                    Evidence::Fenced { .. } | Evidence::Silence { .. } | Evidence::Attested { .. } => Warning,
                };
                (Kind::ClaimEnded, level, Slot(slot.clone()))
            }
            Event::OperationBegan { operation, .. } => (Kind::OperationBegan, Notice, Operation(*operation)),
            Event::OperationAdvanced { operation, .. } => {
                (Kind::OperationAdvanced, Severity::Ok, Operation(*operation))
            }
            Event::OperationEnded { operation, well, .. } => {
                let level = if *well { Severity::Ok } else { Warning };
                (Kind::OperationEnded, level, Operation(*operation))
            }
            Event::Alarm(_) => (Kind::Alarm, Critical, Cluster),
            Event::LevelRaised(_) => (Kind::LevelRaised, Notice, Cluster),
            Event::RunEnded { slot, end, .. } => {
                let level = if end.is_success() { Notice } else { Warning };
                (Kind::RunEnded, level, Slot(slot.clone()))
            }
            Event::DataPurged(service) => (Kind::DataPurged, Notice, Service(service.clone())),
            Event::TokenCreated { .. } => (Kind::TokenCreated, Notice, Cluster),
            Event::TokenRevoked(_) => (Kind::TokenRevoked, Notice, Cluster),
            Event::SecretChanges(_) => (Kind::SecretChanges, Notice, Cluster),
            Event::OldSecretEnded => (Kind::OldSecretEnded, Notice, Cluster),
            Event::Silenced { .. } => (Kind::Silenced, Notice, Cluster),
            Event::Noted { subject, level, text } => {
                (read_event_kind(text).unwrap_or(Kind::Noted), *level, read_subject(subject))
            }
        }
    }

    /// What happened, in a sentence without its subject's kind. Every event gets its words here, and no program reads them.
    pub fn describe(&self, audience: EventAudience) -> String {
        let is_logged = audience == EventAudience::Log;
        let either = |logged: &'static str, shown: &'static str| if is_logged { logged } else { shown };
        // Not for the words of an operator or a program, which must be quoted as they are.
        let reword = |stored: &str| if is_logged { stored.to_owned() } else { reword_event(stored) };
        let why = |text: String, because: &str| {
            if because.is_empty() { text } else { format!("{text}: {because}") }
        };
        match &self.event {
            Event::Bootstrapped => "a new cluster was created, in an empty data folder".to_owned(),
            Event::Recovered { what, epoch, last, reason } => why(
                format!(
                    "the cluster was {what} and goes on in epoch {epoch}: acknowledged writes after revision \
                     {last} may be gone"
                ),
                reason,
            ),
            Event::EpochRaised { node, epoch } => {
                let news = either(
                    "knows tokens of a history that is gone here: it goes on",
                    "has fencing tokens from the lost log, so the cluster continues",
                );
                format!("{node} {news} in epoch {epoch}")
            }
            Event::InventoryTaken { node, adopted, dropped } => {
                format!("{node} reported what it runs: {adopted} adopted, {dropped} dropped")
            }
            Event::RecoveryOver => {
                "it is known what runs on every node: exclusive services can start again".to_owned()
            }
            Event::RanTwice { slot, keeps: (node, token), stops } => {
                let others: Vec<String> =
                    stops.iter().map(|(node, token)| format!("{token} on {node}")).collect();
                format!(
                    "{slot} RAN TWICE: {token} on {node} and {}; {token} is the newest {}",
                    others.join(", "),
                    either(
                        "grant and runs on, the rest is told to stop",
                        "and keeps running, and every other copy was asked to stop"
                    )
                )
            }
            Event::Silenced { key, span } if span.0 == 0 => format!("the silence of {key} was ended"),
            Event::Silenced { key, span } => format!("{key} is silenced for {span}"),
            Event::SettingsChanged(changes) => format!("settings changed: {}", changes.join(", ")),
            Event::NodeAdmitted(node) => format!("{node} was admitted"),
            // After a restore or a rejoin, only the log is new, and not the disk that holds it.
            Event::NodeReplaced(node) if !is_logged => {
                format!("{node} joined anew with a new log, which replaces its earlier membership")
            }
            Event::NodeReplaced(node) => {
                format!("{node} came with a new disk: it joins as a new voter, the old one is removed")
            }
            Event::NodeUpdated(node) => format!("{node} updated its details"),
            Event::NodeLost { node, because } => why(format!("{node} is lost"), &reword(&because.join("; "))),
            Event::NodeRejoined { node, adopted: 0 } => format!("{node} is back"),
            Event::NodeRejoined { node, adopted: 1 } => {
                format!("{node} is back; 1 instance is still assigned to it")
            }
            Event::NodeRejoined { node, adopted } => {
                format!("{node} is back; {adopted} instances are still assigned to it")
            }
            Event::NodeCordoned { node, on: true } => {
                format!("{node} was cordoned: nothing new is placed there")
            }
            Event::NodeCordoned { node, on: false } => format!("{node} was uncordoned"),
            Event::NodeAttested { node, reason } => format!("{node} was attested dead: {reason}"),
            Event::NodeLeaving(node) => format!("{node} is leaving for good"),
            Event::NodeRemoved(node) => format!("{node} was removed"),
            Event::ServiceDeployed { service, version, cause } => match cause {
                DeployCause::Scale => format!("{service} was scaled"),
                DeployCause::Rollback if !is_logged => {
                    format!("{service} was rolled back, as version {version}")
                }
                DeployCause::Restart => format!("{service} is restarted as version {version}"),
                _ => format!("{service} was deployed, version {version}"),
            },
            Event::ServiceStopped(service) => format!("{service} was stopped by an operator"),
            Event::ServiceDeleting(service) => format!("{service} is being deleted"),
            Event::ServiceDeleted(service) => format!("{service} is gone"),
            Event::Granted { slot, node, token, because } => why(
                format!("{slot} goes to {node} with token {token}"),
                &reword(&describe_placement(because)),
            ),
            Event::StopOrdered { slot, node, because } => {
                why(format!("{slot} on {node} {} to stop", either("is told", "was asked")), &reword(because))
            }
            Event::ClaimEnded { slot, node, evidence, .. } => {
                format!("{slot} does not run on {node} any more: {}", reword(&evidence.describe()))
            }
            Event::OperationBegan { what, .. } => format!("{what} begins"),
            Event::OperationAdvanced { what, .. } if !is_logged => reword_step(what),
            Event::OperationAdvanced { what, .. } | Event::OperationEnded { what, .. } => what.clone(),
            Event::Noted { text, .. } if !is_logged => reword_note(text),
            Event::Noted { text, .. } => text.clone(),
            Event::Alarm(text) => describe_alarm(&reword(text)),
            Event::RunEnded { slot, node, end: RunEnd::StartFailed(why), times, since } => {
                format!("{slot} could not start on {node}{}: {why}", describe_times(*times, *since))
            }
            Event::RunEnded { slot, node, end, times, since } => {
                format!("{slot} {end} on {node}{}", describe_times(*times, *since))
            }
            Event::LevelRaised(level) => {
                format!(
                    "the cluster uses release {} now; no older one can join or come back",
                    level.first_release()
                )
            }
            Event::DataPurged(service) => format!("the data of {service} are erased on every node"),
            Event::TokenCreated { name, purpose: TokenPurpose::Calls(role) } => {
                format!("token {name} was {} for the role {role}", either("given out,", "created"))
            }
            Event::TokenCreated { name, purpose: TokenPurpose::Joining(_) } => {
                format!("token {name} was {} for nodes that join", either("given out,", "created"))
            }
            Event::TokenRevoked(name) => format!("token {name} was revoked"),
            Event::SecretChanges(SecretPhase::Accepting) => {
                "the cluster's secret is being changed".to_owned()
            }
            Event::SecretChanges(SecretPhase::Switching) => either(
                "every node takes the new secret: they begin to use it",
                "every node accepts the new secret and is switching to it",
            )
            .to_owned(),
            Event::SecretChanges(SecretPhase::Switched) => {
                let fate = either("taken until it is ended", "accepted until `quorate secret end-old`");
                format!("every node uses the new secret; the old one is {fate}")
            }
            Event::OldSecretEnded => {
                format!("the old secret is {}", either("not taken any more", "no longer accepted"))
            }
        }
    }
}

/// Formats a repeat count, such as `, 12 times since 04:10Z`. Empty for the first occurrence.
fn describe_times(times: u32, since: WallMs) -> String {
    let minutes = since.0 / 60_000 % (24 * 60);
    match times {
        0 | 1 => String::new(),
        _ => format!(", {times} times since {:02}:{:02}Z", minutes / 60, minutes % 60),
    }
}

/// Rewords the stored step of an operation, with its bytes in a readable unit.
pub fn reword_step(stored: &str) -> String {
    match read_copied(stored) {
        Some((start, bytes, pass)) => format!("{start}copied {} in pass {pass}", format_bytes(bytes)),
        None => reword_event(stored),
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::units::Millis;

    use super::*;

    fn record(event: Event) -> EventRecord {
        EventRecord { revision: Revision(7), at: WallMs(0), by: None, event }
    }

    #[test]
    fn the_wording_of_events_names_their_evidence() {
        let node: NodeId = "n2".parse().unwrap();
        let slot: SlotId = "db/0".parse().unwrap();
        let evidence =
            Evidence::Silence { lease_epoch: quorate_model::ids::LeaseEpoch(3), waited: Millis(15_600) };
        let token = "1.6".parse().unwrap();
        let ended = record(Event::ClaimEnded { slot: slot.clone(), node: node.clone(), token, evidence });
        assert_eq!(
            ended.describe(EventAudience::Log),
            "db/0 does not run on n2 any more: silent for 15.6 s, past its guarded deadline"
        );
        assert_eq!(
            (ended.subject(), ended.severity()),
            (EventSubject::Slot(slot.clone()), Severity::Warning)
        );
        let because = vec!["no heartbeat for 5s".to_owned(), "3 of 3 lost it".to_owned()];
        let lost = record(Event::NodeLost { node: node.clone(), because });
        assert_eq!(lost.describe(EventAudience::Log), "n2 is lost: no heartbeat for 5s; 3 of 3 lost it");
        assert_eq!(lost.subject(), EventSubject::Node(node.clone()));
        let token = "1.7".parse().unwrap();
        let granted = record(Event::Granted { slot, node, token, because: String::new() });
        assert_eq!(granted.describe(EventAudience::Log), "db/0 goes to n2 with token 1.7");
    }

    #[test]
    fn the_wording_for_views_replaces_stored_phrases_but_not_an_operators_words() {
        let shown = |event| record(event).describe(EventAudience::View);
        let node: NodeId = "n1".parse().unwrap();
        let words = "n2 does not reach it".to_owned();
        let lost = Event::NodeLost { node: node.clone(), because: vec![words.clone()] };
        assert_eq!(shown(lost), "n1 is lost: n2 cannot reach it");
        assert!(shown(Event::NodeAttested { node, reason: words.clone() }).ends_with(&words));
        assert_eq!(shown(Event::OldSecretEnded), "the old secret is no longer accepted");
    }
}
