//! Shows the certificates of a front: a name without one, or with one that is about to expire, degrades the service.

use std::sync::Arc;

use quorate_model::certificates::{CertificateState, CertificatesReport, NameCertificate, PAIR_LABEL};
use quorate_model::ids::SlotId;
use quorate_model::job::format_utc;
use quorate_state::ServiceRecord;
use quorate_state::event::Severity;

use crate::context::ViewContext;
use crate::model::{Explanation, Headline, InstanceState, InstanceView, NextStepView};
use crate::wording::format_count;
use crate::words::VerdictWord;

/// The report of the running instance whose certificates are worst.
fn find_report<'a>(
    ctx: &ViewContext<'a>,
    record: &ServiceRecord,
    instances: &[Arc<InstanceView>],
) -> Option<&'a CertificatesReport> {
    record.spec.health.certificate_port.as_ref()?;
    let running = instances.iter().filter(|row| row.observed && row.state == InstanceState::Running);
    let reports = running.filter_map(|row| {
        let slot: SlotId = row.slot.parse().ok()?;
        let heard = ctx.input.observed.nodes.get(row.node.as_ref()?)?;
        heard.report.slots.get(&slot)?.instance.as_ref()?.certificates.as_deref()
    });
    reports.min_by_key(|report| report.worst.first().map(|certificate| certificate.state))
}

pub(super) fn add_to_verdict(
    ctx: &ViewContext<'_>,
    record: &ServiceRecord,
    instances: &[Arc<InstanceView>],
    verdict: &mut Headline,
) {
    let Some(report) = find_report(ctx, record, instances) else { return };
    let Some(worst) = report.worst.first().filter(|worst| worst.state.is_trouble()) else { return };
    verdict.sentence = format!("{}; {}", verdict.sentence, describe_certificate(worst));
    if report.troubled > 1 {
        let others = format_count(report.troubled - 1, "more name needs", "more names need");
        verdict.sentence = format!("{}; {others} a new certificate", verdict.sentence);
    }
    if verdict.level < Severity::Warning {
        verdict.word = VerdictWord::Degraded;
    }
    let has_expired = matches!(worst.state, CertificateState::Expired { .. });
    verdict.level = verdict.level.max(if has_expired { Severity::Critical } else { Severity::Warning });
}

pub(super) fn add_to_explanation(
    ctx: &ViewContext<'_>,
    record: &ServiceRecord,
    instances: &[Arc<InstanceView>],
    why: &mut Explanation,
) {
    let Some(report) = find_report(ctx, record, instances) else { return };
    // The verdict has the worst one already.
    why.because.extend(describe_report(report).into_iter().skip(usize::from(report.troubled > 0)));
    if report.troubled > 0 {
        let name = &record.spec.name;
        let issuer = record.spec.labels.get(PAIR_LABEL).map_or(name.as_str(), String::as_str);
        let condition = format!(
            "the name's DNS record leads to {name}, and ports 80 and 443 are open. An ACME client then tries again \
             by itself, or at once after: quorate restart {issuer}"
        );
        let what = "the certificate can be ordered".to_owned();
        why.next.push(NextStepView { what, when_ms: None, condition: Some(condition) });
    }
}

/// One line for each reported name, worst first.
pub(super) fn describe_report(report: &CertificatesReport) -> Vec<String> {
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
