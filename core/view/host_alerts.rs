//! Shows what is wrong with the host behind a node: it was cloned, its disk was reverted, its clock is wrong, an engine
//! has stopped, or something else answers at its address. Each text names the cause and the remedy.

use std::collections::BTreeSet;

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
use crate::explanation::HostAlert;

/// The headline has the alerts of at most this many nodes.
const MAX_IN_HEADLINE: usize = 3;

impl HostAlert {
    /// The cause that this alert names, if it is about repeated elections or expired leases.
    pub fn strain_cause(&self) -> Option<StrainCause> {
        StrainCause::ALL.into_iter().find(|cause| cause.name() == self.kind)
    }

    fn new(kind: &str, level: Severity, text: String) -> Self {
        Self { kind: kind.to_owned(), level, text }
    }
}

/// Returns the problems of one node's host, most severe first.
pub(super) fn list_host_alerts(ctx: &ViewContext<'_>, node: &NodeId, record: &NodeRecord) -> Vec<HostAlert> {
    let clone = ctx.state.second_host(node).map(|host| describe_clone(node, record, host));
    let troubles = ctx.input.observed.host_troubles.iter().filter(|(troubled, _)| troubled == node);
    let troubles = troubles.map(|(_, trouble)| describe_trouble(node, *trouble));
    let executors = list_failed_executors(ctx, node).map(|(fact, why)| describe_executor(node, fact, why));
    let alerts =
        clone.into_iter().chain(describe_stranger(ctx, node, record)).chain(executors).chain(troubles);
    let report = ctx.input.observed.nodes.get(node).filter(|_| !record.is_lost()).map(|it| &it.report);
    let missing = report.and_then(find_failed_supply).map(|why| {
        let text = format!("{node} cannot get ready for an instance that may have to start there: {why}");
        HostAlert::new("missing_image", Severity::Warning, text)
    });
    // The strain may be why a node is lost, and the viewer's own report is current even then.
    let is_current = !record.is_lost() || *node == ctx.input.observed.me;
    let strain = ctx.input.observed.nodes.get(node).filter(|_| is_current).and_then(|it| it.report.strain);
    let strain = strain.map(|strain| describe_strain(ctx, node, strain));
    alerts.chain(missing).chain(strain).collect()
}

fn describe_strain(ctx: &ViewContext<'_>, node: &NodeId, strain: Strain) -> HostAlert {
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
    let text = format!(
        "{cause}. That probably caused {effects} within {STRAIN_WINDOW}. {remedy}, or {other_remedy}"
    );
    HostAlert::new(strain.cause.name(), Severity::Warning, text)
}

/// Without this alert, the first sign that a standby lacks an image would be a failover that does not happen.
fn find_failed_supply(report: &NodeReport) -> Option<&String> {
    report.supplies.iter().flatten().find_map(|supply| match &supply.stage {
        SupplyStage::Failed(why) => Some(why),
        SupplyStage::Fetching(_) | SupplyStage::Ready | SupplyStage::Absent => None,
    })
}

/// Returns the alerts that the headline shows.
pub(super) fn list_for_headline(ctx: &ViewContext<'_>) -> Vec<HostAlert> {
    let cloned = ctx.state.clones.keys();
    let troubled = ctx.input.observed.host_troubles.iter().map(|(node, _)| node);
    let lacking = ctx.input.observed.nodes.iter().filter(|(_, it)| {
        it.report.executors.iter().any(has_stopped)
            || find_failed_supply(&it.report).is_some()
            || it.report.strain.is_some()
    });
    let lacking = lacking.map(|(node, _)| node);
    let nodes: BTreeSet<&NodeId> =
        cloned.chain(troubled).chain(list_denying_nodes(ctx)).chain(lacking).collect();
    let of_node = |node| Some(list_host_alerts(ctx, node, ctx.state.nodes.get(node)?));
    let mut alerts: Vec<HostAlert> = nodes.into_iter().filter_map(of_node).flatten().collect();
    alerts.sort_by_key(|alert| std::cmp::Reverse(alert.level));
    alerts.truncate(MAX_IN_HEADLINE);
    alerts
}

/// True if the node counts in no quorum, because it lacks log entries that it had acknowledged.
pub(super) fn is_log_reverted(ctx: &ViewContext<'_>, node: &NodeId) -> bool {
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
) -> HostAlert {
    let text = match fact.kind {
        ExecutorKind::Process => format!("{node} cannot start instances: {why}; {remedy}"),
        kind => format!("{node} cannot start instances with {kind}: {why}; {remedy}"),
    };
    HostAlert::new(&fact.kind.to_string(), Severity::Warning, text)
}

fn describe_clone(node: &NodeId, record: &NodeRecord, host: &SecondHost) -> HostAlert {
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
        "Two hosts speak as {node}: the known one at {first}, and a second one at {second}, which is refused. {sign}. \
         Switch off the clone, and this alert will end by itself. If the known host is off for good or has rebooted, \
         leave only the right host running, and run: quorate attest {node} --dead --reason WHY"
    );
    HostAlert::new("clone", Severity::Critical, text)
}

fn describe_trouble(node: &NodeId, trouble: HostTrouble) -> HostAlert {
    let reverted = |status: &str| {
        let text = format!(
            "The log of {node} went backwards, so its disk was probably reverted to a snapshot or a backup. {status}. \
             The data of its services may be as old; to see them: quorate state"
        );
        HostAlert::new("log", Severity::Warning, text)
    };
    let wrong_clock = |offset: Millis, direction: &str| {
        let text = format!(
            "The clock of {node} is {} {direction} the cluster's time. Holds, tokens and jobs go by the majority's \
             clocks; set the clock of {node}, for example with: timedatectl set-ntp true",
            offset.format_rounded()
        );
        HostAlert::new("clock", Severity::Warning, text)
    };
    match trouble {
        HostTrouble::LogReverted => reverted("It counts in no quorum until it has caught up by itself"),
        HostTrouble::LogCaughtUp => reverted("It has caught up, and counts again"),
        HostTrouble::ClockAhead(offset) => wrong_clock(offset, "ahead of"),
        HostTrouble::ClockBehind(offset) => wrong_clock(offset, "behind"),
    }
}

/// The nodes at whose address the viewer's probes are answered by something that does not accept them.
fn list_denying_nodes<'a>(ctx: &ViewContext<'a>) -> impl Iterator<Item = &'a NodeId> {
    let own_row = ctx.input.observed.reach.rows.get(ctx.me());
    let links = own_row.into_iter().flat_map(|known| &known.row.links);
    links.filter(|link| link.fault == Some(LinkFault::Denied)).map(|link| &link.to)
}

fn describe_stranger(ctx: &ViewContext<'_>, node: &NodeId, record: &NodeRecord) -> Option<HostAlert> {
    // A node that a recovery left behind denies probes too, and the recovery explains that.
    if !record.is_lost() || ctx.state.is_left_behind(record) || ctx.is_probe_answered(node) {
        return None;
    }
    list_denying_nodes(ctx).find(|denying| *denying == node)?;
    let address = record.facts.endpoints.first()?.address();
    let text = format!(
        "Another cluster, or a node with another secret or identity, answers at {address}, the address of {node}. If \
         {node} has started on an empty data directory, deploy nothing there: stop it, mount its disk and start it again"
    );
    Some(HostAlert::new("address", Severity::Warning, text))
}
