//! Shows what is wrong with the host behind a node: it was cloned, its disk was reverted, its clock is wrong, an engine
//! has stopped, or something else answers at its address. Each text names the cause and the remedy.

use quorate_model::host_trouble::HostTrouble;
use quorate_model::ids::{Endpoint, NodeId};
use quorate_model::observation::{
    ExecutorFact, NodeReport, STRAIN_WINDOW, Strain, StrainCause, SupplyStage, Unavailable,
};
use quorate_model::reach::LinkFault;
use quorate_model::settings::TimingProfile;
use quorate_model::spec::ExecutorKind;
use quorate_model::units::Millis;
use quorate_state::event::Severity;
use quorate_state::{CloneSign, NodeRecord, SecondHost};

use crate::context::ViewContext;
use crate::model::cluster::NodeView;
use crate::model::explanation::HostAlert;
use crate::trouble::problem::{Problem, ProblemKind};
use crate::trouble::room_alerts::list_room_problems;

impl ProblemKind {
    /// The cause that this kind names, if it is about repeated elections or expired leases.
    pub fn strain_cause(&self) -> Option<StrainCause> {
        StrainCause::ALL.into_iter().find(|cause| cause.name() == self.as_str())
    }
}

impl Problem {
    /// The engine that has stopped, if that is the problem.
    pub fn find_engine(&self) -> Option<ExecutorKind> {
        find_engine(self.last_part_of_key()).filter(|_| self.kind == ProblemKind::Engine)
    }

    fn last_part_of_key(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or_default()
    }

    /// The form in which clients before 0.12 read the problem of a host.
    pub(crate) fn to_host_alert(&self) -> HostAlert {
        HostAlert { kind: self.last_part_of_key().to_owned(), level: self.level, text: self.describe() }
    }
}

fn find_engine(name: &str) -> Option<ExecutorKind> {
    ExecutorKind::ALL.into_iter().find(|engine| engine.name() == name)
}

/// Returns the problems of a node's host from its row. A node before 0.12 sends them only as alerts.
pub(crate) fn read_host_problems(node: &NodeView) -> impl Iterator<Item = Problem> {
    let converted = node.host_alerts.iter().skip(node.problems.len()).map(|alert| {
        let problem = Problem::of_node(&node.name, alert.kind.as_str().into(), alert.text.clone());
        let kind = find_engine(&alert.kind).map_or_else(|| problem.kind.clone(), |_| ProblemKind::Engine);
        Problem { kind, level: alert.level, ..problem }
    });
    node.problems.iter().cloned().chain(converted)
}

/// Returns the problems of one node's host, most severe first.
pub(crate) fn list_host_problems(ctx: &ViewContext<'_>, node: &NodeId, record: &NodeRecord) -> Vec<Problem> {
    let clone = ctx.state.second_host(node).map(|host| describe_clone(node, record, host));
    let troubles = ctx.input.observed.host_troubles.iter().filter(|(troubled, _)| troubled == node);
    let troubles = troubles.filter_map(|(_, trouble)| describe_trouble(node, *trouble));
    let executors = list_failed_executors(ctx, node).map(|(fact, why)| describe_executor(node, fact, why));
    let alerts =
        clone.into_iter().chain(describe_stranger(ctx, node, record)).chain(executors).chain(troubles);
    let report = ctx.input.observed.nodes.get(node).filter(|_| !record.is_lost()).map(|it| &it.report);
    let missing = report.and_then(find_failed_supply).map(|why| {
        let text = format!("{node} cannot get ready for an instance that may have to start there: {why}");
        Problem::of_node(node, ProblemKind::MissingImage, text)
    });
    // The strain may be why a node is lost, and the viewer's own report is current even then.
    let is_current = !record.is_lost() || *node == ctx.input.observed.me;
    let strain = ctx.input.observed.nodes.get(node).filter(|_| is_current).and_then(|it| it.report.strain);
    let strain = strain.map(|strain| describe_strain(ctx, node, strain));
    let recorded = ctx.state.missed_writes.get(node);
    let reported = report.and_then(|report| report.missed_write.as_ref());
    let missed = recorded.map(|record| &record.place).or(reported).map(|place| {
        let slots: Vec<String> = recorded.iter().flat_map(|record| &record.slots).map(ToString::to_string).collect();
        let copied = if slots.is_empty() { String::new() } else { format!("; it was the source of the standby copies of {}", slots.join(", ")) };
        let text = format!(
            "{node} no longer traces its disks for copies, because the trace missed a write to {place}{copied}"
        );
        Problem::of_node(node, ProblemKind::MissedWrite, text).with_remedy(format!(
            "check those data, then remove the file missed-write from the data directory of {node}"
        ))
    });
    let network = report.map(|report| list_network_problems(ctx, node, report)).unwrap_or_default();
    let room = report.map(|report| list_room_problems(node, &report.room)).unwrap_or_default();
    alerts.chain(network).chain(missed).chain(missing).chain(strain).chain(room).collect()
}

fn list_network_problems(ctx: &ViewContext<'_>, node: &NodeId, report: &NodeReport) -> Vec<Problem> {
    let health = report.network_health.as_deref();
    // If no host has names, no service can be relying on them.
    let missing = health
        .and_then(|health| health.missing_names.as_ref())
        .filter(|_| ctx.input.observed.nodes.values().any(|other| other.report.has_names()));
    let faults = [
        (ProblemKind::BrokenEgress, health.and_then(|health| health.broken_egress.as_ref())),
        (ProblemKind::BrokenNames, report.broken_names.as_deref().or(missing)),
    ];
    let problems = faults.into_iter().filter_map(|(kind, fault)| {
        let Unavailable { why, remedy } = fault?;
        Some(Problem::of_node(node, kind, format!("On {node}, {why}")).with_remedy(remedy))
    });
    problems.collect()
}

fn describe_strain(ctx: &ViewContext<'_>, node: &NodeId, strain: Strain) -> Problem {
    let Strain { elections, expired_leases, cause, delay } = strain;
    let (cause, remedy) = match cause {
        StrainCause::Distance => (
            format!("{node} is too far from the other nodes: a round trip takes up to {delay}"),
            "Check the network",
        ),
        StrainCause::SlowDisk => {
            (format!("The disk of {node} is slow: a sync took {delay}"), "Give the node a faster disk")
        }
        StrainCause::Overload => (
            format!("{node} is overloaded: it waited {delay} for a processor"),
            "Reduce the load on that host",
        ),
    };
    let effects: Vec<String> = [(elections, "election"), (expired_leases, "expired lease")]
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }))
        .collect();
    let effects = effects.join(" and ");
    let current = ctx.state.cluster.settings.raft.election_max;
    let slower = [TimingProfile::Default, TimingProfile::Wan]
        .into_iter()
        .find(|profile| profile.timings().1.election_max > current.max(delay));
    let other_remedy = match slower {
        Some(profile) => format!("run `quorate settings set timing.profile={profile}`"),
        None => "raise the settings heartbeat.timeout and timing.election_max".to_owned(),
    };
    let text = format!("{cause}. That probably caused {effects} within {STRAIN_WINDOW}");
    Problem::of_node(node, strain.cause.name().into(), text)
        .with_remedy(format!("{remedy}, or {other_remedy}"))
}

/// Without this alert, the first sign that a standby lacks an image would be a failover that does not happen.
fn find_failed_supply(report: &NodeReport) -> Option<&String> {
    report.supplies.iter().flatten().find_map(|supply| match &supply.stage {
        SupplyStage::Failed(why) => Some(why),
        SupplyStage::Fetching(_) | SupplyStage::Ready | SupplyStage::Absent => None,
    })
}

/// True if the node counts in no quorum, because it lacks log entries that it had acknowledged.
pub(crate) fn is_log_reverted(ctx: &ViewContext<'_>, node: &NodeId) -> bool {
    let mut troubles = ctx.input.observed.host_troubles.iter();
    troubles.any(|(troubled, trouble)| troubled == node && *trouble == HostTrouble::LogReverted)
}

/// True if the executor is unavailable although it has worked. Most nodes lack some engine, which is no news.
fn has_stopped(fact: &ExecutorFact) -> bool {
    fact.unavailable.is_some() && !fact.version.is_empty()
}

fn list_failed_executors<'a>(
    ctx: &ViewContext<'a>,
    node: &NodeId,
) -> impl Iterator<Item = (&'a ExecutorFact, &'a Unavailable)> + use<'a> {
    // Planned work on a host often stops its engine, and a guard that does not answer is shown by itself.
    let is_in_service = ctx
        .state
        .nodes
        .get(node)
        .is_some_and(|it| !it.is_lost() && !it.cordoned && it.shutdown_phase().is_none());
    let report = ctx.last_report(node).map(|it| &it.report).filter(|it| is_in_service && it.guard.answering);
    let stopped = report.into_iter().flat_map(|report| &report.executors).filter(|fact| has_stopped(fact));
    stopped.filter_map(|fact| Some((fact, fact.unavailable.as_ref()?)))
}

fn describe_executor(
    node: &NodeId,
    fact: &ExecutorFact,
    Unavailable { why, remedy }: &Unavailable,
) -> Problem {
    let text = match fact.kind {
        ExecutorKind::Process => format!("{node} cannot start instances: {why}"),
        kind => format!("{node} cannot start instances with {kind}: {why}"),
    };
    Problem::of_node(node, ProblemKind::Engine, text)
        .with_key(format!("node/{node}/{}", fact.kind))
        .with_remedy(remedy)
}

fn describe_clone(node: &NodeId, record: &NodeRecord, host: &SecondHost) -> Problem {
    let unknown = || "an unknown address".to_owned();
    let first = record.facts.endpoints.first().map_or_else(unknown, Endpoint::address);
    let second = host.address.clone().unwrap_or_else(unknown);
    let sign = match host.sign {
        CloneSign::HeardInTurn => {
            "Both were heard at the same time, so the second is a clone, and no new boot counts as a reboot"
        }
        CloneSign::OtherHardware => "The second has other hardware, so it is a clone, or the disk was moved",
    };
    let text = format!(
        "Two hosts speak as {node}: the known one at {first}, and a second one at {second}, which is refused. {sign}"
    );
    let remedy = format!(
        "Switch off the clone, and this alert will end by itself. If the known host is off for good or has rebooted, \
         leave only the right host running, and run: quorate attest {node} --dead --reason WHY"
    );
    Problem::of_node(node, ProblemKind::ClonedHost, text).with_level(Severity::Critical).with_remedy(remedy)
}

fn describe_revert(node: &NodeId, status: &str) -> Problem {
    let text = format!(
        "The log of {node} went backwards, so its disk was probably reverted to a snapshot or a backup. {status}. \
         The data of its services may be as old"
    );
    Problem::of_node(node, ProblemKind::RevertedLog, text).with_remedy("to see them: quorate state")
}

/// Notes the reverted logs that have caught up, of one node or of all. An instance that has newer data elsewhere waits,
/// and is a problem of its own.
pub(crate) fn list_past_reverts(ctx: &ViewContext<'_>, only: Option<&NodeId>) -> Vec<String> {
    let troubles = ctx.input.observed.host_troubles.iter();
    let past = troubles.filter(|(node, trouble)| {
        *trouble == HostTrouble::LogCaughtUp && only.is_none_or(|only| only == node)
    });
    past.map(|(node, _)| describe_revert(node, "It has caught up, and counts again").describe()).collect()
}

fn describe_trouble(node: &NodeId, trouble: HostTrouble) -> Option<Problem> {
    let wrong_clock = |offset: Millis, direction: &str| {
        let text = format!(
            "The clock of {node} is {} {direction} the cluster's time. Holds, tokens and jobs go by the majority's \
             clocks",
            offset.format_rounded()
        );
        let remedy = format!("set the clock of {node}, for example with: timedatectl set-ntp true");
        Problem::of_node(node, ProblemKind::WrongClock, text).with_remedy(remedy)
    };
    Some(match trouble {
        HostTrouble::LogReverted => {
            describe_revert(node, "It counts in no quorum until it has caught up by itself")
        }
        HostTrouble::LogCaughtUp => return None,
        HostTrouble::ClockAhead(offset) => wrong_clock(offset, "ahead of"),
        HostTrouble::ClockBehind(offset) => wrong_clock(offset, "behind"),
    })
}

/// The nodes at whose address the viewer's probes are answered by something that does not accept them.
fn list_denying_nodes<'a>(ctx: &ViewContext<'a>) -> impl Iterator<Item = &'a NodeId> {
    let own_row = ctx.input.observed.reach.rows.get(ctx.me());
    let links = own_row.into_iter().flat_map(|known| &known.row.links);
    links.filter(|link| link.fault == Some(LinkFault::Denied)).map(|link| &link.to)
}

fn describe_stranger(ctx: &ViewContext<'_>, node: &NodeId, record: &NodeRecord) -> Option<Problem> {
    // A node that a recovery left behind denies probes too, and the recovery explains that.
    if !record.is_lost() || ctx.state.is_left_behind(record) || ctx.is_probe_answered(node) {
        return None;
    }
    list_denying_nodes(ctx).find(|denying| *denying == node)?;
    let address = record.facts.endpoints.first()?.address();
    let text = format!(
        "Another cluster, or a node with another secret or identity, answers at {address}, the address of {node}"
    );
    let remedy = format!(
        "If {node} has started on an empty data directory, deploy nothing there: stop it, mount its disk and start it again"
    );
    Some(Problem::of_node(node, ProblemKind::Stranger, text).with_remedy(remedy))
}
