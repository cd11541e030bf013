//! Finds the problems of the network between nodes. A node that has failed has a problem of its own.

use quorate_model::ids::NodeId;
use quorate_model::reach::LinkVerdictKind;
use quorate_model::units::Millis;
use quorate_state::event::Severity;

use crate::model::cluster::{ClusterView, NodeView};
use crate::model::links::{LinkVerdictView, SideView};
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};
use crate::wording::phrases::{format_count, round_to_seconds};

/// Restarts of a node look like flapping too, until that node reports its own links again.
const QUIET_FLAPPING: Millis = Millis(120_000);

impl NodeView {
    /// True if the node is drained or its host shuts down, so that its silence is no news.
    pub fn is_planned_away(&self) -> bool {
        self.drained || self.shutdown.is_some()
    }
}

fn is_planned_away(view: &ClusterView, node: &NodeId) -> bool {
    view.nodes.get(node).is_some_and(|node| node.is_planned_away())
}

/// True if the verdict separates only nodes that are excused.
fn is_excused(verdict: &LinkVerdictView, is_away: impl Fn(&NodeId) -> bool) -> bool {
    verdict.sides.iter().filter(|side| !side.iter().all(&is_away)).count() < verdict.sides.len().min(2)
}

/// Lists the verdicts that the problems of links stand for, the worst first.
pub fn list_bad_links(view: &ClusterView) -> impl Iterator<Item = &LinkVerdictView> {
    view.links.verdicts.iter().filter(move |verdict| {
        !verdict.kind.is_about_one_node()
            && !is_excused(verdict, |node| *node != view.me && is_planned_away(view, node))
    })
}

pub(crate) fn list_link_problems(view: &ClusterView) -> Vec<Problem> {
    let (flapping, broken): (Vec<_>, Vec<_>) =
        list_bad_links(view).partition(|verdict| verdict.kind == LinkVerdictKind::Flapping);
    let describe = |verdicts: &[&LinkVerdictView]| {
        let (worst, others) = verdicts.split_first()?;
        let more = match others.len() {
            0 => String::new(),
            more => format!("; {} more", format_count(more, "network problem", "network problems")),
        };
        let is_split = verdicts.iter().any(|verdict| verdict.kind == LinkVerdictKind::CleanPartition);
        let is_planned =
            verdicts.iter().all(|verdict| is_excused(verdict, |node| is_planned_away(view, node)));
        let problem = |kind, cause: String| {
            Problem::new("links", ProblemSubject::Links, kind, cause + &more).quiet_if(is_planned)
        };
        Some(match describe_partition(view).filter(|_| is_split) {
            Some(split) => problem(ProblemKind::Split, split).with_level(Severity::Critical),
            None if worst.kind == LinkVerdictKind::Flapping => {
                let known =
                    view.problem_log.open.iter().find(|known| known.kind == ProblemKind::FlappingLink);
                let lasted = view.at.duration_since(known.and_then(|known| known.since).unwrap_or(view.at));
                problem(ProblemKind::FlappingLink, worst.evidence.join("; "))
                    .quiet_if(is_planned || lasted < QUIET_FLAPPING)
            }
            None => problem(ProblemKind::BadLink, worst.evidence.join("; ")),
        })
    };
    describe(&broken).into_iter().chain(describe(&flapping)).collect()
}

/// Describes the network partition and its sides, if there is one.
pub(crate) fn describe_partition(view: &ClusterView) -> Option<String> {
    let cut = view.links.verdicts.iter().find(|verdict| verdict.kind == LinkVerdictKind::CleanPartition)?;
    let describe = |side: &SideView| {
        let nodes: Vec<&str> = side.nodes.iter().map(NodeId::as_str).collect();
        format!("{} ({} of {} voters)", nodes.join(", "), side.voters, side.voters_total)
    };
    let own = view.links.sides.iter().filter(|side| side.mine).map(|side| match side.quorum {
        true => format!("you are on the majority side, which has quorum: {}", describe(side)),
        false if side.voters * 2 > side.voters_total => {
            format!("you are on the majority side, which has no leader yet: {}", describe(side))
        }
        false => format!("you are on the minority side: {}", describe(side)),
    });
    // Nothing is heard from another side, so its quorum is a guess. That it has too few voters is certain.
    let others = view.links.sides.iter().filter(|side| !side.mine && (side.nodes.len() > 1 || side.quorum));
    let others = others.map(|side| match side.quorum {
        true => format!("The other side probably has quorum: {}", describe(side)),
        false => format!("Cut off without quorum: {}", describe(side)),
    });
    Some(format!(
        "SPLIT-BRAIN for {}: {}",
        round_to_seconds(Millis(cut.since_ms)).format_rounded(),
        own.chain(others).collect::<Vec<_>>().join(". ")
    ))
}
