//! The status lines of problems with hosts, disks, engines and links, and of the rare alarms of the cluster itself.

use quorate_formats::sentences::read_divergence;
use quorate_model::event_kinds::EventKind;
use quorate_model::ids::NodeId;
use quorate_model::observation::StrainCause;
use quorate_model::spec::ExecutorKind;
use quorate_view::{
    ClusterView, DiskCondition, DiskTrouble, HostAlert, LinkVerdictKind, LinkVerdictView, NodeState,
    NodeView, Severity, VerdictWord, disk_severity,
};

use crate::damage::Damage;
use crate::fitted_text::{FittedText, forms};
use crate::narrator::{Narrator, StatusLines};
use crate::phrases::{capitalize, count_noun, name_engine, name_some, quote_text};
use crate::remedy::{Remedy, RemedySubject};
use crate::trouble::{Trouble, TroubleCause};

#[derive(Debug, Clone)]
pub(crate) enum HostTopic {
    /// A recovery has not heard from every node yet.
    Recovery,
    Disk(NodeId, DiskTrouble),
    Engine(NodeId, ExecutorKind, Damage),
    Alert(NodeId, HostAlert),
    Diverged(NodeId),
    /// An impossible state was found. This is the text of its event.
    Alarm(String),
    Link(LinkVerdictView),
    /// What is wrong with the backups that this node makes.
    Backup(NodeId, String),
    /// What is wrong with the backups of this instance's data.
    DataBackup(String, String),
    Plugin(NodeId, String),
    /// Why this cell cannot reach its parent.
    Parent(String),
}

/// Lists the problems of disks. They are known without a quorum too, and may be the reason for its loss.
pub(crate) fn list_disk_topics(nodes: &[&NodeView]) -> impl Iterator<Item = (Severity, HostTopic)> {
    nodes.iter().filter(|node| !node.drained).filter_map(|node| {
        let trouble = node.disk.as_ref()?;
        Some((disk_severity(trouble), HostTopic::Disk(node.name.clone(), trouble.clone())))
    })
}

/// Lists the engines that have stopped, whether or not a service suffers.
pub(crate) fn list_engine_topics(
    view: &ClusterView,
    nodes: &[&NodeView],
    troubles: &[Trouble],
) -> Vec<(Severity, HostTopic)> {
    let mut topics = Vec::new();
    let mut listed = Vec::new();
    for trouble in troubles {
        if let TroubleCause::StoppedEngine(node, engine) = &trouble.cause {
            topics
                .push((trouble.level, HostTopic::Engine(node.clone(), *engine, Damage::of(view, [trouble]))));
            listed.push((node, *engine));
        }
    }
    for node in nodes {
        let engines = node.host_alerts.iter().filter_map(find_engine);
        for engine in engines.filter(|engine| !listed.contains(&(&node.name, *engine))) {
            topics.push((Severity::Warning, HostTopic::Engine(node.name.clone(), engine, Damage::default())));
        }
    }
    topics
}

fn find_engine(alert: &HostAlert) -> Option<ExecutorKind> {
    ExecutorKind::ALL.into_iter().find(|engine| engine.name() == alert.kind)
}

/// Lists the problems that are no cause of a service's trouble.
pub(crate) fn list_other_topics(view: &ClusterView, nodes: &[&NodeView]) -> Vec<(Severity, HostTopic)> {
    let mut topics = Vec::new();
    // An alarm and a divergence both make the verdict critical, so a calm view is not searched for them.
    let is_critical = view.verdict.level == Severity::Critical;
    for node in nodes {
        let name = || node.name.clone();
        let alerts = node.host_alerts.iter().filter(|alert| find_engine(alert).is_none());
        topics.extend(alerts.map(|alert| (alert.level, HostTopic::Alert(name(), alert.clone()))));
        if node.state != NodeState::Alive {
            continue;
        }
        if is_critical && node.why.because.iter().any(|why| read_divergence(why).is_some()) {
            topics.push((Severity::Critical, HostTopic::Diverged(name())));
        }
        let parent = node.parent_trouble.iter().map(|why| HostTopic::Parent(why.clone()));
        let plugins =
            node.plugins.values().filter_map(|it| Some(HostTopic::Plugin(name(), it.trouble.clone()?)));
        let backup = view.cluster.backups.get(&node.name).and_then(|status| status.describe_trouble(view.at));
        let backup = backup.filter(|_| !node.drained).map(|why| HostTopic::Backup(name(), why));
        topics.extend(parent.chain(plugins).chain(backup).map(|topic| (Severity::Warning, topic)));
    }
    for data in view.data.values() {
        let trouble = data.backups.as_ref().and_then(|backups| backups.describe_trouble(view.at));
        topics.extend(
            trouble.map(|why| (Severity::Warning, HostTopic::DataBackup(data.instance.clone(), why))),
        );
    }
    if is_critical
        && let Some(alarm) = view.events.iter().rev().find(|event| event.kind() == EventKind::Alarm)
    {
        topics.push((Severity::Critical, HostTopic::Alarm(alarm.text.clone())));
    }
    let is_about_link = |verdict: &&LinkVerdictView| {
        !verdict.kind.is_about_one_node()
            && !matches!(verdict.kind, LinkVerdictKind::CleanPartition | LinkVerdictKind::SelfIsolated)
    };
    let links = view.links.verdicts.iter().filter(is_about_link);
    topics.extend(links.map(|verdict| (Severity::Warning, HostTopic::Link(verdict.clone()))));
    topics
}

impl HostTopic {
    /// Returns `None` if the view lacks the subject.
    pub fn word(&self, narrator: &Narrator<'_>) -> Option<StatusLines> {
        Some(match self {
            Self::Recovery => word_recovery(narrator)?,
            Self::Disk(node, trouble) => word_disk(narrator, node, trouble),
            Self::Engine(node, engine, damage) => {
                word_engine(narrator, narrator.find_node(node)?, *engine, damage)
            }
            Self::Alert(node, alert) => word_alert(narrator, node, alert),
            Self::Diverged(node) => narrator.lines(
                "DIVERGED",
                forms![
                    "The state of {node} differs from the majority's.",
                    "The state of a node differs from the majority's."
                ],
                forms!["Its services keep running, but it no longer acts as leader."],
                advise_on_node(narrator, node, "see how it can join again"),
            ),
            Self::Alarm(text) => {
                let text = quote_text(text);
                narrator.lines(
                    "ALARM",
                    forms!["{text}.", "The cluster has found a state that should be impossible."],
                    forms!["This is probably a bug. Services keep running."],
                    narrator.advise(
                        &Remedy::ShowEvents,
                        "read the alarm, and please report it",
                        "read the alarm",
                    ),
                )
            }
            Self::Link(verdict) => word_link(narrator, verdict),
            Self::Backup(node, why) => {
                let why = quote_text(why);
                narrator.lines(
                    "DEGRADED",
                    forms![
                        "Backup of {node} {why}.",
                        "The backups of {node} are in trouble.",
                        "Backups are in trouble."
                    ],
                    forms!["Services run, but a restore may lack recent changes."],
                    narrator.advise(&Remedy::ShowAlerts, "read the alert", "read it"),
                )
            }
            Self::DataBackup(instance, why) => {
                let why = quote_text(why);
                narrator.lines(
                    "DEGRADED",
                    forms![
                        "Backup of {instance} {why}.",
                        "The backups of {instance} are in trouble.",
                        "Backups are in trouble."
                    ],
                    forms![
                        "No service is stopped by that, but a restore may lack recent writes.",
                        "A restore may lack recent writes."
                    ],
                    narrator.advise(&Remedy::ShowAlerts, "read the alert", "read it"),
                )
            }
            Self::Plugin(node, why) => {
                let why = quote_text(why);
                narrator.lines(
                    "DEGRADED",
                    forms!["On {node}, {why}.", "A plugin fails on {node}.", "A plugin fails."],
                    forms!["The work of that plugin is not done."],
                    advise_on_node(narrator, node, "see why"),
                )
            }
            Self::Parent(why) => {
                let why = quote_text(why);
                narrator.lines(
                    "DEGRADED",
                    forms!["This cell cannot reach its parent: {why}.", "This cell cannot reach its parent."],
                    forms!["The parent's services here stop, unless they are critical."],
                    forms!["Repair the network to the parent cluster."],
                )
            }
        })
    }
}

fn advise_on_node(narrator: &Narrator<'_>, node: &NodeId, purpose: &str) -> FittedText {
    narrator.advise(&Remedy::Why(RemedySubject::Node(node.clone())), purpose, "see why")
}

fn word_recovery(narrator: &Narrator<'_>) -> Option<StatusLines> {
    let recovery = narrator.view.cluster.recovery.as_ref()?;
    let what = quote_text(&recovery.what);
    let unheard = name_some(&recovery.unheard, "or");
    let counted = count_noun(recovery.unheard.len(), "node");
    let revision = recovery.last_revision;
    let happened = forms![
        "The cluster was {what}, and has not heard from {unheard} since.",
        "The cluster was recovered, and has not heard from {unheard}.",
        "The cluster was recovered, and has not heard from {counted}.",
    ];
    let cost = forms![
        "Nothing exclusive starts until it is known what runs there. Writes after revision {revision} may be lost.",
        "Nothing exclusive starts, and the last writes may be lost.",
    ];
    let advice = match (recovery.left_behind.first(), recovery.unheard.first()) {
        // Starting such a node does not bring it back, because the cluster refuses its old data.
        (Some(node), _) => {
            let hosts = name_some(&recovery.left_behind, "and");
            let attest = narrator.offer(&Remedy::Attest(node.clone()), "attest it");
            forms!["Run `sudo quorate join --rejoin` on {hosts}, with a token from `quorate join-token`."]
                .followed_by(&forms!["If {node} is gone for good, power it off and {attest}."])
                .or(forms![
                    "Run `sudo quorate join --rejoin` on {hosts}.",
                    "Run `sudo quorate join --rejoin` on the other hosts.",
                ])
        }
        (None, Some(node)) => {
            let attest = narrator.offer(&Remedy::Attest(node.clone()), "attest it");
            forms![
                "Bring {node} back, or power it off and {attest}.",
                "Power the node off and {attest}.",
                "Bring the node back, or power it off and attest it.",
            ]
        }
        (None, None) => forms!["Wait: the recovery is about to end."],
    };
    Some(narrator.lines("RECOVERING", happened, cost, advice))
}

fn word_disk(narrator: &Narrator<'_>, node: &NodeId, trouble: &DiskTrouble) -> StatusLines {
    let (word, state, cost) = match trouble.condition {
        DiskCondition::NearlyFull => {
            ("DISK LOW", "is nearly full", "Nothing has stopped yet. A full disk would refuse new data.")
        }
        DiskCondition::Slow => {
            ("DISK SLOW", "is slow", "Changes may be slow, and that node may lose its lease.")
        }
        DiskCondition::Full => {
            ("DISK FULL", "is full", "That node uses its reserve, and cannot store new data.")
        }
        DiskCondition::Unwritable => {
            ("DISK FAILED", "takes no writes", "That node starts nothing, and may lose its lease.")
        }
        DiskCondition::NoStateDisk => {
            ("DISK FAILED", "cannot store state folders", "Instances with a state folder cannot start there.")
        }
    };
    let cost = if narrator.view.verdict.word == VerdictWord::CannotWrite {
        "No changes are accepted, and services stop as their leases end."
    } else {
        cost
    };
    let whole = quote_text(&trouble.describe(node));
    let remedy = capitalize(&quote_text(&trouble.remedy));
    narrator.lines(
        word,
        forms!["{whole}.", "The disk of {node} {state}.", "The disk of a node {state}."],
        forms!["{cost}"],
        forms!["{remedy}."].followed_by(&narrator.ask_about_node(node)).or(advise_on_node(
            narrator,
            node,
            "see what to do",
        )),
    )
}

fn word_engine(
    narrator: &Narrator<'_>,
    node: &NodeView,
    engine: ExecutorKind,
    damage: &Damage,
) -> StatusLines {
    let name = &node.name;
    let fault =
        node.executors.iter().find(|fact| fact.kind == engine).and_then(|fact| fact.unavailable.as_ref());
    let product = name_engine(engine);
    let (stopped, plain, repair) = match engine {
        ExecutorKind::Process => (
            format!("{name} cannot start processes"),
            "A node cannot start processes".to_owned(),
            format!("Check the host of {name}"),
        ),
        _ => (
            format!("{product} has stopped on {name}"),
            format!("{product} has stopped on a node"),
            format!("Start {product} on {name} again"),
        ),
    };
    let explained = FittedText::new(fault.map(|fault| format!("{stopped} ({}).", quote_text(&fault.why))));
    narrator.lines(
        "ENGINE DOWN",
        explained.or(forms!["{stopped}.", "{plain}."]),
        damage.word().followed_by(&forms!["{name} cannot start such instances."]),
        forms!["{repair}.", "Check that host."].followed_by(&narrator.ask_about_node(name)),
    )
}

/// Names the cause of a node's repeated elections or expired leases.
pub(super) fn word_strain(node: &NodeId, cause: StrainCause) -> FittedText {
    let state = match cause {
        StrainCause::Distance => "is too far from the others",
        StrainCause::SlowDisk => "has a slow disk",
        StrainCause::Overload => "is overloaded",
    };
    forms!["{node} {state}.", "A node {state}."]
}

fn word_alert(narrator: &Narrator<'_>, node: &NodeId, alert: &HostAlert) -> StatusLines {
    let text = quote_text(&alert.text);
    let (word, happened, cost, remedy) = match (alert.kind.as_str(), alert.strain_cause()) {
        (_, Some(cause)) => (
            "UNSTABLE",
            word_strain(node, cause),
            "Elections repeat or leases expire, which may stop services.",
            "Remove that cause, or use slower timings.",
        ),
        ("clone", _) => (
            "CLONED HOST",
            forms!["Two hosts speak as {node}.", "Two hosts speak as the same node."],
            "The second host is refused, and may run instances twice.",
            "Switch off the clone.",
        ),
        ("log", _) => (
            "DEGRADED",
            forms!["The disk of {node} was probably reverted.", "The disk of a node was probably reverted."],
            "The data of its services may be as old as its log.",
            "Check those data.",
        ),
        ("clock", _) => (
            "WRONG CLOCK",
            forms!["The clock of {node} is wrong.", "The clock of a node is wrong."],
            "Holds, tokens and jobs still go by the majority's clocks.",
            "Set the clock of that host.",
        ),
        ("address", _) => (
            "DEGRADED",
            forms![
                "A stranger answers at the address of {node}.",
                "A stranger answers at the address of a node."
            ],
            "That node cannot rejoin. Its disk may not be mounted.",
            "Deploy nothing there.",
        ),
        _ => (
            "DEGRADED",
            forms!["{text}.", "The host of {node} has a problem.", "A host has a problem."],
            "Its instances may be affected.",
            "Check that host.",
        ),
    };
    let details = narrator.point_to(&Remedy::Why(RemedySubject::Node(node.clone())), "see the details");
    narrator.lines(word, happened, forms!["{cost}"], forms!["{remedy}"].followed_by(&details))
}

fn word_link(narrator: &Narrator<'_>, verdict: &LinkVerdictView) -> StatusLines {
    let side = |index: usize| verdict.sides.get(index).map(|side| name_some(side, "and")).unwrap_or_default();
    let one = side(0);
    let other = side(1);
    let segment = verdict.segment.as_deref().map(quote_text);
    let network = segment.as_ref().map(|segment| format!(" on network {segment}")).unwrap_or_default();
    let happened = match (verdict.kind, &segment) {
        (LinkVerdictKind::Flapping, _) => {
            forms!["The link between {one} and {other}{network} is flapping.", "A link is flapping."]
        }
        (LinkVerdictKind::OneWayLink, _) => {
            forms![
                "The link between {one} and {other}{network} works one way only.",
                "A link works one way only."
            ]
        }
        (LinkVerdictKind::SegmentDown, Some(segment)) => {
            forms![
                "The network {segment} does not connect all its nodes.",
                "A network does not connect all its nodes."
            ]
        }
        (LinkVerdictKind::LinkDown, _) => {
            forms!["The link between {one} and {other}{network} is down.", "A link is down."]
        }
        _ => forms!["Some nodes reach each other only through other nodes."],
    };
    let links = narrator.point_to(&Remedy::ShowLinks, "see the links");
    narrator.lines(
        "BAD LINK",
        happened,
        forms!["The quorum holds, but one more fault could split the cluster."],
        forms!["Check the network."].followed_by(&links),
    )
}
