//! Words a message about what has failed. It is read on a phone, so it says each thing once.

use quorate_model::ids::ServiceName;
use quorate_state::incident_ledger::{AlertAspect, AlertTopic};

use super::sentences::{
    MAX_TITLE, append_clause, group_in_order, limit_lines, name_with_verb, rank_topic, shorten_at_word,
};
use super::watch::TopicSpell;
use crate::model::cluster::ClusterView;
use crate::trouble::problem::{ProblemKind, ProblemSubject};
use crate::wording::phrases::format_job_time;

const MAX_CAUSE: usize = 400;

type FallenTopic<'a> = (&'a AlertTopic, &'a TopicSpell);

fn find_workload(spell: &TopicSpell) -> Option<&ServiceName> {
    match &spell.finding.subject {
        ProblemSubject::Service(name) | ProblemSubject::Job(name) => Some(name),
        _ => None,
    }
}

fn describe_cause((topic, spell): FallenTopic<'_>) -> String {
    let finding = &spell.finding;
    let cause = finding
        .crash
        .as_ref()
        .filter(|_| topic.aspect != AlertAspect::DoubleRun)
        .map_or(&finding.cause, |crash| &crash.cause);
    match &finding.subject {
        ProblemSubject::Node(node) if topic.is_loss() && !spell.is_present => format!("{node} was away"),
        ProblemSubject::Service(name) => {
            let rest = cause.strip_prefix(&format!("{name}: "));
            let rest = rest.filter(|rest| {
                topic.down_service().is_some()
                    || finding.site.is_some()
                    || rest.starts_with(&format!("{name}/"))
            });
            rest.unwrap_or(cause.as_str()).to_owned()
        }
        _ => cause.clone(),
    }
}

/// Returns the title and the details. The first topic is the cause.
pub(super) fn word_fall(view: &ClusterView, fallen: &[FallenTopic<'_>]) -> (String, Vec<String>) {
    let mut topics = fallen.to_vec();
    let has_outage = topics.iter().any(|(topic, _)| topic.down_service().is_some());
    let blames_host = topics.first().is_some_and(|(topic, spell)| {
        topic.is_loss()
            || (topic.aspect == AlertAspect::Repeats
                && matches!(spell.finding.subject, ProblemSubject::Node(_)))
    });
    if has_outage {
        topics.sort_by_key(|(topic, _)| {
            (!topic.is_loss(), topic.down_service().is_none(), rank_topic(view, topic))
        });
    }
    let mut shown: Vec<FallenTopic<'_>> = Vec::new();
    let mut degraded = Vec::new();
    for (topic, spell) in topics {
        let service = find_workload(spell).and_then(|name| view.services.get(name));
        let is_same = |(other, its): &FallenTopic<'_>| match &topic.aspect {
            AlertAspect::Item { kind, .. } => {
                let is_explained = other.key == topic.key && other.down_service().is_some();
                (spell.finding.site.is_some() && its.finding.site == spell.finding.site)
                    || (is_explained
                        && matches!(
                            kind.as_str().into(),
                            ProblemKind::FailedRequests | ProblemKind::UnfitStandby
                        ))
            }
            _ => other.key == topic.key && !matches!(other.aspect, AlertAspect::Item { .. }),
        };
        let is_repeated =
            shown.iter().any(is_same) || (has_outage && service.is_some_and(|row| row.is_helper()));
        if is_repeated && topic.aspect != AlertAspect::DoubleRun {
            continue;
        }
        if blames_host && spell.finding.is_degraded && spell.finding.crash.is_none() {
            degraded.extend(find_workload(spell).map(ServiceName::as_str));
        } else {
            shown.push((topic, spell));
        }
    }
    let mut title = write_title(&shown);
    let mut degraded = name_with_verb(degraded, "is degraded", "are degraded");
    if let Some(clause) = degraded.take_if(|_| !has_outage) {
        title = append_clause(&title, &clause);
    }
    // Outages whose causes read alike but for the name of the service share a line.
    let groups = group_in_order(shown.iter().map(|&(topic, spell)| {
        let cause = describe_cause((topic, spell));
        let shared = topic.down_service().map(|name| cause.replace(&format!("{name}/"), ""));
        ((shared.is_some(), shared.unwrap_or(cause)), (topic, spell))
    }));
    let mut lines =
        limit_lines(groups.iter().filter_map(|(_, group)| describe_group(view, group, &title)).collect());
    lines.extend(degraded.map(|clause| format!("{clause}.")));
    (title, lines)
}

/// Such as `db and web are down: n2 is lost`, followed by the new alerts of other subjects.
fn write_title(shown: &[FallenTopic<'_>]) -> String {
    let Some(&first) = shown.first() else { return String::new() };
    let cause = describe_cause(first);
    let down = shown.iter().filter_map(|(topic, _)| Some(topic.down_service()?.as_str()));
    let title = match name_with_verb(down.collect(), "is down", "are down") {
        Some(impact) => format!("{impact}: {cause}"),
        None => cause,
    };
    let others = shown.iter().filter(|(topic, spell)| {
        let is_apart = matches!(topic.aspect, AlertAspect::Item { .. }) && *topic != first.0;
        topic.down_service().is_none() && (is_apart || spell.finding.subject != first.1.finding.subject)
    });
    let others = group_in_order(others.map(|&(topic, spell)| (&spell.finding.subject, (topic, spell))));
    let Some((_, next)) = others.first() else { return shorten_at_word(&title, MAX_TITLE) };
    let more = if others.len() > 1 { format!(" (and {} more)", others.len() - 1) } else { String::new() };
    append_clause(&title, &format!("also: {}{more}", shorten_at_word(&describe_cause(next[0]), 76)))
}

/// Says what the title leaves out, and what to do next.
fn describe_group(view: &ClusterView, group: &[FallenTopic<'_>], title: &str) -> Option<String> {
    let &(topic, spell) = group.first()?;
    if topic.aspect == AlertAspect::Quorum {
        return Some(shorten_at_word(&view.verdict.sentence, 2 * MAX_CAUSE));
    }
    let since = format_job_time(group.iter().map(|(_, spell)| spell.since).min()?, "UTC");
    let down = group.iter().filter_map(|(topic, _)| Some(topic.down_service()?.as_str()));
    let impact =
        name_with_verb(down.collect(), "has", "have").map(|names| format!("{names} been down since {since}"));
    let cause = Some(describe_cause((topic, spell))).filter(|cause| !title.contains(cause.as_str()));
    let facts =
        Vec::from_iter(impact.into_iter().chain(cause.map(|cause| shorten_at_word(&cause, MAX_CAUSE))));
    let mut line = if facts.is_empty() { String::new() } else { facts.join(": ") + ". " };
    let finding = &spell.finding;
    line += "Next: ";
    let remedy = finding.remedy.as_ref().or(finding.crash.as_ref().map(|crash| &crash.remedy));
    line += &match (remedy, &finding.subject) {
        (Some(remedy), _) => shorten_at_word(remedy, MAX_CAUSE),
        (None, ProblemSubject::Service(name) | ProblemSubject::Job(name)) => format!("quorate why {name}"),
        (None, ProblemSubject::Node(node)) => format!("quorate why {node}"),
        (None, _) => "quorate status".to_owned(),
    };
    let runbook =
        group.iter().find_map(|(_, spell)| view.find_deployments(find_workload(spell)?)?.0.runbook.as_ref());
    line.extend(runbook.map(|runbook| shorten_at_word(&format!("; its runbook says: {runbook}"), 1_000)));
    Some(line)
}
