//! The one sentence above all tables. Without quorum it never says that all is well.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::event::Severity;
use crate::plan_report::{Subject, WaitCause};
use crate::units::Millis;
use crate::view::builder::ViewRows;
use crate::view::context::{OtherSide, ViewContext};
use crate::view::messages::{format_count, join_with_and, round_to_seconds};
use crate::view::model::{ClusterView, Headline, NodeState, NodeView, ServiceView};
use crate::view::totals::ServiceTotals;
use crate::view::{data_advice, releases, work};

/// How the planner's alarm begins about a node whose State differs from that of the others.
pub(super) const DIVERGED_PREFIX: &str = "DIVERGED STATE";

/// The word of a viewer that has left its cluster.
const LEFT: &str = "left";

/// Has the node that shows this left its cluster?
pub fn has_left_cluster(view: &ClusterView) -> bool {
    view.verdict.word == LEFT
}

/// One part of the headline.
pub(super) struct HeadlinePart {
    pub level: Severity,
    /// What the whole is called if nothing is worse.
    word: &'static str,
    pub sentence: String,
}

impl HeadlinePart {
    fn new(level: Severity, sentence: String) -> HeadlinePart {
        let word = match level {
            Severity::Ok | Severity::Notice => "healthy",
            Severity::Warning | Severity::Critical => "degraded",
        };
        HeadlinePart { level, word, sentence }
    }
}

/// Of a view that is complete but for its verdict.
pub(super) fn build_headline(sight: &ViewContext<'_>, view: &ClusterView, rows: &ViewRows) -> Headline {
    if view.cluster.id.0.is_empty() {
        let sentence = format!("{} belongs to no cluster yet: bootstrap one here, or join one", view.me);
        return Headline { level: Severity::Warning, word: "no cluster".to_owned(), sentence };
    }
    if sight.input.removed {
        let sentence = format!(
            "{} has left this cluster, and shows what it last knew of it. To have it join again, start it with a new \
             token of another node: quorate join",
            view.me
        );
        return Headline { level: Severity::Warning, word: LEFT.to_owned(), sentence };
    }
    if !view.standing.quorum {
        return headline_without_quorum(sight, view);
    }
    let single = [
        recovery_part(view),
        links_part(view),
        Some(nodes_part(sight, view)),
        alarm_part(view),
        divergence_part(sight),
        parent_part(view),
        plugins_part(view),
        Some(services_part(view, &rows.totals)),
        jobs_part(view, rows),
    ];
    let mut parts: Vec<HeadlinePart> = single.into_iter().flatten().collect();
    parts.extend(work::describe_operations(sight, view).into_iter().map(|(level, sentence)| {
        let word = if level == Severity::Warning { "stuck" } else { "moving" };
        HeadlinePart { level, word, sentence }
    }));
    parts.extend(fault_tolerance_part(sight, view));
    parts.extend(
        releases::describe_mixed_releases(view).map(|sentence| HeadlinePart::new(Severity::Notice, sentence)),
    );
    let level = parts.iter().map(|part| part.level).max().unwrap_or(Severity::Ok);
    // Work under way is worth a word where nothing is wrong; a trouble of its own kind only where it is alone.
    let words: BTreeSet<&str> =
        parts.iter().filter(|part| part.level == level).map(|part| part.word).collect();
    let word = ["down", "degraded", "stuck", "moving"].into_iter().find(|word| words.contains(word));
    Headline {
        level,
        word: word.unwrap_or("healthy").to_owned(),
        sentence: parts.into_iter().map(|part| part.sentence).collect::<Vec<_>>().join(". "),
    }
}

fn headline_without_quorum(sight: &ViewContext<'_>, view: &ClusterView) -> Headline {
    let (me, standing) = (sight.me(), &view.standing);
    let left = standing.lease_left_ms;
    let given = sight.granted_to(me).claims as usize;
    let own = match (given, left) {
        (0, _) => format!("{me} runs nothing"),
        (_, 0) => format!("The lease of {me} has ended: what it runs stops, critical instances stay"),
        (_, left) => format!(
            "The lease of {me} ends in {}: then what it runs stops, critical instances stay",
            round_to_seconds(Millis(left)).format_rounded()
        ),
    };
    let leading = sight.input.observed.raft.leading;
    let silent = round_to_seconds(Millis(standing.data_age_ms)).format_rounded();
    let split = describe_partition(view).map(|split| format!("{split}. ")).unwrap_or_default();
    if standing.voters_heard >= standing.voters_needed {
        let sentence = match leading {
            true => {
                format!("{split}{me} leads, but no quorum acknowledges it for {silent}. Writes wait. {own}")
            }
            false => format!("{split}No leader since {silent}: an election is under way. Writes wait. {own}"),
        };
        let level = if left > 0 { Severity::Warning } else { Severity::Critical };
        let word = if leading { "unanswered" } else { "electing" };
        return Headline { level, word: word.to_owned(), sentence };
    }
    let alone = match (leading, standing.voters_heard) {
        (true, 0..=1) => format!("{me} led and stands alone: no quorum acknowledges it for {silent}"),
        (true, _) => format!("{me} led, but no quorum acknowledges it for {silent}"),
        (false, _) => format!("no word of a leader for {silent}"),
    };
    let way = sight.quorum_advice.as_deref().unwrap_or_default();
    let way = match sight.other_side() {
        OtherSide::CannotDecide => {
            format!("To get quorum back: {way}; if they are lost for good: quorate raft recover")
        }
        OtherSide::MayDecide | OtherSide::Unknown => way.to_owned(),
    };
    Headline {
        level: Severity::Critical,
        word: "no quorum".to_owned(),
        sentence: format!(
            "{split}Writes are refused here: {me} hears {} of {}, {} are needed. {way}. {own}; {alone}",
            standing.voters_heard,
            format_count(standing.voters as usize, "voter", "voters"),
            standing.voters_needed
        ),
    }
}

/// Said first until all is known again.
pub(super) fn recovery_part(view: &ClusterView) -> Option<HeadlinePart> {
    let recovery = view.cluster.recovery.as_ref().filter(|recovery| recovery.open)?;
    Some(HeadlinePart::new(
        Severity::Warning,
        format!(
            "The cluster was {} (epoch {}): acknowledged writes after revision {} may be gone, and nothing \
             exclusive starts before it is known what runs on {}",
            recovery.what,
            recovery.epoch,
            recovery.last_revision,
            join_with_and(recovery.unheard.iter())
        ),
    ))
}

/// Who is not there, and where nothing new is placed. A node counts as alive only while it is heard.
fn nodes_part(sight: &ViewContext<'_>, view: &ClusterView) -> HeadlinePart {
    let away = |node: &&Arc<NodeView>| match node.state {
        NodeState::Fenced => Some(format!("{} is lost and proven unable to act", node.name)),
        NodeState::Lost => Some(format!("{} is lost", node.name)),
        NodeState::Suspect => Some(node.why.verdict.clone()),
        NodeState::Alive if node.name != view.me && !sight.can_reach(&node.name) => {
            Some(format!("{} is not heard", node.name))
        }
        NodeState::Alive => None,
    };
    let away: Vec<String> = view.nodes.values().filter_map(|node| away(&node)).collect();
    let total = view.nodes.len();
    let (level, alive) = match (away.len(), total) {
        (0, 1) => (Severity::Ok, "The only node is alive".to_owned()),
        (0, _) => (Severity::Ok, format!("All {total} nodes are alive")),
        (gone, _) => {
            (Severity::Warning, format!("{} ({} of {total} alive)", join_with_and(away), total - gone))
        }
    };
    match work::describe_cordoned_nodes(sight, view) {
        Some(cordoned) => HeadlinePart::new(level.max(Severity::Notice), format!("{alive}; {cordoned}")),
        None => HeadlinePart::new(level, alive),
    }
}

pub(super) fn alarm_part(view: &ClusterView) -> Option<HeadlinePart> {
    let alarm = view.events.iter().rev().find(|event| event.text.starts_with("IMPOSSIBLE STATE"))?;
    Some(HeadlinePart::new(Severity::Critical, alarm.text.clone()))
}

fn parent_part(view: &ClusterView) -> Option<HeadlinePart> {
    let why = view.nodes.values().find_map(|node| node.parent_trouble.as_ref())?;
    Some(HeadlinePart::new(Severity::Warning, format!("This cell is out of touch with its parent: {why}")))
}

fn plugins_part(view: &ClusterView) -> Option<HeadlinePart> {
    let mut alive = view.nodes.values().filter(|node| node.state == NodeState::Alive);
    let (node, why) =
        alive.find_map(|node| Some((node, node.plugins.values().find_map(|it| it.trouble.as_ref())?)))?;
    Some(HeadlinePart::new(Severity::Warning, format!("On {}, {why}", node.name)))
}

/// Nodes whose State differs from that of the others.
fn divergence_part(sight: &ViewContext<'_>) -> Option<HeadlinePart> {
    let of_node =
        |subject: &&Subject| matches!(subject, Subject::Node(node) if sight.state.nodes.contains_key(node));
    let waiting = sight.input.waiting.keys().filter(of_node).flat_map(|node| sight.current_waits(node));
    let alarms = waiting.filter_map(|waiting| match waiting.cause {
        WaitCause::Operator { detail } if detail.starts_with(DIVERGED_PREFIX) => Some(detail),
        _ => None,
    });
    alarms.map(|detail| HeadlinePart::new(Severity::Critical, detail)).next()
}

fn services_part(view: &ClusterView, totals: &ServiceTotals) -> HeadlinePart {
    let mut bad: Vec<&Arc<ServiceView>> =
        totals.troubled.iter().filter_map(|name| view.services.get(name)).collect();
    bad.sort_by(|one, two| {
        two.verdict
            .level
            .cmp(&one.verdict.level)
            .then(two.priority.cmp(&one.priority))
            .then(one.name.cmp(&two.name))
    });
    let Some(worst) = bad.first() else { return healthy_services_part(view, totals) };
    let more = match bad.len() - 1 {
        0 => String::new(),
        more => format!(
            ", and {}",
            format_count(more, "other service needs a look", "other services need a look")
        ),
    };
    let Headline { level, word, sentence } = &worst.verdict;
    let stuck = bad.iter().all(|service| service.verdict.word == "stuck");
    let told = match word.as_str() {
        "stuck" => sentence.clone(),
        data_advice::DISPLACED => format!("{} ({}): {sentence}", worst.name, worst.priority),
        _ => format!("{} ({}) is {word}: {sentence}", worst.name, worst.priority),
    };
    let word = match level {
        Severity::Critical => "down",
        _ if stuck => "stuck",
        _ => "degraded",
    };
    HeadlinePart { level: *level, word, sentence: format!("{told}{more}") }
}

fn jobs_part(view: &ClusterView, rows: &ViewRows) -> Option<HeadlinePart> {
    let troubled = &rows.job_tracker.troubled;
    let jobs = troubled.iter().rev().filter_map(|name| view.jobs.get(name));
    let Some(first) = jobs.max_by_key(|job| job.verdict.level) else {
        return (!view.jobs.is_empty())
            .then(|| HeadlinePart::new(Severity::Ok, format_count(view.jobs.len(), "job", "jobs")));
    };
    let more = match troubled.len() - 1 {
        0 => String::new(),
        more => format!(", and {}", format_count(more, "other job needs a look", "other jobs need a look")),
    };
    Some(HeadlinePart::new(first.verdict.level, format!("Job {}{more}", first.why.verdict)))
}

/// Nothing is wrong with any service; some may be on their way.
fn healthy_services_part(view: &ClusterView, totals: &ServiceTotals) -> HeadlinePart {
    let ServiceTotals { healthy, wanted, .. } = *totals;
    let sentence = match view.services.len() {
        0 => "No service is deployed".to_owned(),
        total => format!(
            "{}, {healthy} of {} healthy",
            format_count(total, "service", "services"),
            format_count(wanted as usize, "instance", "instances")
        ),
    };
    match healthy < wanted {
        true => HeadlinePart { level: Severity::Notice, word: "moving", sentence },
        false => HeadlinePart::new(Severity::Ok, sentence),
    }
}

/// How much more may fail.
fn fault_tolerance_part(sight: &ViewContext<'_>, view: &ClusterView) -> Option<HeadlinePart> {
    let standing = &view.standing;
    if standing.voters_spare > 0 {
        return None;
    }
    let (level, sentence) = match (sight.state.fault_tolerance(), standing.voters) {
        (Some(why), _) if view.nodes.len() == 1 => (Severity::Notice, why),
        (Some(why), _) => (Severity::Warning, why),
        (None, 1) => {
            (Severity::Notice, "One voter only: nothing fails over until two more nodes vote".to_owned())
        }
        (None, _) => (Severity::Warning, "No voter to spare: losing one more costs quorum".to_owned()),
    };
    Some(HeadlinePart::new(level, sentence))
}

/// Trouble between nodes; nodes that are gone are told of by themselves.
pub(super) fn links_part(view: &ClusterView) -> Option<HeadlinePart> {
    let mut found = view.links.verdicts.iter().filter(|verdict| !verdict.kind.starts_with("node_"));
    let worst = found.next()?;
    let more = match found.count() {
        0 => String::new(),
        more => format!("; {} more", format_count(more, "link verdict", "link verdicts")),
    };
    if let Some(split) = describe_partition(view) {
        return Some(HeadlinePart::new(Severity::Critical, format!("{split}{more}")));
    }
    Some(HeadlinePart::new(Severity::Warning, format!("{}{more}", worst.evidence.join("; "))))
}

/// A split with its sides, if there is one.
fn describe_partition(view: &ClusterView) -> Option<String> {
    let cut = view.links.verdicts.iter().find(|verdict| verdict.kind == "clean_partition")?;
    let me = &view.me;
    let sides =
        view.links.sides.iter().filter(|side| side.nodes.len() > 1 || side.mine || side.quorum).map(|side| {
            let nodes: Vec<&str> = side.nodes.iter().map(crate::ids::NodeId::as_str).collect();
            let quorum = if side.quorum { "HAS QUORUM" } else { "no quorum" };
            let mine = if side.mine { format!(" = the side of {me}") } else { String::new() };
            let (name, voters, all) = (&side.name, side.voters, side.voters_total);
            format!("side {name} {{{}}} {voters}/{all} voters {quorum}{mine}", nodes.join(" "))
        });
    let sides: Vec<String> = sides.collect();
    Some(format!(
        "SPLIT-BRAIN for {}: {}",
        round_to_seconds(Millis(cut.since_ms)).format_rounded(),
        sides.join("; ")
    ))
}
