//! Sends the notification of an incident to webhooks, programs and mailboxes. The caller decides when one is due.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use futures::future::join_all;
use http::Method;
use quorate_host::plugins::call_plugin;
use quorate_host::subprocess::{ProgramCall, find_program, run_program};
use quorate_model::config::NotifyReceiver;
use quorate_model::ids::NodeId;
use quorate_model::plugin::plugin_name;
use quorate_model::text::clean_line;
use quorate_state::ClusterRecord;
use quorate_state::incident::{Incident, IncidentStatus};
use quorate_state::incident_ledger::MessageNews;
use quorate_view::Severity;
use serde_json::{Value, json};

use crate::reporting::http_client::{DeliveryError, call_server};
use crate::reporting::smtp::send_mail;
use crate::reporting::webhook_requests::{quote_for_chat, shape_request};

const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// The receivers that have asked for a pause, each with its end and the error to report meanwhile.
pub type PausedReceivers = BTreeMap<String, (Instant, String, NotifyReceiver)>;

/// Sends the notification concurrently to all receivers that have not had it. Returns the outcome for each.
pub async fn notify_receivers(
    receivers: &[(String, NotifyReceiver)],
    cluster: &ClusterRecord,
    node: &NodeId,
    incident: &Incident,
    news: &MessageNews,
    paused: &mut PausedReceivers,
) -> Vec<(String, Result<(), String>)> {
    let message = &build_message(cluster, node, incident, news);
    let due = receivers.iter().filter(|(name, _)| !incident.delivery.reached.contains(name));
    let mut sending = Vec::new();
    let mut outcomes = Vec::new();
    // A pause does not apply to a new address under the same name.
    paused.retain(|_, (until, _, asker)| {
        *until > Instant::now() && receivers.iter().any(|(_, receiver)| *receiver == *asker)
    });
    let is_urgent = incident.notification.level == Severity::Critical
        && matches!(incident.notification.status, IncidentStatus::Firing | IncidentStatus::Worse);
    for (name, receiver) in due {
        match paused.get(name) {
            Some((_, why, _)) => outcomes.push((name.clone(), Err(why.clone()))),
            None => sending.push(async move {
                (name.clone(), receiver, send_message(receiver, message, is_urgent).await)
            }),
        }
    }
    for (name, receiver, outcome) in join_all(sending).await {
        let outcome = outcome.map_err(|DeliveryError { mut message, retry_after, body, .. }| {
            if !body.is_empty() {
                tracing::error!("{name} says: {:.300}", clean_line(&body));
            }
            if let Some(pause) = retry_after {
                message = format!("{message}, and asked for a pause of {:.0} s", pause.as_secs_f64());
                paused.insert(name.clone(), (Instant::now() + pause, message.clone(), receiver.clone()));
            }
            message
        });
        outcomes.push((name, outcome));
    }
    outcomes
}

/// The name of a cluster that was given none.
pub const DEFAULT_CLUSTER_NAME: &str = "quorate";

/// Many clusters have the default name, so the start of the id tells them apart.
fn label_cluster(cluster: &ClusterRecord) -> String {
    if cluster.name == DEFAULT_CLUSTER_NAME {
        format!("{} {:.6}", cluster.name, cluster.id.0)
    } else {
        cluster.name.clone()
    }
}

fn build_message(cluster: &ClusterRecord, node: &NodeId, incident: &Incident, news: &MessageNews) -> Value {
    let notification = &incident.notification;
    let word = match notification.status {
        _ if news.reminder => "REMINDER",
        IncidentStatus::Better | IncidentStatus::Resolved if news.afterwards => "REPORT",
        IncidentStatus::Firing if notification.level == Severity::Critical => "CRITICAL",
        IncidentStatus::Firing => "WARNING",
        IncidentStatus::Worse if notification.level == Severity::Critical => "CRITICAL, WORSE",
        IncidentStatus::Worse => "WORSE",
        IncidentStatus::Better => "RECOVERED",
        IncidentStatus::Resolved => "RESOLVED",
        IncidentStatus::Test => "TEST",
    };
    let title = format!("[{}] {word}: {}", label_cluster(cluster), notification.summary);
    json!({
        "incident": format!("{}-{}", cluster.id, incident.number),
        "sequence": notification.sequence,
        "status": notification.status,
        "level": notification.level,
        "cluster": cluster.name,
        "node": node,
        "began_at": incident.began_at,
        "at": notification.at,
        "alerts": incident.told,
        "down": news.down,
        "recovered": news.recovered,
        "afterwards": news.afterwards,
        "reminder": news.reminder,
        "text": quote_for_chat(&format!("{title}\n{}", notification.details)),
        "title": title,
        "details": notification.details,
    })
}

async fn send_message(
    receiver: &NotifyReceiver,
    message: &Value,
    is_urgent: bool,
) -> Result<(), DeliveryError> {
    let text_of = |field: &str| message[field].as_str().unwrap_or_default().to_owned();
    let (command, input) = match receiver {
        NotifyReceiver::Webhook(target, format) => {
            let (request, body) = shape_request(target, *format, message, is_urgent);
            return call_server(Method::POST, &request, body, SEND_TIMEOUT)
                .await
                .map(drop)
                .map_err(|error| error.conceal(target));
        }
        NotifyReceiver::Smtp(receiver) => {
            return send_mail(receiver, &text_of("title"), text_of("details")).await;
        }
        NotifyReceiver::Command(command) => (command, format!("{message}\n")),
        NotifyReceiver::Mail(to, command) => {
            (command, format_mail(to, &text_of("title"), &text_of("details")))
        }
    };
    let (program, arguments) = command.split_first().ok_or_else(|| "its command is empty".to_owned())?;
    if let Some(name) = plugin_name(program) {
        return call_plugin::<Value>(
            name,
            "notify",
            json!({"arguments": arguments, "notification": message}),
            SEND_TIMEOUT,
        )
        .await
        .map(drop)
        .map_err(DeliveryError::from);
    }
    let variables = [
        ("QUORATE_INCIDENT", "incident"),
        ("QUORATE_STATUS", "status"),
        ("QUORATE_TITLE", "title"),
        ("QUORATE_DETAILS", "details"),
    ];
    let found = find_program(program).ok_or_else(|| format!("{program} is not installed"))?;
    let mut call = ProgramCall { input, ..ProgramCall::new(found).args(arguments) };
    call.command.envs(variables.map(|(name, field)| (name, text_of(field))));
    let output = run_program(call, SEND_TIMEOUT).await.map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    // The program's output may hold credentials, and the error is shown to viewers.
    tracing::error!("{program} says: {}", output.describe_output());
    Err(format!("{program} failed ({}); the node's log has its output", output.status).into())
}

/// Subject and text are encoded, so that no line is too long and nothing in them becomes a header.
fn format_mail(to: &str, mut subject: &str, text: &str) -> String {
    let mut words = Vec::new();
    while !subject.is_empty() {
        let (word, rest) = subject.split_at(subject.floor_char_boundary(39));
        words.push(format!("=?utf-8?B?{}?=", BASE64_STANDARD.encode(word)));
        subject = rest;
    }
    let lines: Vec<String> =
        text.replace('\n', "\r\n").as_bytes().chunks(57).map(|line| BASE64_STANDARD.encode(line)).collect();
    format!(
        "To: {to}\nSubject: {}\nAuto-Submitted: auto-generated\nMIME-Version: 1.0\n\
         Content-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: base64\n\n{}\n",
        words.join("\n "),
        lines.join("\n")
    )
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::ClusterId;

    use super::*;

    #[test]
    fn only_the_default_name_is_followed_by_the_id() {
        for (name, label) in [(DEFAULT_CLUSTER_NAME, "quorate 012345"), ("shop", "shop")] {
            let id = ClusterId("0123456789".to_owned());
            let cluster = ClusterRecord { id, name: name.to_owned(), ..ClusterRecord::default() };
            assert_eq!(label_cluster(&cluster), label);
        }
    }
}
