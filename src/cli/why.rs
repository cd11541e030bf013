//! Prints why a node, service, instance or operation is as it is.

use clap::Args;
use quorate_core::view::{Explanation, explain_subjects};
use serde_json::json;

use super::actions::write_call;
use super::client::ApiClient;
use super::show::fetch_view;
use super::table::{format_duration, indent_lines};
use crate::api::error::{ApiError, ErrorCode};
use crate::api::proto;
use crate::api::proto::service_service_client::ServiceServiceClient;
use crate::output_format::{OutputFormat, print, print_json};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate why web            a service
  quorate why web/0          one instance of it
  quorate why n2             a node
  quorate why 17             an operation
  quorate why cluster        the whole

Everything of that name is explained. node/n2, service/n2 and operation/17 mean one thing each.")]
pub(super) struct WhyArgs {
    /// A node, a service, SERVICE/ORDINAL, an operation's number or `cluster`; or node/NAME, service/NAME,
    /// operation/NUMBER
    subject: String,
}

pub(super) async fn show_why(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &WhyArgs,
) -> Result<(), ApiError> {
    let subject = &args.subject;
    let mut others = fetch_explanations(client, subject).await?;
    if others.is_empty() {
        return Err(ApiError::new(
            ErrorCode::NotFound,
            format!("there was no node, service, instance or operation {subject:?} then"),
            "",
        ));
    }
    let first = others.remove(0);
    match output {
        OutputFormat::Json if others.is_empty() => print_json(&first),
        OutputFormat::Json => {
            let mut told = serde_json::to_value(&first).unwrap_or_default();
            told["others"] = json!(others);
            print_json(&told)
        }
        OutputFormat::Table => {
            let texts: Vec<String> = std::iter::once(&first).chain(&others).map(why_text).collect();
            print(&texts.join("\n"))
        }
    }
}

async fn fetch_explanations(client: &mut ApiClient, subject: &str) -> Result<Vec<Explanation>, ApiError> {
    if client.past.is_asked() {
        let view = fetch_view(client, true).await?.view;
        return Ok(explain_subjects(&view, subject).iter().map(|why| Explanation::clone(why)).collect());
    }
    let mut answer =
        write_call!(client, ServiceServiceClient::why, proto::WhyRequest { subject: subject.to_owned() })?;
    let others = std::mem::take(&mut answer.others);
    let mut all: Vec<_> = [answer].into_iter().chain(others).map(explanation_from_proto).collect();
    for why in &mut all {
        if let Some(node) = why.subject.strip_prefix("node ") {
            why.because.extend(super::gossip::fetch_hint(client, node).await);
        }
    }
    Ok(all)
}

fn explanation_from_proto(answer: proto::WhyResponse) -> Explanation {
    Explanation {
        subject: answer.subject,
        verdict: answer.verdict,
        because: answer.because,
        evidence: answer
            .evidence
            .into_iter()
            .map(|item| quorate_core::view::EvidenceView {
                kind: item.kind,
                holds: item.holds,
                detail: item.detail,
                left_ms: item.left_ms,
            })
            .collect(),
        next: answer
            .next
            .into_iter()
            .map(|step| quorate_core::view::NextStepView {
                what: step.what,
                when_ms: step.when_ms,
                condition: Some(step.condition).filter(|condition| !condition.is_empty()),
            })
            .collect(),
    }
}

fn why_text(why: &Explanation) -> String {
    let verdict =
        why.subject.strip_prefix("job ").and_then(|job| why.verdict.strip_prefix(job)?.strip_prefix(": "));
    let mut text = format!("{}: {}\n", why.subject, indent_lines(verdict.unwrap_or(&why.verdict), 2));
    for line in &why.because {
        text.push_str(&format!("  because {}\n", indent_lines(line, 10)));
    }
    if !why.evidence.is_empty() {
        text.push_str("  it may start elsewhere once one of these holds:\n");
        for item in &why.evidence {
            let mark = if item.holds { 'x' } else { ' ' };
            let left = item.left_ms.map(|ms| format!(", in {}", format_duration(ms))).unwrap_or_default();
            text.push_str(&format!(
                "    [{mark}] {:<18} {}{left}\n",
                item.kind,
                indent_lines(&item.detail, 27)
            ));
        }
    }
    for step in &why.next {
        let when = step.when_ms.map(|ms| format!(" in {}", format_duration(ms))).unwrap_or_default();
        let condition = step.condition.as_ref().map(|text| format!(", if {text}")).unwrap_or_default();
        text.push_str(&format!("  next: {}{when}{condition}\n", indent_lines(&step.what, 8)));
    }
    text
}
