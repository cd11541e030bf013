//! Shows the primary of a service, how far its replicas are behind, and for whom an election waits.

use std::sync::Arc;

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::NodeId;
use quorate_model::primary::{MemberDuty, MemberProblem, MemberProblemKind};
use quorate_state::event::Severity;
use quorate_state::primaries::{MemberSet, MemberStanding, SyncRule};
use quorate_state::{Act, Advice, State, advise};

use crate::context::ViewContext;
use crate::model::primaries::{PrimaryPhase, PrimaryView, ServiceMemberView};
use crate::services::gaps::revision_age;
use crate::wording::phrases::format_count;
use crate::wording::words::VerdictWord;
use crate::{NextStepView, ServiceView};

/// Adds the roles to a service's row, its verdict and its explanation.
pub(crate) fn add_primary(ctx: &ViewContext<'_>, row: &mut ServiceView) {
    let is_heard = |node: &NodeId| {
        ctx.is_seen(node) && !ctx.is_silent(node) && ctx.state.nodes.get(node).is_some_and(|it| !it.is_lost())
    };
    let Some(set) = MemberSet::read(ctx.state, ctx.input.observed, &row.name, is_heard) else { return };
    let record = set.record;
    let view = PrimaryView {
        phase: find_phase(&set),
        term: record.term,
        sync: record.rule().sync,
        server_version: set.server_version(),
        instance: record.holder.as_ref().map(|holder| holder.slot.to_string()),
        node: record.holder.as_ref().map(|holder| holder.node.clone()),
        waiting: explain_wait(&set),
        switching: record.request.is_some() || record.handover.is_some(),
        resizing: record.rules != [set.wanted_rule],
        reloading: set.members.iter().any(|member| lacks_settings(row, member)),
        members: set.members.iter().map(|member| build_member(ctx, &set, member)).collect(),
    };
    let why = Arc::make_mut(&mut row.why);
    // Without a quorum, another member may have been promoted long ago.
    if ctx.quorum_advice.is_some() {
        why.because.extend(set.holder().map(|holder| format!("the last known primary is {}", holder.name())));
    } else {
        let members = view.members.iter().map(ServiceMemberView::describe);
        let problems = list_problems(&view).map(|(member, problem)| describe_problem(member, problem));
        why.because.splice(0..0, members.chain(problems).chain([describe_promise(&set)]));
        why.next.splice(0..0, list_next_steps(ctx.state, &set));
        add_to_verdict(ctx, &set, &view, row);
        add_outdated_recipe(row);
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

/// True if a member of the newest version still has earlier settings, which a reload will replace.
fn lacks_settings(row: &ServiceView, member: &MemberStanding<'_>) -> bool {
    let seen = member.report.as_ref().and_then(|report| report.condition.settings);
    member.claim.is_some_and(|claim| claim.version == row.version)
        && seen.is_some_and(|seen| Some(seen) != row.spec.digest_database_settings())
}

fn build_member(
    ctx: &ViewContext<'_>,
    set: &MemberSet<'_>,
    member: &MemberStanding<'_>,
) -> ServiceMemberView {
    let applied = member.report.as_ref().and_then(|report| report.condition.applied);
    let disk = member.node.filter(|_| member.is_heard).and_then(|node| ctx.input.observed.disks.get(node));
    let disk = disk.filter(|trouble| trouble.is_unwritable()).map(|trouble| MemberProblem {
        kind: MemberProblemKind::Other,
        text: format!("is on a node that cannot write: {}", trouble.cause),
        stopped_clients_ms: None,
    });
    let is_holder = set.holder().is_some_and(|holder| holder.slot == member.slot);
    let positions = set.holder().and_then(MemberStanding::position).zip(member.position());
    ServiceMemberView {
        instance: member.slot.to_string(),
        node: member.node.cloned(),
        role: if is_holder { "primary" } else { "replica" }.to_owned(),
        ready: member.is_ready,
        lag: positions
            .filter(|_| !is_holder && member.is_ready)
            .map(|(primary, own)| primary.offset.saturating_sub(applied.unwrap_or(own.offset))),
        detail: member.describe_activity(),
        problems: member.problems().iter().cloned().chain(disk).collect(),
    }
}

fn list_problems(view: &PrimaryView) -> impl Iterator<Item = (&ServiceMemberView, &MemberProblem)> {
    view.members.iter().flat_map(|member| member.problems.iter().map(move |problem| (member, problem)))
}

fn describe_problem(member: &ServiceMemberView, problem: &MemberProblem) -> String {
    format!("{} {}", member.instance, problem.text)
}

/// The error of a serving primary's `status` hook.
fn find_status_error<'a>(set: &'a MemberSet<'_>) -> Option<&'a str> {
    set.record.serving()?;
    set.holder()?.report.as_ref()?.error.as_deref()
}

/// Names the stage of a first start in which nothing has gone wrong. Until it ends, every member lacks something, and a
/// list of that would read like a failure.
fn describe_first_start(set: &MemberSet<'_>, view: &PrimaryView) -> Option<String> {
    let has_failed =
        |member: &MemberStanding<'_>| member.report.as_ref().is_some_and(|it| it.error.is_some());
    if set.members.iter().any(|member| has_failed(member) || member.node.is_none()) {
        return None;
    }
    let busy = set.members.iter().find(|member| member.stage().is_some()).map(MemberStanding::describe);
    Some(match (view.phase, set.holder()) {
        (PrimaryPhase::Electing, _) if set.record.term == 0 => {
            busy.unwrap_or_else(|| "the members are starting".to_owned())
        }
        (PrimaryPhase::Initializing, Some(holder)) => busy.unwrap_or_else(|| holder.describe()),
        (PrimaryPhase::Promoting, Some(holder)) => format!("{} is being promoted", holder.name()),
        (PrimaryPhase::Serving, Some(holder)) if set.members.iter().any(|member| !member.is_ready) => {
            format!("the primary is {}, and the replicas are copying its data", holder.name())
        }
        _ => return None,
    })
}

/// Such a service works, so its verdict keeps its word and level.
fn add_outdated_recipe(row: &mut ServiceView) {
    let Some(kind) = row.spec.find_outdated_recipe() else { return };
    row.verdict.sentence.push_str("; its recipe is outdated");
    let why = Arc::make_mut(&mut row.why);
    why.verdict = format!("{}: {}", row.name, row.verdict.sentence);
    why.next.push(NextStepView {
        what: format!("it keeps its data, and gets the checks and corrections of this release for {kind}"),
        when_ms: None,
        condition: Some(format!(
            "you copy your settings into the file that `quorate recipe {} --name {}` prints, and deploy that",
            kind.name(),
            row.name
        ).into()),
    });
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
        || revision_age(ctx, last_change) <= set.policy.timeout
        // Restoring a backup may take hours.
        || !record.has_served && set.members.iter().any(|member| member.stage().is_some());
    let is_first_start = record.term <= 1 && record.handover.is_none();
    let status_error = find_status_error(set);
    let warning = list_problems(view).find(|(_, problem)| problem.is_warning());
    let is_planned =
        is_recent && !record.has_failed && set.members.iter().all(|it| it.is_heard || it.node.is_none());
    let behind: Vec<_> = set
        .members
        .iter()
        .filter(|it| !it.is_ready && it.instance.is_some_and(|run| run.is_healthy()))
        .collect();
    let (level, word) = match &view.waiting {
        // A built-in database fails this hook only if it cannot commit. Of other hooks, that is not known.
        _ if status_error.is_some() && row.spec.database.is_some() => {
            (Severity::Critical, VerdictWord::NoWrites)
        }
        Some(_) if is_planned => {
            (Severity::Notice, if is_first_start { VerdictWord::Starting } else { VerdictWord::Switching })
        }
        Some(_) if set.holder().is_some_and(|holder| holder.is_ready) => {
            (Severity::Critical, VerdictWord::NoWrites)
        }
        Some(_) => (Severity::Critical, VerdictWord::NoPrimary),
        None if warning.is_some() || status_error.is_some() => (Severity::Warning, VerdictWord::Degraded),
        None if behind.is_empty() => (Severity::Ok, VerdictWord::Healthy),
        None if is_planned => (Severity::Notice, VerdictWord::Starting),
        None => (Severity::Warning, VerdictWord::Degraded),
    };
    let verdict = &mut row.verdict;
    if verdict.level < level {
        verdict.level = level;
        verdict.word = word;
    }
    let is_uneventful = is_planned && is_first_start && verdict.level == Severity::Notice;
    let stage = describe_first_start(set, view).filter(|_| is_uneventful);
    let mut parts: Vec<String> = match (stage, &view.waiting) {
        (Some(stage), _) => vec![stage],
        (None, Some(waiting)) => vec![waiting.clone(), verdict.sentence.clone()],
        (None, None) => {
            let primary = set.holder().map(|holder| format!("the primary is {}", holder.name()));
            primary
                .into_iter()
                .chain([verdict.sentence.clone()])
                .chain(behind.iter().map(|it| it.describe()))
                .collect()
        }
    };
    // A line may be cut off, so the trouble comes first.
    let failure = status_error.and(set.holder()).map(|holder| format!("the primary {}", holder.describe()));
    parts
        .splice(0..0, failure.or_else(|| warning.map(|(member, problem)| describe_problem(member, problem))));
    verdict.sentence = parts.join("; ");
    Arc::make_mut(&mut row.why).verdict = format!("{}: {}", row.name, verdict.sentence);
}

fn describe_promise(set: &MemberSet<'_>) -> String {
    match (set.record.rule().sync, set.policy.max_lag) {
        (0, _) if set.record.rule().members == 1 => {
            "no replica confirms its writes, so it cannot fail over".to_owned()
        }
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

/// True if the database has backups, and so many members are gone for good that the rest cannot elect or cannot write.
fn needs_restore(state: &State, set: &MemberSet<'_>) -> bool {
    let is_gone = |member: &&MemberStanding<'_>| member.node.is_some_and(|node| state.is_gone_for_good(node));
    let gone = set.members.iter().filter(is_gone).count();
    let cannot_elect = set.record.holder.is_none() && gone > set.record.rule().sync as usize;
    state.scope.is_none()
        && gone > 0
        && (cannot_elect || state.lacks_hosts_for_writes(set.name))
        && state.backup_policy(&set.name.first_slot()).is_some()
        && !state.is_database_restoring(set.name)
}

fn list_next_steps(state: &State, set: &MemberSet<'_>) -> Vec<NextStepView> {
    let mut steps = Vec::new();
    let mut add = |what: String, condition: Advice| {
        steps.push(NextStepView { what, when_ms: None, condition: Some(condition) });
    };
    if let Some(condition) = set.advise_forced_promotion() {
        add("the furthest member that has answered is promoted".to_owned(), condition);
    }
    if needs_restore(state, set) {
        let condition = advise!(
            "you accept that the writes since that backup are lost: {restore}",
            restore = Act::Restore(set.name.first_slot(), WantedBackup::Latest)
        );
        add(
            "it starts on its newest backup on the hosts that are left, and takes writes".to_owned(),
            condition,
        );
    }
    if set.record.rule() != set.wanted_rule {
        let SyncRule { members, sync } = set.wanted_rule;
        add(
            format!("a switchover puts replicas: {members} and primary.sync: {sync} into effect"),
            "those members have caught up".into(),
        );
    }
    if set.holder().is_some_and(|holder| holder.is_ready) {
        if !set.can_acknowledge(set.wanted_rule) && set.members.iter().any(|member| !member.is_heard) {
            add(
                "the primary takes writes alone, and they are lost if its disk fails".to_owned(),
                "you deploy the file with primary: {sync: 0}".into(),
            );
        }
        for member in set.within(set.wanted_rule).filter(|member| !member.is_heard) {
            let Some(node) = member.node else { continue };
            let condition = if state.nodes.contains_key(node) {
                format!("{node} stays silent for {}, and another node is free", set.policy.rebuild_after)
            } else {
                "another node joins or is free".to_owned()
            };
            add(format!("{} is rebuilt from the primary", member.slot), condition.into());
        }
    }
    steps
}
