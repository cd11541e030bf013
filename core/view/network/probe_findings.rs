//! Makes problems of what the nodes' probes have found: services that do not answer, and standbys that could not take over.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::ids::{NodeId, ServiceName, SlotId, Version};
use quorate_model::observation::UnitFinding;
use quorate_model::probes::{
    ACCEPT_PATIENCE, Entrance, EntranceKind, NoAnswer, ProbeReport, UnfitStandby, has_room_for,
};
use quorate_model::units::Millis;
use quorate_state::entrances::Probers;
use quorate_state::format_address;

use crate::context::ViewContext;
use crate::model::cluster::{InstanceView, ServiceView};
use crate::model::data::DataView;
use crate::trouble::problem::{Problem, ProblemKind};
use crate::wording::phrases::join_with_and;

/// Without a health check, nobody knows when a new instance is ready. Its silence is shown, but notifies only after this.
const START_PATIENCE: Millis = Millis(120_000);

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ServiceFindings {
    /// The version that has answered all its probers.
    pub answering: Option<Version>,
    /// The entrances at which no prober gets an answer. One that does is enough, because the fault may be the other's.
    pub unanswered: BTreeMap<Entrance, (NoAnswer, Vec<NodeId>)>,
    hung: Option<(SlotId, NodeId)>,
    unfit_standby: Option<UnfitStandby>,
    /// The worst that a host has found about the service's installed unit.
    pub unit: Option<(NodeId, UnitFinding)>,
}

pub(crate) type ProbeFindings = BTreeMap<ServiceName, ServiceFindings>;

pub(crate) fn find_probe_report<'a>(ctx: &ViewContext<'a>, node: &NodeId) -> Option<&'a ProbeReport> {
    ctx.last_report(node)?.report.probes.as_deref().filter(|_| ctx.is_seen(node))
}

pub(crate) fn gather_findings(ctx: &ViewContext<'_>) -> ProbeFindings {
    let probers = Probers::new(ctx.state, ctx.input.observed);
    let report_of = |node: &NodeId| find_probe_report(ctx, node);
    let mut findings = ProbeFindings::new();
    for (reporter, report) in ctx.state.log_keepers().filter_map(|(node, _)| Some((node, report_of(node)?))) {
        for slot in &report.hung {
            findings.entry(slot.service.clone()).or_default().hung = Some((slot.clone(), reporter.clone()));
        }
        for proof @ (service, version) in &report.answering {
            if probers
                .of_service(service)
                .all(|node| report_of(node).is_some_and(|its| its.answering.contains(proof)))
            {
                findings.entry(service.clone()).or_default().answering = Some(*version);
            }
        }
        for (entrance, why) in &report.unanswered {
            let has_failed = |its: &ProbeReport| its.unanswered.iter().any(|(other, _)| other == entrance);
            // A full report may have had no room for this entrance.
            let agrees = |its: &ProbeReport| has_failed(its) || !has_room_for(&its.unanswered, entrance);
            let heard = || probers.of_entrance(entrance).filter_map(|node| Some((node, report_of(node)?)));
            let accusers =
                Vec::from_iter(heard().filter(|(_, its)| has_failed(its)).map(|(node, _)| node.clone()));
            let is_udp = report_of(&entrance.node).is_some_and(|own| own.udp_ports.contains(&entrance.port));
            if !accusers.is_empty()
                && heard().all(|(_, its)| agrees(its))
                && !is_udp
                && !ctx.is_silent(&entrance.node)
            {
                let found = findings.entry(entrance.service.clone()).or_default();
                found.unanswered.entry(entrance.clone()).or_insert((*why, accusers));
            }
        }
        for unfit in &report.unfit_standbys {
            findings.entry(unfit.slot.service.clone()).or_default().unfit_standby = Some(unfit.clone());
        }
    }
    add_unit_findings(ctx, &mut findings);
    findings
}

fn add_unit_findings(ctx: &ViewContext<'_>, findings: &mut ProbeFindings) {
    let found = Vec::from_iter(ctx.state.list_unit_findings(ctx.input.observed));
    if found.is_empty() {
        return;
    }
    for service in ctx.state.list_unit_services().filter(|service| service.wanted_count() > 0) {
        let of_service =
            found.iter().copied().filter(|&(_, unit, _)| service.spec.workload.host_unit() == Some(unit));
        if let Some((node, _, worst)) =
            of_service.min_by_key(|&(_, _, finding)| *finding != UnitFinding::Stray)
        {
            findings.entry(service.spec.name.clone()).or_default().unit = Some((node.clone(), worst.clone()));
        }
    }
}

pub(crate) fn list_probe_problems(
    ctx: &ViewContext<'_>,
    row: &ServiceView,
    _: &[Arc<InstanceView>],
    _: &[Arc<DataView>],
) -> Vec<Problem> {
    let Some(found) = ctx.probe_findings.get(&row.name) else { return Vec::new() };
    // A front that nobody reaches is one problem, and not one of each service behind it.
    let is_own = |entrance: &Entrance| {
        let EntranceKind::Route { front, .. } = &entrance.kind else { return true };
        let mut closed = ctx.probe_findings.get(front).into_iter().flat_map(|its| its.unanswered.keys());
        *front == row.name || closed.all(|other| other.host != entrance.host)
    };
    let is_starting = || {
        let mut claims = ctx.state.claims_of(&row.name);
        row.spec.health.check.is_none()
            && claims.any(|(_, claim)| ctx.wall_age(claim.granted_at) < START_PATIENCE)
    };
    let hung = found.hung.as_ref().map(|(slot, node)| {
        let cause =
            format!("{slot} on {node} has not accepted a waiting connection within {ACCEPT_PATIENCE}");
        let remedy =
            format!("see quorate logs {slot}; with a health check, a hung instance would be restarted");
        Problem::of_service(&row.name, ProblemKind::NoAnswer, cause)
            .with_remedy(remedy)
            .quiet_if(is_starting())
    });
    let unanswered = found.unanswered.iter().find(|(entrance, _)| is_own(entrance));
    let unanswered = unanswered.map(|(entrance, (why, accusers))| {
        Problem::of_service(&row.name, ProblemKind::NoAnswer, describe_failure(entrance, *why, accusers))
            .with_remedy(advise(entrance, *why))
            .quiet_if(entrance.version != row.version || is_starting())
    });
    let unfit = found.unfit_standby.as_ref().map(|UnfitStandby { slot, node, obstacle, remedy }| {
        let cause = format!("{slot} could not fail over to its standby {node}: {obstacle}");
        Problem::of_service(&row.name, ProblemKind::UnfitStandby, cause).with_remedy(remedy)
    });
    hung.or(unanswered).into_iter().chain(unfit).collect()
}

pub(crate) fn describe_failure(entrance: &Entrance, why: NoAnswer, accusers: &[NodeId]) -> String {
    let place = match &entrance.kind {
        EntranceKind::Route { front, name, .. } => format!("https://{name} through {front}"),
        EntranceKind::Port | EntranceKind::FloatingAddress | EntranceKind::OtherAddress => {
            format!("{} on {}", format_address(&entrance.host, entrance.port), entrance.node)
        }
    };
    let accusers = join_with_and(accusers);
    match why {
        NoAnswer::Refused => format!("{place} refuses connections from {accusers}"),
        NoAnswer::NoRoute => format!("{place} cannot be reached from {accusers}"),
        NoAnswer::Timeout => format!("{place} does not answer {accusers}"),
        NoAnswer::Closed => format!("{place} closes the connections of {accusers}"),
        NoAnswer::Status(status) => format!("{place} gives status {status} to {accusers}"),
    }
}

fn advise(Entrance { service, kind, node, host, port, .. }: &Entrance, why: NoAnswer) -> String {
    match (kind, why) {
        (EntranceKind::Route { front, .. }, _) => {
            format!("see quorate logs {service} and quorate logs {front}")
        }
        (EntranceKind::OtherAddress, _) => format!(
            "check the network and firewall of {node}; if you have closed that address on purpose, run: quorate restart {service}"
        ),
        (_, NoAnswer::Refused) => {
            format!(
                "check that {service} listens on the port in its file, and not only on loopback, and check the firewall of {node}"
            )
        }
        (EntranceKind::FloatingAddress, _) => format!(
            "check that the network routes {host} to {node} and admits port {port}; at a provider, the address needs address.attach"
        ),
        (EntranceKind::Port, _) => {
            format!("open port {port} in the firewall of {node}, or see whether {service} hangs")
        }
    }
}
