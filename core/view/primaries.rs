//! Shows the primary of a service, how far its replicas are behind, and for whom an election waits.

use std::sync::Arc;

use quorate_model::ids::NodeId;
use quorate_model::primary::MemberDuty;
use quorate_state::event::Severity;
use quorate_state::primaries::{MemberSet, MemberStanding, SyncRule};

use crate::context::ViewContext;
use crate::gaps::revision_age;
use crate::primary_model::{PrimaryPhase, PrimaryView, ServiceMemberView};
use crate::wording::format_count;
use crate::{NextStepView, ServiceView};

/// Adds the roles to a service's row, its verdict and its explanation.
pub(super) fn add_primary(ctx: &ViewContext<'_>, row: &mut ServiceView) {
    let is_heard = |node: &NodeId| {
        ctx.is_seen(node) && !ctx.is_silent(node) && ctx.state.nodes.get(node).is_some_and(|it| !it.is_lost())
    };
    let Some(set) = MemberSet::read(ctx.state, ctx.input.observed, &row.name, is_heard) else { return };
    let record = set.record;
    let view = PrimaryView {
        phase: find_phase(&set),
        term: record.term,
        sync: record.rule().sync,
        instance: record.holder.as_ref().map(|holder| holder.slot.to_string()),
        node: record.holder.as_ref().map(|holder| holder.node.clone()),
        waiting: explain_wait(&set),
        switching: record.request.is_some() || record.handover.is_some(),
        resizing: record.rules != [set.wanted_rule],
        members: set.members.iter().map(|member| build_member(&set, member)).collect(),
    };
    let why = Arc::make_mut(&mut row.why);
    // Without a quorum, another member may have been promoted long ago.
    if ctx.quorum_advice.is_some() {
        why.because.extend(set.holder().map(|holder| format!("the last known primary is {}", holder.name())));
    } else {
        why.because.splice(
            0..0,
            view.members.iter().map(ServiceMemberView::describe).chain([describe_promise(&set)]),
        );
        why.next.splice(0..0, list_next_steps(&set));
        add_to_verdict(ctx, &set, &view, row);
    }
    row.primary = Some(view);
}

fn find_phase(set: &MemberSet<'_>) -> PrimaryPhase {
    let is_stopping = set.holder().and_then(|holder| holder.claim).is_some_and(|claim| claim.stop.is_some());
    match set.record.holder.as_ref().map(|holder| holder.duty) {
        None => PrimaryPhase::Electing,
        Some(_) if is_stopping => PrimaryPhase::Stopping,
        Some(MemberDuty::Init) => PrimaryPhase::Initializing,
        Some(MemberDuty::Promote) => PrimaryPhase::Promoting,
        Some(_) => PrimaryPhase::Serving,
    }
}

fn build_member(set: &MemberSet<'_>, member: &MemberStanding<'_>) -> ServiceMemberView {
    let is_holder = set.holder().is_some_and(|holder| holder.slot == member.slot);
    let positions = set.holder().and_then(MemberStanding::position).zip(member.position());
    ServiceMemberView {
        instance: member.slot.to_string(),
        node: member.node.cloned(),
        role: if is_holder { "primary" } else { "replica" }.to_owned(),
        ready: member.is_ready,
        lag: positions
            .filter(|_| !is_holder && member.is_ready)
            .map(|(primary, own)| primary.offset.saturating_sub(own.offset)),
        detail: member.describe_activity(),
    }
}

fn explain_wait(set: &MemberSet<'_>) -> Option<String> {
    let rule = set.record.rule();
    match set.holder() {
        None => {
            let why = set
                .elect()
                .map_or_else(|why| why, |candidate| format!("{} will be promoted", candidate.slot));
            Some(format!("there is no primary: {why}"))
        }
        Some(holder) if !holder.is_heard => Some(format!(
            "the primary {}, and no other is promoted until it is proven stopped",
            holder.describe()
        )),
        Some(holder) if set.record.serving().is_none() => {
            Some(format!("the next primary {}", holder.describe()))
        }
        Some(holder) if !holder.is_ready => Some(format!("the primary {}", holder.describe())),
        Some(holder) if !set.can_acknowledge(rule) => {
            let needed = format_count(rule.sync as usize, "replica", "replicas");
            Some(format!(
                "the primary is {}, but writes need {needed}: {}",
                holder.name(),
                list_unready(set).join(", ")
            ))
        }
        Some(_) => None,
    }
}

fn list_unready(set: &MemberSet<'_>) -> Vec<String> {
    set.members.iter().filter(|member| !member.is_ready).map(MemberStanding::describe).collect()
}

fn add_to_verdict(ctx: &ViewContext<'_>, set: &MemberSet<'_>, view: &PrimaryView, row: &mut ServiceView) {
    let record = set.record;
    let newest_start = set.members.iter().filter_map(|member| Some(member.claim?.since)).max();
    let last_change = newest_start.unwrap_or_default().max(record.round.revision);
    let is_recent = record.handover.is_some() && record.holder.is_some()
        || revision_age(ctx, last_change) <= set.policy.timeout;
    let is_planned =
        is_recent && !record.has_failed && set.members.iter().all(|it| it.is_heard || it.node.is_none());
    let behind: Vec<_> = set
        .members
        .iter()
        .filter(|it| !it.is_ready && it.instance.is_some_and(|run| run.is_healthy()))
        .collect();
    let (level, word) = match &view.waiting {
        Some(_) if is_planned => (
            Severity::Notice,
            if record.term <= 1 && record.handover.is_none() { "starting" } else { "switching" },
        ),
        Some(_) if set.holder().is_some_and(|holder| holder.is_ready) => (Severity::Critical, "no writes"),
        Some(_) => (Severity::Critical, "no primary"),
        None if behind.is_empty() => (Severity::Ok, "healthy"),
        None if is_planned => (Severity::Notice, "starting"),
        None => (Severity::Warning, "degraded"),
    };
    let verdict = &mut row.verdict;
    if verdict.level < level {
        verdict.level = level;
        word.clone_into(&mut verdict.word);
    }
    let parts: Vec<String> = match &view.waiting {
        Some(waiting) => vec![waiting.clone(), verdict.sentence.clone()],
        None => {
            let primary = set.holder().map(|holder| format!("the primary is {}", holder.name()));
            primary
                .into_iter()
                .chain([verdict.sentence.clone()])
                .chain(behind.iter().map(|it| it.describe()))
                .collect()
        }
    };
    verdict.sentence = parts.join("; ");
    Arc::make_mut(&mut row.why).verdict = format!("{}: {}", row.name, verdict.sentence);
}

fn describe_promise(set: &MemberSet<'_>) -> String {
    match (set.record.rule().sync, set.policy.max_lag) {
        (0, None) => {
            "primary.sync is 0 without primary.max_lag, so an election waits for the last primary".to_owned()
        }
        (0, Some(lag)) => format!(
            "primary.sync is 0, so a failover may lose a lag of {lag}, and all writes since the primary's last report"
        ),
        (sync, _) => format!(
            "a failover keeps every write that {} confirmed",
            format_count(sync as usize, "replica has", "replicas have")
        ),
    }
}

fn list_next_steps(set: &MemberSet<'_>) -> Vec<NextStepView> {
    let mut steps = Vec::new();
    let mut add = |what: String, condition: String| {
        steps.push(NextStepView { what, when_ms: None, condition: Some(condition) });
    };
    if set.record.holder.is_none() && set.risks_loss() {
        let condition = format!(
            "you accept that acknowledged writes may be lost: quorate switchover {} --accept-loss",
            set.name
        );
        add("the furthest member that has answered is promoted".to_owned(), condition);
    }
    if set.record.rule() != set.wanted_rule {
        let SyncRule { members, sync } = set.wanted_rule;
        add(
            format!("a switchover puts replicas: {members} and primary.sync: {sync} into effect"),
            "those members have caught up".to_owned(),
        );
    }
    if set.holder().is_some_and(|holder| holder.is_ready) {
        for member in set.within(set.wanted_rule).filter(|member| !member.is_heard) {
            let Some(node) = member.node else { continue };
            let condition =
                format!("{node} stays silent for {}, and another node is free", set.policy.rebuild_after);
            add(format!("{} is rebuilt from the primary", member.slot), condition);
        }
    }
    steps
}
