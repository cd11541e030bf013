//! Shows problems with the disks of nodes: in the headline, and in the explanation of a node.

use std::cmp::Reverse;

use quorate_model::disk::{DiskCondition, DiskTrouble};
use quorate_model::ids::NodeId;
use quorate_state::event::Severity;

use crate::context::ViewContext;
use crate::model::cluster::{ClusterView, Explanation, NextStepView, NodeState, NodeView};
use crate::nodes::quorum_status::describe_quorum;
use crate::wording::phrases::join_with_and;
use crate::wording::words::VerdictWord;

/// The headline describes the disks of at most this many nodes, and only names the others.
const MAX_DESCRIBED: usize = 3;

pub fn disk_severity(trouble: &DiskTrouble) -> Severity {
    if trouble.is_serious() { Severity::Critical } else { Severity::Warning }
}

/// Names a disk problem in a few words, for a table.
pub fn name_disk_trouble(trouble: &DiskTrouble) -> &'static str {
    match trouble.condition {
        DiskCondition::NearlyFull => "disk nearly full",
        DiskCondition::Slow => "disk slow",
        DiskCondition::Full => "disk full",
        DiskCondition::Unwritable => "cannot write",
        DiskCondition::NoStateDisk => "state disk unusable",
    }
}

/// Adds a disk problem to the explanation of its node.
pub(crate) fn add_to_explanation(why: &mut Explanation, node: &NodeId, trouble: &DiskTrouble) {
    why.verdict = format!("{}; {}", why.verdict, trouble.cause);
    why.because.insert(0, trouble.describe_with_remedy(node));
    let consequence = match trouble.condition {
        DiskCondition::NearlyFull | DiskCondition::Slow => return,
        DiskCondition::Full => {
            "it uses its reserve, and it leads or gets new instances only if no other node can"
        }
        DiskCondition::NoStateDisk => {
            "it still votes and runs services without state, but instances with a state folder cannot start there"
        }
        DiskCondition::Unwritable => {
            "it starts nothing, and it loses its lease if one of its instances has to be stopped or restarted"
        }
    };
    why.because.insert(1, consequence.to_owned());
    let condition = Some("its disk recovers".into());
    why.next
        .insert(0, NextStepView { what: format!("{node} continues by itself"), when_ms: None, condition });
}

/// Puts the disk problems at the start of the headline, and corrects the quorum status for voters that cannot write.
pub(crate) fn add_to_headline(ctx: &ViewContext<'_>, view: &mut ClusterView) {
    let mut troubled: Vec<(&NodeView, &DiskTrouble)> =
        view.nodes.values().filter_map(|node| Some((&**node, node.disk.as_ref()?))).collect();
    troubled.sort_by_key(|(node, trouble)| {
        (!trouble.is_serious(), Reverse(trouble.condition), node.name != view.me)
    });
    if troubled.is_empty() {
        return;
    }
    let described = troubled.iter().take(MAX_DESCRIBED);
    let mut sentences: Vec<String> =
        described.map(|(node, trouble)| trouble.describe_with_remedy(&node.name)).collect();
    if troubled.len() > MAX_DESCRIBED {
        let others = join_with_and(troubled[MAX_DESCRIBED..].iter().map(|(node, _)| &node.name));
        sentences.push(format!("There are also disk problems on {others}"));
    }
    let count_voters = |is_counted: fn(&NodeView, &DiskTrouble) -> bool| {
        troubled.iter().filter(|(node, trouble)| node.voter && is_counted(node, trouble)).count() as u32
    };
    let unwritable = count_voters(|_, trouble| trouble.is_unwritable());
    let without_space = count_voters(|_, trouble| trouble.is_serious());
    let heard_unwritable = count_voters(|node, trouble| {
        trouble.is_unwritable() && matches!(node.state, NodeState::Alive | NodeState::Suspect)
    });
    let is_own_unwritable = troubled.iter().any(|(node, it)| node.name == view.me && it.is_unwritable());
    let standing = &mut view.standing;
    let can_be_spared = standing.voters.saturating_sub(standing.voters_needed);
    let refuses_new_data = without_space > can_be_spared;
    let level = if refuses_new_data || is_own_unwritable { Severity::Critical } else { Severity::Warning };

    if heard_unwritable > 0 {
        standing.voters_spare = standing.voters_spare.saturating_sub(heard_unwritable);
        standing.sentence = describe_quorum(ctx, standing, heard_unwritable);
    }
    let verdict = &mut view.verdict;
    let is_election = standing.is_electing();
    let can_elect = standing.voters_heard.saturating_sub(heard_unwritable) >= standing.voters_needed;
    let is_stalled = unwritable > can_be_spared || is_election && (is_own_unwritable || !can_elect);
    if !standing.quorum && is_stalled {
        // The usual sentence would speak of an election, or advise starting nodes that already run.
        sentences
            .push("Writes are refused here until that is fixed, and then continue by themselves".to_owned());
        if standing.others_may_decide {
            sentences.push("The other voters may have a quorum, so ask one of them".to_owned());
        }
        sentences.push(describe_lease(&view.me, standing.lease_left_ms));
        verdict.word = VerdictWord::CannotWrite;
        verdict.level = Severity::Critical;
    } else {
        if refuses_new_data {
            sentences.push("New keys, deployments and configurations are refused until a majority of the voters has free space".to_owned());
        } else if is_own_unwritable {
            sentences.push(format!("What {} shows may be out of date, so ask another node", view.me));
        }
        sentences.push(std::mem::take(&mut verdict.sentence));
        if verdict.level < Severity::Warning {
            verdict.word = VerdictWord::Degraded;
        }
        verdict.level = verdict.level.max(level);
    }
    verdict.sentence = sentences.join(". ");
}

fn describe_lease(me: &NodeId, left_ms: u64) -> String {
    match left_ms {
        0 => format!("The lease of {me} has expired, so only its instances without a deadline keep running"),
        _ => {
            format!("When the lease of {me} expires, only its instances without a deadline will keep running")
        }
    }
}
