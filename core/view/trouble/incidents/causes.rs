//! Groups problems by their probable cause, judged by when and where they began. Time alone joins no two services: they
//! also need a common node in trouble, a stack or a dependency.

use quorate_model::units::Millis;
use quorate_state::event::Severity;

use super::episode::{CauseDetail, Episode};
use crate::trouble::problem::{ProblemKind, ProblemSubject};
use crate::trouble::spans::TimeSpan;

/// An effect follows its cause within this time, and trouble that returns within it is the same incident.
const FOLLOWS_WITHIN: Millis = Millis(30_000);
/// Problems that begin this close together have no known order.
const AT_ONCE: Millis = Millis(10_000);
/// One problem turns into the next within this time.
const NO_BREAK: Millis = Millis(5_000);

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
    let is_symptom = |episode: &Episode| episode.detail == CauseDetail::Symptom;
    ordered.sort_by_key(|episode| {
        (is_of_workload(&episode.whole), is_symptom(&episode.whole), episode.whole.span)
    });
    let mut groups: Vec<Vec<&MergedEpisode>> = Vec::new();
    let mut placed: Vec<(&Episode, usize)> = Vec::new();
    for episode in ordered {
        let own = &episode.whole;
        let near = || {
            placed.iter().rev().filter(|(other, group)| {
                other.span.is_near(own.span, FOLLOWS_WITHIN) && can_explain(&groups[*group][0].whole, own)
            })
        };
        let found = near()
            .find(|(other, _)| {
                is_symptom(own)
                    && other.subject == own.subject
                    && (other.is_outage() || other.failed_ms > Millis(0))
                    && other.span.overlaps(own.span)
            })
            .or_else(|| near().find(|(other, _)| is_effect_of(own, other)))
            .or_else(|| near().find(|(other, _)| is_same_trouble(own, other)))
            // What a node's trouble did to a service does not come back after that trouble.
            .or_else(|| {
                near().find(|(other, group)| {
                    is_relapse(own, other) && is_of_workload(own) == is_of_workload(&groups[*group][0].whole)
                })
            });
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

/// Trouble that only hinders starts or backups makes no program exit with an error.
fn can_explain(cause: &Episode, effect: &Episode) -> bool {
    use ProblemKind as K;
    !effect.has_own_error || !matches!(cause.kind, K::Engine | K::MissingImage | K::Backup)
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

fn begins_at_end(later: &Episode, earlier: &Episode) -> bool {
    !earlier.is_open && later.span.from.0.abs_diff(earlier.span.until.0) <= NO_BREAK.0
}

/// True if trouble of a node, the links or the cluster explains the problem of a workload.
fn is_effect_of(effect: &Episode, cause: &Episode) -> bool {
    use ProblemKind as K;
    let start = TimeSpan { from: effect.span.from, until: effect.span.from };
    if !is_of_workload(effect)
        || is_of_workload(cause)
        || matches!(effect.kind, K::FailedDeploy | K::SuspectChange | K::NoWrites)
        || !cause.span.is_near(start, AT_ONCE)
    {
        return false;
    }
    let is_prompt = begin_within(effect, cause, FOLLOWS_WITHIN);
    let is_on_host = matches!(&cause.subject, ProblemSubject::Node(node) if effect.hosts.contains(node));
    if is_lost_contact(cause) {
        // Probes and standby copies depend on other nodes too, and a copy takes a while to become too old.
        let needs_links = effect.kind == K::NoAnswer || (cause.kind == K::BadLink && effect.hosts.len() > 1);
        return is_on_host
            || (is_prompt && needs_links)
            || cause.subject == ProblemSubject::Cluster
            || effect.kind == K::Exposed;
    }
    // A warning that has stood for days does not explain all that happens on its node.
    is_on_host && (is_prompt || cause.level == Severity::Critical)
}

fn is_same_trouble(later: &Episode, earlier: &Episode) -> bool {
    if !later.span.is_near(earlier.span, NO_BREAK) {
        return false;
    }
    let is_same_subject = later.subject == earlier.subject;
    let follows = begin_within(later, earlier, FOLLOWS_WITHIN) || begins_at_end(later, earlier);
    let is_of_node = |episode: &Episode| matches!(episode.subject, ProblemSubject::Node(_));
    match (is_of_workload(later), is_of_workload(earlier)) {
        (true, true) if is_same_subject => {
            follows
                || later.is_reminder()
                || earlier.is_reminder()
                || earlier.is_downtime()
                || earlier.failed_ms > Millis(0)
        }
        // A front and the service of the name report the same certificate.
        (true, true) if later.kind == ProblemKind::Certificate && earlier.kind == later.kind => {
            begin_within(later, earlier, AT_ONCE)
        }
        (true, true) => {
            follows && later.list_services().any(|name| earlier.list_services().any(|other| other == name))
        }
        (false, false) if is_lost_contact(later) && is_lost_contact(earlier) => {
            let is_together = if is_of_node(later) && is_of_node(earlier) {
                begin_within(later, earlier, AT_ONCE)
            } else {
                follows
            };
            is_same_subject || earlier.subject == ProblemSubject::Cluster || is_together
        }
        (false, false) => {
            follows
                && (is_same_subject || (later.subject == ProblemSubject::Links && is_lost_contact(earlier)))
        }
        _ => false,
    }
}

/// True if a problem has returned, and nobody has changed its subject in between.
fn is_relapse(later: &Episode, earlier: &Episode) -> bool {
    let is_alike = match later.kind {
        ProblemKind::NoWrites => later.cause == earlier.cause,
        _ => later.kind == earlier.kind || (later.is_absence() && earlier.is_absence()),
    };
    is_alike && later.subject == earlier.subject && later.deployed_at == earlier.deployed_at
}

/// The lowest rank explains most.
fn rank_as_cause(episode: &Episode) -> u8 {
    match episode.kind {
        ProblemKind::NodeLost if episode.subject == ProblemSubject::Cluster => 0,
        _ if episode.detail == CauseDetail::Symptom => 9,
        _ if episode.detail == CauseDetail::Pause => 8,
        ProblemKind::Split => 0,
        ProblemKind::Disk if episode.level == Severity::Critical => 1,
        ProblemKind::NoQuorum => 2,
        ProblemKind::NodeLost => 3,
        _ if !is_of_workload(episode) => 4,
        ProblemKind::FailedDeploy | ProblemKind::SuspectChange => 5,
        ProblemKind::RepeatedExits => 6,
        ProblemKind::Down | ProblemKind::NoWrites | ProblemKind::NoAnswer | ProblemKind::FailedRequests => 7,
        _ => 8,
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::NodeId;
    use quorate_model::units::WallMs;

    use super::*;

    #[test]
    fn a_full_disk_explains_a_programs_own_error_and_a_stalled_engine_does_not() {
        use ProblemKind as K;
        let node: NodeId = "n1".parse().unwrap();
        let span = TimeSpan { from: WallMs(0), until: WallMs(20_000) };
        for (kind, has_own_error, count) in [(K::Engine, true, 2), (K::Engine, false, 1), (K::Disk, true, 1)]
        {
            let cause = Episode::new(ProblemSubject::Node(node.clone()), kind, String::new(), span);
            let worker = ProblemSubject::Service("worker".parse().unwrap());
            let effect = Episode {
                hosts: vec![node.clone()],
                has_own_error,
                ..Episode::new(worker, K::Down, String::new(), span)
            };
            let merged = [cause, effect].map(|whole| MergedEpisode { whole, seen: vec![span] });
            assert_eq!(group_by_cause(&merged).len(), count);
        }
    }
}
