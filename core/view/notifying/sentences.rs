//! Words the falls and recoveries of a message.

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::text::clean_line;
use quorate_model::units::{Millis, WallMs};
use quorate_state::incident_ledger::{AlertAspect, AlertTopic};

use super::findings::should_serve;
use super::watch::TopicSpell;
use crate::alerts::find_alerts;
use crate::model::ClusterView;
use crate::wording::{format_count, format_job_time, join_some, round_to_seconds};

const MAX_LISTED: usize = 20;

pub(super) struct EndedTopic {
    pub topic: AlertTopic,
    pub since: WallMs,
    pub until: WallMs,
}

impl EndedTopic {
    fn length(&self) -> Millis {
        self.until.duration_since(self.since)
    }

    /// An outage also ends when an operator stops or deletes the service.
    pub fn serves_again(&self, view: &ClusterView) -> bool {
        self.topic
            .down_service()
            .and_then(|name| view.services.get(name))
            .is_some_and(|row| should_serve(row))
    }

    /// The key without its kind, such as `n2` for `node/n2`.
    fn name(&self) -> &str {
        self.topic.key.split_once('/').map_or(self.topic.key.as_str(), |(_, name)| name)
    }
}

pub(super) fn format_length(length: Millis) -> String {
    round_to_seconds(length).format_rounded()
}

fn name_with_verb(names: Vec<&str>, one: &str, many: &str) -> Option<String> {
    let verb = if names.len() == 1 { one } else { many };
    (!names.is_empty()).then(|| format!("{} {verb}", join_some(names)))
}

fn describe_cause(spell: &TopicSpell) -> &str {
    spell.finding.crash.as_ref().unwrap_or(&spell.finding.cause)
}

/// Such as `db and web are down: n2 is lost`. The first topic is the cause.
pub(super) fn summarise_fall(fallen: &[(&AlertTopic, &TopicSpell)]) -> String {
    let cause = fallen.first().map_or("", |(_, spell)| describe_cause(spell));
    let down = fallen.iter().filter_map(|(topic, _)| Some(topic.down_service()?.as_str()));
    match name_with_verb(down.collect(), "is down", "are down") {
        Some(impact) => format!("{impact}: {cause}"),
        None => cause.to_owned(),
    }
}

/// Such as `db and shop stop unless the other nodes have a quorum`.
pub(super) fn describe_stops(view: &ClusterView, services: &[&ServiceName]) -> Option<String> {
    let impact = name_with_verb(services.iter().map(|name| name.as_str()).collect(), "stops", "stop")?;
    let condition = if view.standing.others_may_decide { "unless the other nodes have" } else { "without" };
    Some(format!("{impact} {condition} a quorum"))
}

pub(super) fn describe_outages(fallen: &[(&AlertTopic, &TopicSpell)]) -> Vec<String> {
    let lines = fallen.iter().filter_map(|(topic, spell)| {
        let since = format_job_time(spell.since, "UTC");
        Some(format!("{} has been down since {since}: {:.300}", topic.down_service()?, describe_cause(spell)))
    });
    lines.take(MAX_LISTED).collect()
}

/// Such as `web is up again after 59 s; n2 is back after 2 min`.
pub(super) fn summarise_recovery(view: &ClusterView, ended: &[EndedTopic]) -> String {
    let mut clauses = Vec::new();
    let (served, others): (Vec<&EndedTopic>, Vec<&EndedTopic>) =
        ended.iter().partition(|end| end.serves_again(view));
    let longest = served.iter().map(|end| end.length()).max().unwrap_or_default();
    let names = name_with_verb(served.iter().map(|end| end.name()).collect(), "is", "are");
    clauses.extend(names.map(|names| format!("{names} up again after {}", format_length(longest))));
    for end in others {
        let what = match end.topic.aspect {
            AlertAspect::Quorum => "the quorum is back".to_owned(),
            AlertAspect::Outage(_) => format!("{} was stopped or deleted", end.name()),
            AlertAspect::Absence
                if view.nodes.values().any(|node| node.name.as_str() == end.name() && node.observed) =>
            {
                format!("{} is back", end.name())
            }
            _ => format!("the problem of {} is over", end.topic.key),
        };
        let clause = format!("{what} after {}", format_length(end.length()));
        if !clauses.contains(&clause) {
            clauses.push(clause);
        }
    }
    clauses.join("; ")
}

/// Such as `web was down for about 78 s; n1 was off or restarting`.
pub(super) fn summarise_report(missed: &[EndedTopic], restarted: &[&NodeId]) -> String {
    let length = format_length(missed.iter().map(EndedTopic::length).max().unwrap_or_default());
    let down = missed.iter().filter(|end| end.topic.down_service().is_some()).map(EndedTopic::name);
    let hosts = restarted.iter().map(|node| node.as_str()).collect();
    let cause = name_with_verb(hosts, "was off or restarting", "were off or restarting")
        .unwrap_or_else(|| "the cluster had no quorum".to_owned());
    let knows_cause = !restarted.is_empty() || missed.iter().any(|end| end.topic.is_loss());
    match name_with_verb(down.collect(), "was down", "were down") {
        Some(impact) if knows_cause => format!("{impact} for about {length}: {cause}"),
        Some(impact) => format!("{impact} for about {length}"),
        None => format!("{cause} for about {length}"),
    }
}

pub(super) fn describe_ends(ended: &[EndedTopic]) -> Vec<String> {
    let lines = ended.iter().map(|end| {
        let what = match end.topic.down_service() {
            Some(name) => format!("{name} was down for"),
            None => format!("The alert {} lasted", end.topic.key),
        };
        format!("{what} {}, from {}.", format_length(end.length()), format_job_time(end.since, "UTC"))
    });
    lines.take(MAX_LISTED).collect()
}

/// Returns these lines, followed by the verdict and a line for each alert.
pub(super) fn write_details(view: &ClusterView, mut lines: Vec<String>) -> String {
    let mut alerts = find_alerts(view);
    alerts.retain(|alert| !alert.quiet && alert.silenced_by.is_none());
    lines.push(format!("{:.2000}", view.verdict.sentence));
    lines.extend(
        alerts.iter().take(MAX_LISTED).map(|alert| format!("- [{}] {:.1500}", alert.key, alert.text)),
    );
    if alerts.len() > MAX_LISTED {
        lines.push(format!("- and {}", format_count(alerts.len() - MAX_LISTED, "more alert", "more alerts")));
    }
    Vec::from_iter(lines.iter().map(|line| clean_line(line))).join("\n")
}
