//! The status lines of problems with hosts, disks, engines and links, and of the rare alarms of the cluster itself.

use quorate_model::ids::NodeId;
use quorate_model::observation::StrainCause;
use quorate_model::spec::ExecutorKind;
use quorate_state::Act;
use quorate_view::{
    ClusterView, DiskCondition, DiskTrouble, LinkVerdictKind, LinkVerdictView, NodeView, Problem,
    ProblemKind, ProblemSubject, Severity, VerdictWord, find_tightest_disk, list_bad_links, summarize_fill,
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
    Link(LinkVerdictView),
    /// A problem that is worded by itself, without other rows.
    Plain(Box<Problem>),
}

/// Lists the problems of disks. They are known without a quorum too, and may be the reason for its loss.
pub(crate) fn list_disk_topics(
    view: &ClusterView,
    problems: &[Problem],
) -> impl Iterator<Item = (Severity, HostTopic)> {
    problems.iter().filter_map(|problem| match (&problem.kind, &problem.subject) {
        (ProblemKind::Disk, ProblemSubject::Node(node)) => {
            Some((problem.level, HostTopic::Disk(node.clone(), view.nodes.get(node)?.disk.clone()?)))
        }
        _ => None,
    })
}

/// Lists the engines that have stopped, whether or not a service suffers.
pub(crate) fn list_engine_topics(
    view: &ClusterView,
    problems: &[Problem],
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
    for problem in problems {
        if let (ProblemSubject::Node(node), Some(engine)) = (&problem.subject, problem.find_engine())
            && !listed.contains(&(node, engine))
        {
            topics.push((problem.level, HostTopic::Engine(node.clone(), engine, Damage::default())));
        }
    }
    topics
}

/// Lists the problems that no other topic stands for. A bad link comes first, because it may cause the others.
pub(crate) fn list_other_topics(view: &ClusterView, problems: &[Problem]) -> Vec<(Severity, HostTopic)> {
    use ProblemKind as Kind;
    let links = list_bad_links(view).filter(|verdict| {
        !matches!(verdict.kind, LinkVerdictKind::CleanPartition | LinkVerdictKind::SelfIsolated)
    });
    let has_other_topic = |problem: &&Problem| match (&problem.kind, &problem.subject) {
        (Kind::Recovery | Kind::Disk | Kind::Engine | Kind::NodeSuspect | Kind::NodeLost, _)
        | (Kind::Split | Kind::BadLink | Kind::FlappingLink, _)
        | (Kind::NoSpareVoter | Kind::Unspecified | Kind::StuckOperation | Kind::FailedDeploy, _)
        | (Kind::HeldRelease | Kind::AwaitedHosts, _)
        | (_, ProblemSubject::Job(_)) => true,
        (_, ProblemSubject::Service(name)) => {
            view.services.get(name).is_some_and(|service| service.verdict.level >= Severity::Warning)
        }
        _ => false,
    };
    let others = problems.iter().filter(|problem| !has_other_topic(problem));
    let others = others.map(|problem| (problem.level, HostTopic::Plain(Box::new(problem.clone()))));
    links.map(|verdict| (Severity::Warning, HostTopic::Link(verdict.clone()))).chain(others).collect()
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
            Self::Link(verdict) => word_link(narrator, verdict),
            Self::Plain(problem) => word_problem(narrator, problem),
        })
    }
}

/// The lines speak only of what this problem costs, because a service may be down for another reason.
fn word_problem(narrator: &Narrator<'_>, problem: &Problem) -> StatusLines {
    let cause = quote_text(&problem.cause);
    let sentence = capitalize(&cause);
    let read_alert = || narrator.advise(&Remedy::ShowAlerts, "read the alert", "read the alert");
    match (&problem.kind, &problem.subject) {
        (ProblemKind::Diverged, ProblemSubject::Node(node)) => narrator.lines(
            "DIVERGED",
            forms![
                "The state of {node} differs from the majority's.",
                "The state of a node differs from the majority's."
            ],
            forms!["That node no longer acts as leader. This stops no service."],
            advise_on_node(narrator, node, "see how it can join again"),
        ),
        (ProblemKind::Alarm, _) => narrator.lines(
            "ALARM",
            forms!["{cause}.", "The cluster has found a state that should be impossible."],
            forms!["This is probably a bug. The alarm itself stops no service."],
            narrator.advise(&Remedy::ShowEvents, "read the alarm, and please report it", "read the alarm"),
        ),
        (ProblemKind::Backup, ProblemSubject::Node(node)) => narrator.lines(
            "DEGRADED",
            forms!["{sentence}.", "The backups of {node} are in trouble.", "Backups are in trouble."],
            forms!["A restore may lack recent changes."],
            read_alert(),
        ),
        (ProblemKind::Backup, ProblemSubject::Instance(instance)) => narrator.lines(
            "DEGRADED",
            forms!["{sentence}.", "The backups of {instance} are in trouble.", "Backups are in trouble."],
            forms![
                "No service is stopped by that, but a restore may lack recent writes.",
                "A restore may lack recent writes."
            ],
            read_alert(),
        ),
        (ProblemKind::Backup, ProblemSubject::Cluster) => narrator.lines(
            "DEGRADED",
            forms!["{sentence}.", "The backup of the cluster's state has a problem."],
            forms!["A restore may lack recent changes."],
            read_alert(),
        ),
        (ProblemKind::AwaitedHosts, _) => narrator.lines(
            "WAITING",
            forms!["{sentence}.", "The rebuilt cluster waits for its hosts."],
            forms![
                "No service starts yet, so that the data are spread over all hosts.",
                "No service starts yet."
            ],
            word_remedy(problem).or(read_alert()),
        ),
        (ProblemKind::StepMismatch, _) => narrator.lines(
            "DEGRADED",
            forms![
                "{sentence}.",
                "Some data do not have the steps of the release that runs on them.",
                "Data and release do not fit."
            ],
            forms![
                "The services may fail on that schema. No step runs again by itself.",
                "The services may fail on that schema."
            ],
            word_remedy(problem).or(read_alert()),
        ),
        (ProblemKind::ProjectDatabase, _) => narrator.lines(
            "DEGRADED",
            forms!["{sentence}.", "The database of a project needs attention."],
            if problem.level == Severity::Critical {
                forms![
                    "The project's queries fail, and none of its containers starts.",
                    "The project's queries fail."
                ]
            } else {
                forms!["Running services keep their access."]
            },
            word_remedy(problem).or(read_alert()),
        ),
        (ProblemKind::FailedProof, _) => narrator.lines(
            "DEGRADED",
            forms!["{sentence}.", "A backup has failed its proof."],
            forms!["No service is stopped by that, but a restore may not work.", "A restore may not work."],
            word_remedy(problem).or(read_alert()),
        ),
        (ProblemKind::UnprotectedData, _) => narrator.lines(
            "DEGRADED",
            forms!["{sentence}.", "Backups or standby copies leave some data out."],
            forms!["Those data may be lost with their host."],
            word_remedy(problem).or(read_alert()),
        ),
        (ProblemKind::Plugin, ProblemSubject::Node(node)) => narrator.lines(
            "DEGRADED",
            forms![
                "{sentence}.",
                "A plugin fails or finds a fault on {node}.",
                "A plugin fails or finds a fault."
            ],
            forms!["No service is known to be affected."],
            advise_on_node(narrator, node, "see why"),
        ),
        (ProblemKind::Parent, _) => narrator.lines(
            "DEGRADED",
            forms!["{sentence}.", "This cell cannot reach its parent."],
            forms!["The parent's services here stop, unless they are critical."],
            forms!["Repair the network to the parent cluster."],
        ),
        (ProblemKind::PacketLoss | ProblemKind::Mtu, _) => narrator.lines(
            "DEGRADED",
            forms!["{sentence}.", "The network between the nodes loses packets."],
            forms!["Requests may stall, and nodes may lose their leases."],
            word_remedy(problem).or(read_alert()),
        ),
        (ProblemKind::LowDisk, ProblemSubject::Node(node)) => {
            let disk = narrator.find_node(node).and_then(|row| find_tightest_disk(&row.file_systems));
            let figures = disk.map(|disk| format!("A disk of {node} is at {}.", summarize_fill(disk)));
            narrator.lines(
                "DISK LOW",
                FittedText::new(figures)
                    .or(forms!["A disk of {node} is filling up.", "A disk is filling up."]),
                forms!["Services cannot write to a disk that is full."],
                advise_on_node(narrator, node, "see what takes the room"),
            )
        }
        (ProblemKind::LowMemory, ProblemSubject::Node(node)) => narrator.lines(
            "MEMORY LOW",
            forms!["{cause}.", "{node} has run short of memory.", "A host has run short of memory."],
            forms!["The kernel kills processes when no memory is left."],
            advise_on_node(narrator, node, "see what takes the memory"),
        ),
        (_, ProblemSubject::Node(node)) => word_host_problem(narrator, node, problem),
        _ => narrator.lines(
            "DEGRADED",
            forms!["{cause}.", "Something needs attention."],
            forms!["No service is known to be affected."],
            word_remedy(problem).or(read_alert()),
        ),
    }
}

/// The remedy of a problem as a sentence. It is empty if there is none, and may be too wide for a line.
pub(super) fn word_remedy(problem: &Problem) -> FittedText {
    FittedText::new(problem.remedy.as_deref().map(|remedy| capitalize(&quote_text(remedy)) + "."))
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
        (Some(node), _)
            if !recovery.left_behind.iter().any(|node| narrator.view.is_rejoin_in_doubt(node)) =>
        {
            let hosts = name_some(&recovery.left_behind, "and");
            let rejoin = narrator.name_act(Act::Rejoin(node.clone()));
            let me = &narrator.view.me;
            let attest = narrator.offer(&Remedy::Attest(node.clone()), "attest it");
            forms!["Run `{rejoin}` on {hosts}, with a token from `quorate join-token`."]
                .followed_by(&forms!["Boot only one such host at a time, once it can reach {me}."])
                .followed_by(&forms!["If {node} is gone for good or was reinstalled, make sure that its old host is off, and {attest}."])
                .or(forms!["Run `{rejoin}` on {hosts}.", "Run `{rejoin}` on the other hosts.",])
        }
        (Some(_), _) => {
            let [named, plain] = narrator.word_return(&recovery.left_behind, false);
            forms!["{named}.", "{plain}."]
        }
        // A node that is taken for a clone may be the only voter, so it must not be powered off.
        (None, Some(node)) if !narrator.is_startable(node) && !narrator.view.awaits_rejoin(node) => {
            let [named, plain] = narrator.word_return(std::slice::from_ref(node), false);
            forms!["{named}.", "{plain}."]
        }
        (None, Some(node)) => {
            let attest = narrator.offer(&Remedy::Attest(node.clone()), "attest it");
            let [repair, _] = narrator.word_return(std::slice::from_ref(node), false);
            forms![
                "{repair}, or power it off and {attest}.",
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
            ("DISK LOW", "is nearly full", "This stops nothing yet. A full disk would refuse new data.")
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
            format!("{product} is unusable on {name}"),
            format!("{product} is unusable on a node"),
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

fn word_host_problem(narrator: &Narrator<'_>, node: &NodeId, problem: &Problem) -> StatusLines {
    let text = quote_text(&problem.describe());
    let (word, happened, cost, remedy) = match (&problem.kind, problem.kind.strain_cause()) {
        (_, Some(cause)) => (
            "UNSTABLE",
            word_strain(node, cause),
            "Elections repeat or leases expire, which may stop services.",
            "Remove that cause, or use slower timings.",
        ),
        (ProblemKind::ClonedHost, _) => (
            "CLONED HOST",
            forms!["Two hosts speak as {node}.", "Two hosts speak as the same node."],
            "The second host is refused, and may run instances twice.",
            "Switch off the clone.",
        ),
        (ProblemKind::RevertedLog, _) => (
            "DEGRADED",
            forms!["The disk of {node} was probably reverted.", "The disk of a node was probably reverted."],
            "The data of its services may be as old as its log.",
            "Check those data.",
        ),
        (ProblemKind::WrongClock, _) => (
            "WRONG CLOCK",
            forms!["The clock of {node} is wrong.", "The clock of a node is wrong."],
            "Holds, tokens and jobs still go by the majority's clocks.",
            "Set the clock of that host.",
        ),
        (ProblemKind::Notify, _) => (
            "DEGRADED",
            forms!["{text}.", "Alerting from {node} fails.", "Alerting from a node fails."],
            "No service is affected, but an outage may go unreported.",
            "Check the secret notify.",
        ),
        (ProblemKind::Stranger, _) => (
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
    let advice = if verdict.kind == LinkVerdictKind::Flapping {
        forms!["Check the network, unless one of these nodes was restarted.", "Check the network."]
    } else {
        forms!["Check the network."]
    };
    narrator.lines(
        "BAD LINK",
        happened,
        forms!["The quorum holds, but one more fault could split the cluster."],
        advice.followed_by(&links),
    )
}
