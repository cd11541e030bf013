//! Shows the certificates of a front: a name without one, or with one that is about to expire, degrades the service.

use std::sync::Arc;

use quorate_model::certificates::{CertificateState, CertificatesReport, NameCertificate, PAIR_LABEL};
use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::job::format_utc;
use quorate_model::observation::Health;
use quorate_model::routes::is_wildcard;
use quorate_state::ServiceRecord;
use quorate_state::event::Severity;

use crate::context::ViewContext;
use crate::model::cluster::{Explanation, Headline, InstanceState, InstanceView, NextStepView};
use crate::wording::phrases::format_count;
use crate::wording::words::VerdictWord;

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

pub(crate) fn add_to_verdict(
    ctx: &ViewContext<'_>,
    record: &ServiceRecord,
    instances: &[Arc<InstanceView>],
    verdict: &mut Headline,
) {
    let reports = list_reports(ctx, record, instances);
    let Some(report) = reports.first() else { return };
    let Some(worst) = report.worst.first() else { return };
    let absent_issuer = find_absent_issuer(ctx, record, &reports);
    if !worst.state.is_trouble() && absent_issuer.is_none() {
        return;
    }
    // The cause of the warning comes first, because a narrow screen shows only the start.
    let trouble = describe_certificate(worst);
    verdict.sentence = if verdict.level < Severity::Warning {
        format!("{trouble}; {}", verdict.sentence)
    } else {
        format!("{}; {trouble}", verdict.sentence)
    };
    if report.troubled > 1 {
        let others = format_count(report.troubled - 1, "more name needs", "more names need");
        verdict.sentence = format!("{}; {others} a new certificate", verdict.sentence);
    }
    if let Some(issuer) = absent_issuer {
        verdict.sentence =
            format!("{}; no host gets a certificate until {issuer} is healthy", verdict.sentence);
    }
    if verdict.level < Severity::Warning {
        verdict.word = VerdictWord::Degraded;
    }
    let has_expired = matches!(worst.state, CertificateState::Expired { .. });
    verdict.level = verdict.level.max(if has_expired { Severity::Critical } else { Severity::Warning });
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
    // The verdict has the worst one already.
    let told = usize::from(report.troubled > 0 || absent_issuer.is_some());
    why.because.extend(describe_report(report).into_iter().skip(told));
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

fn describe_certificate(NameCertificate { state, name, failure }: &NameCertificate) -> String {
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
