//! Groups problems by their probable cause, judged by when and where they began.

use quorate_model::units::Millis;
use quorate_state::event::Severity;

use super::record::Episode;
use super::spans::TimeSpan;
use crate::problem::{ProblemKind, ProblemSubject};

/// An effect follows its cause within this time, and trouble that returns within it is the same incident.
pub(super) const FOLLOWS_WITHIN: Millis = Millis(30_000);
/// Problems that begin this close together have no known order.
const AT_ONCE: Millis = Millis(10_000);

/// One problem as all nodes saw it.
pub(super) struct MergedEpisode {
    /// Its span includes the breaks in which no node observed the cluster.
    pub whole: Episode,
    pub seen: Vec<TimeSpan>,
}

/// Returns the problems of each incident, its cause first.
pub(super) fn group_by_cause(merged: &[MergedEpisode]) -> Vec<Vec<&MergedEpisode>> {
    let mut ordered: Vec<&MergedEpisode> = merged.iter().collect();
    // A cause may be noticed after its effect, so the trouble of nodes and links is placed first.
    ordered.sort_by_key(|episode| (is_of_workload(&episode.whole), episode.whole.span));
    let mut groups: Vec<Vec<&MergedEpisode>> = Vec::new();
    let mut placed: Vec<(&Episode, usize)> = Vec::new();
    for episode in ordered {
        let own = &episode.whole;
        let near = || placed.iter().rev().filter(|(other, _)| other.span.is_near(own.span, FOLLOWS_WITHIN));
        let found = near()
            .find(|(other, _)| is_effect_of(own, other))
            .or_else(|| near().find(|(other, _)| is_same_trouble(own, other)));
        let group = found.map_or(groups.len(), |(_, group)| *group);
        if group == groups.len() {
            groups.push(Vec::new());
        }
        groups[group].push(episode);
        placed.push((own, group));
    }
    for group in &mut groups {
        group.sort_by_key(|episode| (rank_as_cause(&episode.whole), episode.whole.span));
    }
    groups
}

fn is_of_workload(episode: &Episode) -> bool {
    matches!(
        episode.subject,
        ProblemSubject::Service(_) | ProblemSubject::Job(_) | ProblemSubject::Instance(_)
    )
}

fn is_lost_contact(episode: &Episode) -> bool {
    use ProblemKind as K;
    episode.is_absence() || matches!(episode.kind, K::Split | K::BadLink | K::NoQuorum | K::Unspecified)
}

fn begin_within(one: &Episode, other: &Episode, time: Millis) -> bool {
    one.span.from.0.abs_diff(other.span.from.0) <= time.0
}

/// True if trouble of a node, the links or the cluster explains the problem of a workload.
fn is_effect_of(effect: &Episode, cause: &Episode) -> bool {
    let names_own_cause = matches!(effect.kind, ProblemKind::FailedDeploy | ProblemKind::SuspectChange);
    let start = TimeSpan { from: effect.span.from, until: effect.span.from };
    if !is_of_workload(effect)
        || is_of_workload(cause)
        || names_own_cause
        || !cause.span.is_near(start, AT_ONCE)
    {
        return false;
    }
    let is_prompt = begin_within(effect, cause, FOLLOWS_WITHIN);
    let is_on_host = matches!(&cause.subject, ProblemSubject::Node(node) if effect.hosts.contains(node));
    if is_lost_contact(cause) {
        // A standby copy takes a while to become too old.
        return is_prompt
            || is_on_host
            || cause.subject == ProblemSubject::Cluster
            || effect.kind == ProblemKind::Exposed;
    }
    // A warning that has stood for days does not explain all that happens on its node.
    is_on_host && (is_prompt || cause.level == Severity::Critical)
}

fn is_same_trouble(one: &Episode, other: &Episode) -> bool {
    let is_same_subject = one.subject == other.subject;
    match (is_of_workload(one), is_of_workload(other)) {
        (true, true) => is_same_subject || begin_within(one, other, AT_ONCE),
        (false, false) if is_lost_contact(one) && is_lost_contact(other) => {
            is_same_subject
                || other.subject == ProblemSubject::Cluster
                || begin_within(one, other, FOLLOWS_WITHIN)
        }
        (false, false) => {
            is_same_subject && (one.kind == other.kind || begin_within(one, other, FOLLOWS_WITHIN))
        }
        _ => false,
    }
}

/// The lowest rank explains most.
fn rank_as_cause(episode: &Episode) -> u8 {
    match episode.kind {
        ProblemKind::Split => 0,
        ProblemKind::Disk if episode.level == Severity::Critical => 1,
        ProblemKind::NoQuorum => 2,
        ProblemKind::NodeLost => 3,
        _ if !is_of_workload(episode) => 4,
        ProblemKind::FailedDeploy | ProblemKind::SuspectChange => 5,
        ProblemKind::RepeatedExits => 6,
        _ => 7,
    }
}
