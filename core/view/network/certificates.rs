//! Shows the certificates of a front: a name without one, or with one that is about to expire, degrades the service.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::certificates::{CertificateState, CertificatesReport, NameCertificate, PAIR_LABEL};
use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::job::format_utc;
use quorate_model::observation::Health;
use quorate_model::routes::{is_wildcard, list_routes};
use quorate_state::ServiceRecord;
use quorate_state::event::Severity;

use crate::context::ViewContext;
use crate::model::cluster::{Explanation, InstanceState, InstanceView, NextStepView, ServiceView};
use crate::model::data::DataView;
use crate::trouble::problem::{Problem, ProblemKind};
use crate::wording::phrases::format_count;

/// The reports of the running instances, worst first.
fn list_reports<'a>(
    ctx: &ViewContext<'a>,
    record: &ServiceRecord,
    instances: &[Arc<InstanceView>],
) -> Vec<&'a CertificatesReport> {
    if record.spec.health.certificate_port.is_none() {
        return Vec::new();
    }
    let running = instances.iter().filter(|row| row.observed && row.state == InstanceState::Running);
    let reports = running.filter_map(|row| {
        let slot: SlotId = row.slot.parse().ok()?;
        let heard = ctx.input.observed.nodes.get(row.node.as_ref()?)?;
        heard.report.slots.get(&slot)?.instance.as_ref()?.certificates.as_deref()
    });
    let mut reports: Vec<&CertificatesReport> = reports.collect();
    reports.sort_by_key(|report| report.worst.first().map(|certificate| certificate.state));
    reports
}

/// The front's issuer, if an instance needs a certificate from it and it is not healthy.
fn find_absent_issuer(
    ctx: &ViewContext<'_>,
    record: &ServiceRecord,
    reports: &[&CertificatesReport],
) -> Option<ServiceName> {
    let worst = reports.first()?.worst.first().filter(|worst| !is_wildcard(&worst.name))?.state;
    let best = reports.last()?.worst.first()?.state;
    // The issuer of a new front starts after it, so a wait that all instances share is no trouble yet.
    let is_needed = worst.is_trouble() || (worst == CertificateState::Awaited && best > worst);
    let issuer = record.spec.find_certificate_keeper().filter(|keeper| *keeper != record.spec.name)?;
    let slot = issuer.first_slot();
    let claims = ctx.state.slots.get(&slot).into_iter().flat_map(|record| &record.claims);
    let is_healthy = claims
        .filter(|claim| ctx.is_seen(&claim.node))
        .filter_map(|claim| ctx.instance_report(&slot, claim))
        .any(|instance| instance.phase.may_run() && instance.health == Health::Healthy);
    (is_needed && !is_healthy).then_some(issuer)
}

/// The name of a clone often has no DNS record, which must alarm nobody.
fn list_clone_names(ctx: &ViewContext<'_>) -> BTreeSet<String> {
    let services = ctx.state.project_clones.keys().flat_map(|clone| ctx.state.list_clone_services(clone));
    services.flat_map(|service| list_routes(&service.spec.labels)).map(|route| route.host).collect()
}

/// Lists the names that need an operator, each with its worst certificate.
fn list_troubled<'a>(
    of_clones: &BTreeSet<String>,
    reports: &[&'a CertificatesReport],
    lacks_issuer: bool,
) -> Vec<&'a NameCertificate> {
    let mut troubled = Vec::from_iter(reports.iter().flat_map(|report| &report.worst));
    troubled.retain(|it| it.state.is_trouble() || (lacks_issuer && it.state == CertificateState::Awaited));
    troubled.sort();
    let mut names = BTreeSet::new();
    troubled.retain(|it| !of_clones.contains(&it.name) && names.insert(&it.name));
    troubled
}

/// Each name is a problem of its own, so that a name which will never get a certificate hides no other.
pub(crate) fn list_certificate_problems(
    ctx: &ViewContext<'_>,
    row: &ServiceView,
    instances: &[Arc<InstanceView>],
    _: &[Arc<DataView>],
) -> Vec<Problem> {
    let record = ctx.state.services.get(&row.name).filter(|it| it.spec.health.certificate_port.is_some());
    let Some(record) = record else { return Vec::new() };
    let reports = list_reports(ctx, record, instances);
    let absent_issuer = find_absent_issuer(ctx, record, &reports);
    let clause = absent_issuer
        .as_ref()
        .map(|issuer| format!("; no host gets a certificate until {issuer} is healthy"));
    let problem = |cause| Problem::of_service(&row.name, ProblemKind::Certificate, cause);
    let of_clones = list_clone_names(ctx);
    let mut problems = Vec::from_iter(list_troubled(&of_clones, &reports, clause.is_some()).into_iter().map(
        |certificate| {
            let has_expired = matches!(certificate.state, CertificateState::Expired { .. });
            problem(describe_certificate(certificate) + clause.as_deref().unwrap_or_default())
                .with_item(&certificate.name)
                .with_level(if has_expired { Severity::Critical } else { Severity::Warning })
        },
    ));
    // The names that a report only counts may be those of clones.
    let count_unlisted = |report: &&CertificatesReport| {
        let hidden = of_clones.iter().filter(|name| report.worst.iter().all(|it| it.name != **name));
        report.troubled.saturating_sub(report.worst.len() + hidden.count())
    };
    let unlisted = reports.iter().map(count_unlisted).max();
    problems.extend(unlisted.filter(|count| *count > 0).map(|count| {
        problem(format!("{} a new certificate", format_count(count, "more name needs", "more names need")))
    }));
    problems
}

pub(crate) fn add_to_explanation(
    ctx: &ViewContext<'_>,
    record: &ServiceRecord,
    instances: &[Arc<InstanceView>],
    why: &mut Explanation,
) {
    let reports = list_reports(ctx, record, instances);
    let Some(report) = reports.first() else { return };
    let absent_issuer = find_absent_issuer(ctx, record, &reports);
    // Those in trouble are among the problems, which only a node with a quorum lists.
    let told = list_troubled(&list_clone_names(ctx), &[report], absent_issuer.is_some());
    let is_told = |at: usize| ctx.can_decide() && report.worst.get(at).is_some_and(|it| told.contains(&it));
    let lines = describe_report(report).into_iter().enumerate();
    why.because.extend(lines.filter(|(at, _)| !is_told(*at)).map(|(_, line)| line));
    if let Some(issuer) = absent_issuer {
        let what = "each host copies the certificates that it lacks".to_owned();
        let condition = format!("{issuer} is healthy; see: quorate why {issuer}");
        why.next.push(NextStepView { what, when_ms: None, condition: Some(condition.into()) });
    } else if let Some(worst) =
        report.worst.first().filter(|it| it.state.is_trouble() && is_wildcard(&it.name))
    {
        let condition = "you store a valid one as the secret of `quorate recipe caddy --certificate SECRET`";
        let what = format!("{} gets its certificate", worst.name);
        why.next.push(NextStepView { what, when_ms: None, condition: Some(condition.to_owned().into()) });
    } else if report.troubled > 0 {
        let name = &record.spec.name;
        let issuer = record.spec.labels.get(PAIR_LABEL).map_or(name.as_str(), String::as_str);
        let condition = format!(
            "the name's DNS record leads to {name}, and ports 80 and 443 are open. An ACME client then tries again \
             by itself, or at once after: quorate restart {issuer}"
        );
        let what = "the certificate can be ordered".to_owned();
        why.next.push(NextStepView { what, when_ms: None, condition: Some(condition.into()) });
    }
}

/// One line for each reported name, worst first.
pub(crate) fn describe_report(report: &CertificatesReport) -> Vec<String> {
    let mut lines: Vec<String> = report.worst.iter().map(describe_certificate).collect();
    let unlisted = report.names.saturating_sub(lines.len());
    if unlisted > 0 {
        lines.push(format!("{} not listed", format_count(unlisted, "more name is", "more names are")));
    }
    lines
}

pub(crate) fn describe_certificate(NameCertificate { state, name, failure }: &NameCertificate) -> String {
    let sentence = match *state {
        CertificateState::Expired { at } => {
            format!("the certificate of {name} expired at {}", format_utc(at))
        }
        CertificateState::Missing => format!("{name} has no certificate"),
        CertificateState::Expiring { at } => {
            format!("the certificate of {name} was not renewed, and will expire at {}", format_utc(at))
        }
        CertificateState::Awaited => format!("{name} is waiting for its certificate"),
        CertificateState::Valid { until } => {
            format!("the certificate of {name} is valid until {}", format_utc(until))
        }
    };
    match failure {
        Some(failure) => format!("{sentence}: {failure}"),
        None => sentence,
    }
}
