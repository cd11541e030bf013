//! `quorate why`: explains the state of a node, service, instance or operation.

use std::sync::Arc;

use clap::Args;
use quorate_formats::events::read_subject;
use quorate_formats::verdicts::{without_job_name, without_service_name};
use quorate_model::event_kinds::EventSubject;
use quorate_proto as proto;
use quorate_proto::ListMembersRequest;
use quorate_proto::error::ApiError;
use quorate_proto::gossip_service_client::GossipServiceClient;
use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_view::{ClusterView, Decision, Explanation, explain_subjects};
use serde_json::json;

use crate::choices::{add_decisions, concerns_subject, fetch_background, fetch_decisions, format_decisions};
use crate::client::{ApiClient, write_call};
use crate::fetch::{fetch_local_table, fetch_view};
use crate::output_format::{OutputFormat, print, print_json};
use crate::replacement::describe_replacement;
use crate::table::{format_duration, indent_lines};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate why web            a service
  quorate why web/0          one instance of it
  quorate why n2             a node
  quorate why 17             an operation
  quorate why cluster        the whole cluster

If a name matches several objects, all are explained. To select one, add its type: node/n2,
service/n2 or operation/17.")]
pub struct WhyArgs {
    /// A node, a service, a project, SERVICE/ORDINAL, an operation's number or `cluster`; or node/NAME, service/NAME,
    /// operation/NUMBER
    subject: String,
}

pub(super) async fn show_why(client: &mut ApiClient, args: &WhyArgs) -> Result<(), ApiError> {
    let subject = &args.subject;
    let (mut others, decisions, view) = fetch_answer(client, subject).await?;
    if others.is_empty() {
        return Err(ApiError::not_found(
            format!("there was no node, service, instance or operation {subject:?} then"),
            "",
        ));
    }
    let subjects: Vec<EventSubject> = others.iter().map(read_explained_subject).collect();
    let first = others.remove(0);
    match client.output {
        OutputFormat::Json if others.is_empty() && decisions.is_empty() => print_json(&first),
        OutputFormat::Json => {
            let mut object = serde_json::to_value(&first).unwrap_or_default();
            if !others.is_empty() {
                object["others"] = json!(others);
            }
            add_decisions(&mut object, &decisions);
            print_json(&object)
        }
        OutputFormat::Table => {
            let reasons = Vec::from_iter(std::iter::once(&first).chain(&others).map(why_text)).join("\n");
            let mut texts = vec![reasons];
            if !decisions.is_empty() {
                texts
                    .push(format!("{}\n", format_decisions(&decisions, &subjects, view.as_ref()).trim_end()));
            }
            for subject in &subjects {
                if let EventSubject::Node(node) = subject
                    && !client.past.is_asked()
                    && let Ok(fetched) = fetch_local_table(client, proto::ViewTable::Nodes).await
                {
                    texts.extend(describe_replacement(&fetched.view, node.as_str()));
                }
            }
            print(&texts.join("\n"))
        }
    }
}

/// Returns the explanation of everything that has this name, the decisions that concern any of it, and the view
/// on which their words depend.
async fn fetch_answer(
    client: &mut ApiClient,
    subject: &str,
) -> Result<(Vec<Explanation>, Vec<Arc<Decision>>, Option<ClusterView>), ApiError> {
    if client.past.is_asked() {
        let view = fetch_view(client, true).await?.view;
        let all: Vec<_> =
            explain_subjects(&view, subject).iter().map(|why| Explanation::clone(why)).collect();
        let decisions =
            view.decisions.iter().filter(|decision| concerns_any(decision, &all)).cloned().collect();
        return Ok((all, decisions, Some(view)));
    }
    let all = fetch_explanations(client, subject).await?;
    let decisions = fetch_decisions(client, |decision| concerns_any(decision, &all)).await;
    let view = fetch_background(client, &decisions).await;
    Ok((all, decisions, view))
}

fn concerns_any(decision: &Decision, explanations: &[Explanation]) -> bool {
    explanations.iter().any(|why| concerns_subject(decision, &read_explained_subject(why)))
}

fn read_explained_subject(why: &Explanation) -> EventSubject {
    // An instance is named with its token, and a decision names its slot.
    read_subject(why.subject.split('@').next().unwrap_or_default())
}

async fn fetch_explanations(client: &mut ApiClient, subject: &str) -> Result<Vec<Explanation>, ApiError> {
    let mut answer =
        write_call!(client, ServiceServiceClient::why, proto::WhyRequest { subject: subject.to_owned() })?;
    let others = std::mem::take(&mut answer.others);
    let mut all: Vec<_> = [answer].into_iter().chain(others).map(explanation_from_proto).collect();
    for why in &mut all {
        if let EventSubject::Node(node) = read_subject(&why.subject) {
            why.because.extend(fetch_hint(client, node.as_str()).await);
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
            .map(|item| quorate_view::EvidenceView {
                kind: item.kind.as_str().into(),
                holds: item.holds,
                detail: item.detail,
                left_ms: item.left_ms,
            })
            .collect(),
        next: answer
            .next
            .into_iter()
            .map(|step| quorate_view::NextStepView {
                what: step.what,
                when_ms: step.when_ms,
                condition: Some(step.condition).filter(|condition| !condition.is_empty()).map(Into::into),
            })
            .collect(),
    }
}

fn why_text(why: &Explanation) -> String {
    let verdict = without_service_name(&why.subject, without_job_name(&why.subject, &why.verdict));
    let mut text = format!("{}: {}\n", why.subject, indent_lines(verdict, 2));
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

/// Describes why gossip suspects a node. Returns `None` if the node is alive or gossip is off.
async fn fetch_hint(client: &mut ApiClient, node: &str) -> Option<String> {
    let members = vec![node.to_owned()];
    let status = "suspect|failed".to_owned();
    let request = ListMembersRequest { members, status, ..Default::default() };
    let member = write_call!(client, GossipServiceClient::list_members, request).ok()?.items.pop()?;
    let accusers = if member.accusers.is_empty() { "others".to_owned() } else { member.accusers.join(", ") };
    let status = member.status;
    let age = format_duration(member.age_ms);
    Some(format!(
        "gossip has listed it as {status} for {age}: {accusers} got no answer; this is only a hint, and triggers no failover"
    ))
}
