//! Words recoveries and reports, and has the phrases that all messages share.

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::units::{Millis, WallMs};
use quorate_state::event::Severity;
use quorate_state::incident_ledger::{AlertAspect, AlertTopic};

use super::findings::should_serve;
use crate::model::cluster::ClusterView;
use crate::trouble::incidents::list_losses;
use crate::trouble::problem::ProblemKind;
use crate::wording::phrases::{format_job_time, join_some, round_to_seconds};

const MAX_LISTED: usize = 8;
pub(super) const MAX_TITLE: usize = 200;

pub(super) struct EndedTopic {
    pub topic: AlertTopic,
    pub since: WallMs,
    pub until: WallMs,
    /// If it was flapping: how often this node has seen it fall.
    pub flaps: Option<usize>,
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

pub(super) fn name_with_verb(names: Vec<&str>, one: &str, many: &str) -> Option<String> {
    let verb = if names.len() == 1 { one } else { many };
    (!names.is_empty()).then(|| format!("{} {verb}", join_some(names)))
}

/// Returns at most `limit` characters. Only a word that takes more than half of them is split.
pub(super) fn shorten_at_word(text: &str, limit: usize) -> String {
    if text.chars().count() <= limit {
        return text.to_owned();
    }
    let beginning: String = text.chars().take(limit.saturating_sub(3)).collect();
    let end = beginning.rfind(' ').filter(|at| *at >= beginning.len() / 2).unwrap_or(beginning.len());
    format!("{}...", beginning[..end].trim_end_matches([',', ';', ':', '.']))
}

/// Adds a clause to a title, and shortens the title to make room for it.
pub(super) fn append_clause(title: &str, clause: &str) -> String {
    let clause = shorten_at_word(clause, MAX_TITLE * 2 / 3);
    format!("{}; {clause}", shorten_at_word(title, MAX_TITLE - 2 - clause.chars().count()))
}

pub(super) fn limit_lines(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > MAX_LISTED {
        lines.truncate(MAX_LISTED);
        lines.push("For the rest, run `quorate incidents`.".to_owned());
    }
    lines
}

pub(super) fn group_in_order<K: PartialEq, V>(items: impl Iterator<Item = (K, V)>) -> Vec<(K, Vec<V>)> {
    let mut groups: Vec<(K, Vec<V>)> = Vec::new();
    for (key, item) in items {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, group)) => group.push(item),
            None => groups.push((key, vec![item])),
        }
    }
    groups
}

pub(super) fn has_visitors(view: &ClusterView, name: &ServiceName) -> bool {
    view.services.get(name).is_some_and(|row| row.traffic.is_some())
}

/// A title names only a few services, so those that have visitors come first.
pub(super) fn rank_topic(view: &ClusterView, topic: &AlertTopic) -> u8 {
    u8::from(!topic.down_service().is_some_and(|name| has_visitors(view, name)))
}

/// Such as `db and shop stop unless the other nodes have a quorum`.
pub(super) fn describe_stops(view: &ClusterView, services: &[&ServiceName]) -> Option<String> {
    let impact = name_with_verb(services.iter().map(|name| name.as_str()).collect(), "stops", "stop")?;
    let condition = if view.standing.others_may_decide { "unless the other nodes have" } else { "without" };
    Some(format!("{impact} {condition} a quorum"))
}

/// Returns what is well again, and its predicate in the singular and the plural.
fn word_end(view: &ClusterView, end: &EndedTopic) -> (String, [&'static str; 2]) {
    const IN_ORDER: [&str; 2] = ["is in order again", "are in order again"];
    const STOPPED: [&str; 2] = ["was stopped or deleted", "were stopped or deleted"];
    const BACK: [&str; 2] = ["is back", "are back"];
    let name = end.name().to_owned();
    let parts = Vec::from_iter(end.topic.key.split('/'));
    match (&end.topic.aspect, parts.as_slice()) {
        (AlertAspect::Quorum, _) => ("the quorum".to_owned(), BACK),
        (AlertAspect::Outage(service), _) if end.serves_again(view) && has_failing_site(view, service) => {
            (name, ["is up again, but only in part,", "are up again, but only in part,"])
        }
        (AlertAspect::Item { kind, name: item }, _) if let Some(what) = name_item(kind, item, &parts) => {
            (what, IN_ORDER)
        }
        (AlertAspect::Outage(_), _) if end.serves_again(view) => (name, ["is up again", "are up again"]),
        (AlertAspect::Outage(_), _) => (name, STOPPED),
        (AlertAspect::Absence, _) => {
            match view.nodes.values().find(|node| node.name.as_str() == end.name()) {
                Some(node) if node.observed => (name, BACK),
                Some(_) => (name, ["is no longer missed", "are no longer missed"]),
                None => (name, ["was removed", "were removed"]),
            }
        }
        (_, ["service", _]) => {
            match view.services.values().find(|row| row.name.as_str() == end.name() && !row.stopped) {
                Some(row) if row.verdict.level < Severity::Warning => {
                    (name, ["is healthy again", "are healthy again"])
                }
                Some(_) => (name, ["has one problem fewer", "have one problem fewer"]),
                None => (name, STOPPED),
            }
        }
        (AlertAspect::Repeats, ["node", _]) => (name, ["is stable again", "are stable again"]),
        (_, parts) => (name_alert_subject(parts), IN_ORDER),
    }
}

fn has_failing_site(view: &ClusterView, service: &ServiceName) -> bool {
    view.services.get(service).is_some_and(|row| row.sites.iter().any(|site| site.has_own_trouble()))
}

fn name_item(kind: &str, item: &str, parts: &[&str]) -> Option<String> {
    Some(match (ProblemKind::from(kind), parts) {
        (ProblemKind::Certificate, _) => format!("the certificate of {item}"),
        (ProblemKind::FailedRequests, _) => item.to_owned(),
        (ProblemKind::LowDisk, [_, node, _]) => format!("the disk of {item} on {node}"),
        (ProblemKind::Receiver, _) => format!("the receiver {item}"),
        _ => return None,
    })
}

/// Takes the parts of an alert's key, because the ledger keeps nothing else of a problem.
fn name_alert_subject(parts: &[&str]) -> String {
    match parts {
        ["node", node] => format!("the state of {node}"),
        ["node", node, "disk" | "low_disk" | "slow_disk"] => format!("the disk of {node}"),
        ["node", node, "low_memory"] => format!("the memory of {node}"),
        ["node", node, "overload"] => format!("the load of {node}"),
        ["node", node, "notify"] => format!("alerting from {node}"),
        ["node", node, "clone"] => format!("the identity of {node}"),
        ["node", node, "missing_image"] => format!("the supply of images to {node}"),
        ["node", node, "missed_write"] => format!("the trace of disk writes on {node}"),
        ["node", node, "names" | "egress" | "distance"] => format!("the network of {node}"),
        ["node", node, part @ ("clock" | "log" | "address")] => format!("the {part} of {node}"),
        ["node" | "plugin", node, program] => format!("{program} on {node}"),
        ["service", name, .., "backup"] | ["backup", name] => format!("the backup of {name}"),
        ["service", name, "data"] => format!("the protection of the data of {name}"),
        [kind @ ("job" | "token"), name] => format!("the {kind} {name}"),
        ["receivers"] => "the delivery of messages".to_owned(),
        ["backup"] => "the cluster's backup".to_owned(),
        ["links", ..] => "the network".to_owned(),
        ["parent"] => "the link to the parent cluster".to_owned(),
        _ => "the cluster's state".to_owned(),
    }
}

/// Such as `web is up again after 59 s; n2 is back after 2 min`.
pub(super) fn summarise_recovery(view: &ClusterView, ended: &[EndedTopic]) -> String {
    let mut ended = Vec::from_iter(ended);
    ended.sort_by_key(|end| !end.serves_again(view));
    let (settled, ended): (Vec<_>, Vec<_>) = ended.into_iter().partition(|end| end.flaps.is_some());
    let settled = group_in_order(settled.into_iter().map(|end| (&end.topic.key, word_end(view, end).0)));
    let settled = name_with_verb(
        settled.iter().map(|(_, names)| names[0].as_str()).collect(),
        "has settled",
        "have settled",
    );
    let groups = group_in_order(ended.into_iter().map(|end| {
        let (name, predicate) = word_end(view, end);
        (predicate, (name, end.length()))
    }));
    let clauses = groups.iter().filter_map(|([one, many], ends)| {
        let longest = ends.iter().map(|(_, length)| *length).max()?;
        let distinct = group_in_order(ends.iter().map(|(name, _)| (name.as_str(), ())));
        let what = name_with_verb(distinct.into_iter().map(|(name, _)| name).collect(), one, many)?;
        Some(format!("{what} after {}", format_length(longest)))
    });
    Vec::from_iter(clauses.chain(settled)).join("; ")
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

/// Says which writes were lost since the earliest of these beginnings. A loss within `max_loss` raises no alert, so
/// nothing else would mention it. Each line has its time, because the next message of the same failure may repeat it.
pub(super) fn describe_losses(view: &ClusterView, beginnings: impl Iterator<Item = WallMs>) -> Vec<String> {
    let losses = beginnings.min().into_iter().flat_map(|since| list_losses(view, since));
    let lines = losses
        .filter(|loss| !loss.uncertain)
        .map(|loss| format!("At {}, {}.", format_job_time(loss.at, "UTC"), loss.describe()));
    limit_lines(lines.collect())
}

/// Outages that began and ended at about the same time share a line.
pub(super) fn describe_ends(ended: &[EndedTopic]) -> Vec<String> {
    let is_near = |one: WallMs, other: WallMs| one.0.abs_diff(other.0) <= 10_000;
    let outages = || ended.iter().filter(|end| end.topic.down_service().is_some() && end.flaps.is_none());
    let groups = group_in_order(outages().map(|end| {
        (outages().position(|other| is_near(other.since, end.since) && is_near(other.until, end.until)), end)
    }));
    let lines = groups.iter().filter_map(|(_, ends)| {
        let what = name_with_verb(
            ends.iter().map(|end| end.name()).collect(),
            "was down for",
            "were down for up to",
        )?;
        let length = format_length(ends.iter().map(|end| end.length()).max()?);
        let since = format_job_time(ends.iter().map(|end| end.since).min()?, "UTC");
        Some(format!("{what} {length}, from {since}."))
    });
    let flaps = ended.iter().max_by_key(|end| end.flaps).and_then(|end| {
        // A node that has restarted meanwhile has not seen them all.
        let times = Some(end.flaps?)
            .filter(|count| *count > 2)
            .map(|count| format!(" {count} times"))
            .unwrap_or_default();
        Some(format!(
            "It came and went{times}, and has stayed away since {}.",
            format_job_time(end.until, "UTC")
        ))
    });
    limit_lines(lines.chain(flaps).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_title_is_cut_between_words_and_keeps_its_last_clause() {
        let title = append_clause(&"caf\u{e9}teria ".repeat(40), "web is still down");
        assert!(title.ends_with("teria...; web is still down"), "{title}");
        assert!(title.chars().count() <= MAX_TITLE);
    }
}
