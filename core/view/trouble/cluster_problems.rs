//! Finds the problems that belong in no cached row, and that take more knowledge than a view has.

use quorate_model::access::TokenPurpose;
use quorate_model::ids::NodeId;
use quorate_model::units::Millis;
use quorate_state::event::Severity;
use quorate_state::incident::RECEIVERS_ALERT;
use quorate_state::plan_report::{Subject, WaitCause, WaitReason};

use crate::context::ViewContext;
use crate::data::list::repository_problems::{find_host_wait, find_snapshot_problem};
use crate::model::cluster::{ClusterView, NodeState};
use crate::network::link_problems::list_bad_links;
use crate::network::path_problems::find_path_problems;
use crate::nodes::work;
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};
use crate::wording::phrases::format_job_time;

/// A token that was made for less than this is meant to expire. Others warn in the last tenth of their life, at most this long.
const TOKEN_WARNING: Millis = Millis(7 * 86_400_000);
pub(crate) const NO_SPARE_VOTER: &str = "No voter to spare: losing one more costs quorum";

/// `view` is complete except for these problems and its verdict.
pub(crate) fn list_cluster_problems(ctx: &ViewContext<'_>, view: &ClusterView) -> Vec<Problem> {
    if !view.standing.quorum {
        return find_path_problems(ctx);
    }
    let mut problems = list_unheard_nodes(ctx, view);
    problems.extend(find_path_problems(ctx));
    problems.extend(list_diverged_nodes(ctx));
    problems.extend(work::list_stuck_operations(ctx, view));
    problems.extend(list_expiring_tokens(ctx));
    problems.extend(crate::data::steps::list_step_problems(ctx.state));
    problems.extend(crate::data::project_databases::list_database_problems(ctx.state));
    problems.extend(crate::data::proofs::list_proof_problems(ctx.state));
    problems.extend(list_notify_troubles(ctx));
    problems.extend(list_failing_receivers(ctx, view));
    problems.extend(find_host_wait(ctx.state));
    problems.extend(find_snapshot_problem(ctx.state, ctx.input.at));
    problems.extend(find_missing_voter(ctx, view));
    problems
}

fn of_whole_node(node: &NodeId, kind: ProblemKind, cause: String) -> Problem {
    Problem::of_node(node, kind, cause).with_key(format!("node/{node}"))
}

/// Lists the nodes that the viewer has stopped hearing, until a verdict on them or on their links says more.
fn list_unheard_nodes(ctx: &ViewContext<'_>, view: &ClusterView) -> Vec<Problem> {
    if let Some(leader) = ctx.find_silent_leader() {
        let cause = format!("{} has lost contact with the leader {leader}", view.me);
        let is_planned = |node| view.nodes.get(node).is_some_and(|row| row.is_planned_away());
        let problem = of_whole_node(leader, ProblemKind::NodeUnheard, cause);
        return vec![problem.quiet_if(is_planned(leader) || is_planned(&view.me))];
    }
    if list_bad_links(view).next().is_some() {
        return Vec::new();
    }
    let unheard = view.nodes.iter().filter(|(name, node)| {
        **name != view.me && !ctx.can_reach(name) && node.state == NodeState::Alive && !node.is_planned_away()
    });
    unheard
        .map(|(name, _)| of_whole_node(name, ProblemKind::NodeUnheard, format!("{name} is not heard")))
        .collect()
}

/// Lists the nodes whose State differs from that of the other nodes.
fn list_diverged_nodes(ctx: &ViewContext<'_>) -> Vec<Problem> {
    let of_nodes = ctx.input.waiting.iter().take_while(|(subject, _)| matches!(subject, Subject::Node(_)));
    let diverged = of_nodes.flat_map(|(_, waits)| waits).filter_map(|waiting| match &waiting.cause {
        WaitCause::Operator(reason @ WaitReason::Diverged(node, _)) if ctx.state.nodes.contains_key(node) => {
            Some(
                of_whole_node(node, ProblemKind::Diverged, reason.to_string()).with_level(Severity::Critical),
            )
        }
        _ => None,
    });
    diverged.collect()
}

/// Reports a cluster of several nodes that has too few voters to lose one. A voter that is absent or cannot write is a
/// problem of its own, or planned work.
fn find_missing_voter(ctx: &ViewContext<'_>, view: &ClusterView) -> Option<Problem> {
    if view.standing.voters_spare > 0 || view.nodes.len() == 1 {
        return None;
    }
    let cause = ctx
        .state
        .fault_tolerance()
        .or_else(|| (view.standing.voters == 2).then(|| NO_SPARE_VOTER.to_owned()))?;
    Some(Problem::new("voters", ProblemSubject::Cluster, ProblemKind::NoSpareVoter, cause).quiet_if(true))
}

/// A lost node cannot withdraw its trouble, and another node has taken over its requests.
fn list_notify_troubles(ctx: &ViewContext<'_>) -> Vec<Problem> {
    if ctx.state.find_receivers_secret().is_none() {
        return Vec::new();
    }
    let remedy = "check the secret's addresses, and store them again with `quorate config put notify --secret -f FILE`";
    let present = ctx.state.log_keepers().filter(|(_, record)| !record.is_lost());
    present
        .filter_map(|(node, record)| {
            let cause = format!("{node} {}", record.facts.notify_trouble.as_ref()?);
            Some(Problem::of_node(node, ProblemKind::Notify, cause).with_remedy(remedy))
        })
        .collect()
}

/// Only while another receiver works, because otherwise nobody could be told. The status shows the failure either way.
fn list_failing_receivers(ctx: &ViewContext<'_>, view: &ClusterView) -> Vec<Problem> {
    let Some(incident) = view.cluster.incident.as_ref() else { return Vec::new() };
    let delivery = &incident.delivery;
    // Until the first attempt of a new message has ended, nothing new is known.
    if delivery.sender.is_some() && delivery.failures == 0 {
        let known = ctx.episodes.open.iter().filter(|problem| problem.kind == ProblemKind::Receiver);
        return known.map(|problem| Problem::clone(problem)).collect();
    }
    let is_told = incident.list_failures().next().is_some() && !delivery.reached.is_empty();
    let describe = |(receiver, why): (&String, &String)| {
        Problem::new(RECEIVERS_ALERT, ProblemSubject::Cluster, ProblemKind::Receiver, why.clone())
            .with_item(receiver)
            .with_remedy("the nodes keep trying; if the fault lasts, correct or remove that receiver")
    };
    delivery.errors.iter().filter(|_| is_told).map(describe).collect()
}

fn list_expiring_tokens(ctx: &ViewContext<'_>) -> impl Iterator<Item = Problem> {
    let now = ctx.input.at;
    ctx.state.tokens.iter().filter_map(move |(name, token)| {
        let end =
            token.ends_at.filter(|end| *end > now && matches!(token.purpose, TokenPurpose::Calls(_)))?;
        let life = end.duration_since(token.created_at);
        if life < TOKEN_WARNING || end.duration_since(now) > TOKEN_WARNING.min(Millis(life.0 / 10)) {
            return None;
        }
        let cause = format!("The token {name} will expire at {}", format_job_time(end, "UTC"));
        let problem =
            Problem::new(format!("token/{name}"), ProblemSubject::Cluster, ProblemKind::ExpiringToken, cause);
        Some(
            problem
                .with_remedy(format!("give its users a new one, and then run: quorate token revoke {name}")),
        )
    })
}
