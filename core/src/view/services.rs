//! Services as rows: how many instances run, a verdict, and the reasons.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::gaps::{self, ServiceGaps, find_gaps};
use super::model::{
    Explanation, Headline, InstanceState, InstanceView, NextStepView, QuorumStatus, ReplicaCounts,
    ServiceView, VersionView,
};
use super::rollouts::{describe_rollout, rollout_view};
use super::{DataView, data_advice, drains, ended_runs};
use crate::data::MaxLoss;
use crate::event::Severity;
use crate::ids::{NodeId, ServiceName, SlotId};
use crate::spec::Priority;
use crate::state::ServiceRecord;
use crate::state::{find_address, format_address};
use crate::view::context::ViewContext;
use crate::view::messages;
use crate::view::messages::format_count;

pub(super) fn service_view(
    sight: &ViewContext<'_>,
    name: &ServiceName,
    record: &ServiceRecord,
    copies: &[Arc<InstanceView>],
    data: &[Arc<DataView>],
    standing: &QuorumStatus,
) -> ServiceView {
    let replicas = count_replicas(record, copies);
    let verdict = service_headline(sight, name, record, copies, data, replicas, standing);
    let mut why = explain_service(sight, name, record, copies, &verdict);
    data_advice::add_to_service(sight, &mut why, data);
    let mut nodes: Vec<NodeId> = copies.iter().filter_map(|copy| copy.node.clone()).collect();
    nodes.sort();
    nodes.dedup();
    let endpoints = copies.iter().filter(|copy| is_healthy(copy)).filter_map(|copy| {
        let spec = record.spec_of(copy.version);
        let node =
            copy.node.as_ref().filter(|node| spec.find_offered_port().is_some() && !sight.is_silent(node))?;
        let (host, port) = find_address(sight.state, spec, node);
        Some(format_address(&host, port))
    });
    ServiceView {
        name: name.clone(),
        executor: record.spec.workload.executor_kind(),
        priority: record.spec.priority,
        exclusive: record.exclusive,
        replicas,
        version: record.version,
        why: Arc::new(why),
        verdict,
        deleting: record.deleting,
        stopped: record.stopped,
        nodes,
        spec: record.spec.clone(),
        runbook: record.spec.runbook.clone(),
        group: record.spec.group.clone(),
        endpoints: endpoints.collect(),
        assets: super::assets::asset_views(sight.state, &record.spec.assets),
        rollout: rollout_view(sight.state, name),
        versions: version_views(record),
    }
}

pub(super) fn version_views(record: &ServiceRecord) -> Vec<VersionView> {
    record
        .versions
        .iter()
        .map(|version| VersionView {
            version: version.version,
            at: version.at,
            by: version.by.clone(),
            cause: version.cause.clone(),
            spec: (version.spec != record.spec).then(|| version.spec.clone()),
        })
        .collect()
}

fn is_running(copy: &InstanceView) -> bool {
    match copy.state {
        InstanceState::Running | InstanceState::RunningUnconfirmed => true,
        InstanceState::Waiting
        | InstanceState::Starting
        | InstanceState::Stopping
        | InstanceState::Stopped
        | InstanceState::Failed
        | InstanceState::Unknown => false,
    }
}

pub(super) fn is_healthy(copy: &InstanceView) -> bool {
    copy.state == InstanceState::Running && copy.health.is_good()
}

/// Is it healthy, or has its work ended well?
pub(super) fn is_in_order(copy: &InstanceView) -> bool {
    is_healthy(copy) || copy.finished.as_ref().is_some_and(|finished| finished.well)
}

/// By slot: what is unconfirmed counts as running, but not as healthy.
fn count_replicas(record: &ServiceRecord, copies: &[Arc<InstanceView>]) -> ReplicaCounts {
    let slots = |wanted: fn(&InstanceView) -> bool| {
        let mut slots: Vec<&str> =
            copies.iter().filter(|copy| wanted(copy)).map(|copy| copy.slot.as_str()).collect();
        slots.sort_unstable();
        slots.dedup();
        slots.len() as u32
    };
    ReplicaCounts { wanted: record.wanted_count(), running: slots(is_running), healthy: slots(is_in_order) }
}

/// The instance whose trouble says most about these slots.
fn worst_instance<'a>(copies: &'a [Arc<InstanceView>], slots: &[SlotId]) -> Option<&'a Arc<InstanceView>> {
    let slots: BTreeSet<String> = slots.iter().map(ToString::to_string).collect();
    let rank = |copy: &InstanceView| match copy.state {
        InstanceState::RunningUnconfirmed => 0,
        InstanceState::Waiting => 1,
        InstanceState::Failed => 2,
        InstanceState::Unknown => 3,
        InstanceState::Running => 4,
        InstanceState::Stopping => 5,
        InstanceState::Stopped => 6,
        InstanceState::Starting => 7,
    };
    copies.iter().filter(|copy| slots.contains(&copy.slot)).min_by_key(|copy| rank(copy))
}

fn service_headline(
    sight: &ViewContext<'_>,
    name: &ServiceName,
    record: &ServiceRecord,
    copies: &[Arc<InstanceView>],
    data: &[Arc<DataView>],
    replicas: ReplicaCounts,
    standing: &QuorumStatus,
) -> Headline {
    let mut verdict = headline_with_quorum(sight, name, record, copies, replicas);
    // A drained node may reboot while one of several instances is stopped for it.
    let is_paused = |row: &DataView| {
        row.waits
            && replicas.healthy > 0
            && row.instance.parse().is_ok_and(|slot| drains::find_pausing_node(sight, &slot).is_some())
    };
    if !record.deleting {
        data_advice::judge_data(&mut verdict, data, is_paused);
    }
    if !standing.quorum {
        verdict.level = verdict.level.max(Severity::Warning);
        verdict.word = "unknown".to_owned();
        verdict.sentence = format!("no quorum; as last heard: {}", verdict.sentence);
    }
    verdict
}

fn headline_with_quorum(
    sight: &ViewContext<'_>,
    name: &ServiceName,
    record: &ServiceRecord,
    copies: &[Arc<InstanceView>],
    replicas: ReplicaCounts,
) -> Headline {
    let say = |level, word: &str, sentence: String| Headline { level, word: word.to_owned(), sentence };
    let ReplicaCounts { wanted, healthy, .. } = replicas;
    let left = copies.iter().filter(|copy| copy.node.is_some()).count();
    let ending = |word: &str, done: &str| match left {
        0 => say(Severity::Ok, word, done.to_owned()),
        _ => say(
            Severity::Notice,
            word,
            format!("{} still to end", format_count(left, "instance", "instances")),
        ),
    };
    if record.deleting {
        return ending("deleting", "it is being forgotten");
    }
    if let Some((slot, _)) = sight.state.find_delegation(name).filter(|_| record.stopped) {
        return ending(
            "stopped",
            &format!("it is {slot} of the parent cluster, and runs here only by its word and lease"),
        );
    }
    if record.stopped {
        return ending("stopped", "stopped by an operator; nothing of it runs");
    }
    if wanted == 0 {
        return ending("stopped", "scaled to 0; nothing of it runs");
    }
    let ready =
        format!("{healthy} of {} healthy", format_count(wanted as usize, "instance is", "instances are"));
    if let Some(verdict) = headline_of_ended_work(sight, copies, wanted) {
        return verdict;
    }
    let failed = ended_runs::failed_rollout(sight, record);
    if healthy >= wanted {
        let failed = failed.filter(|_| copies.iter().any(|copy| copy.version < record.version));
        return match (describe_rollout(sight.state, record), failed) {
            (Some(rollout), _) => say(Severity::Notice, "rolling out", format!("{ready}; {rollout}")),
            (None, Some(failed)) => say(Severity::Warning, "degraded", format!("{ready}; {failed}")),
            (None, None) => say(Severity::Ok, "healthy", ready),
        };
    }
    let gaps = find_gaps(sight, name, record, copies);
    let told = |slots: &[SlotId]| {
        let trouble = worst_instance(copies, slots).map(|copy| copy.why.verdict.clone());
        let trouble = failed.clone().or(trouble);
        trouble.map_or_else(|| ready.clone(), |trouble| format!("{ready}; {trouble}"))
    };
    if !gaps.unexplained.is_empty() {
        let (level, word) = match worst_instance(copies, &gaps.unexplained).map(|copy| copy.state) {
            _ if healthy > 0 => (Severity::Warning, "degraded"),
            Some(InstanceState::RunningUnconfirmed) => (Severity::Critical, "unconfirmed"),
            Some(InstanceState::Waiting) => (Severity::Critical, "waiting"),
            Some(InstanceState::Running) => (Severity::Critical, "unhealthy"),
            Some(
                InstanceState::Starting
                | InstanceState::Stopping
                | InstanceState::Stopped
                | InstanceState::Failed
                | InstanceState::Unknown,
            )
            | None => (Severity::Critical, "down"),
        };
        return say(level, word, told(&gaps.unexplained));
    }
    if !gaps.unplaceable.is_empty() {
        let level = if healthy == 0 { Severity::Critical } else { Severity::Warning };
        return say(level, "stuck", describe_unplaceable(sight, name, replicas, &gaps));
    }
    if !gaps.being_replaced.is_empty() {
        let word = if healthy > 0 { "degraded" } else { "starting" };
        return say(Severity::Warning, word, told(&gaps.being_replaced));
    }
    let moves = gaps.planned.iter().find_map(|slot| gaps::describe_move(sight, slot));
    match (moves, describe_rollout(sight.state, record)) {
        (Some(moves), _) => say(Severity::Notice, "moving", format!("{ready} while {moves}")),
        (None, Some(rollout)) => say(Severity::Notice, "rolling out", format!("{ready}; {rollout}")),
        (None, None) if gaps.planned.is_empty() && !gaps.paused.is_empty() => {
            say(Severity::Notice, "reduced", told(&gaps.paused))
        }
        (None, None) => say(Severity::Notice, "starting", told(&gaps.planned)),
    }
}

/// Of work that failed for good, or that has all ended.
fn headline_of_ended_work(
    sight: &ViewContext<'_>,
    copies: &[Arc<InstanceView>],
    wanted: u32,
) -> Option<Headline> {
    let ended: Vec<_> = copies.iter().filter(|copy| copy.finished.is_some()).collect();
    let failed = ended.iter().find(|copy| !is_in_order(copy));
    let (level, word) = match failed {
        Some(_) => (Severity::Critical, "failed"),
        None if !ended.is_empty() && ended.len() >= wanted as usize => (Severity::Ok, "finished"),
        None => return None,
    };
    let told = failed.or(ended.last())?;
    let slot = told.slot.parse().ok()?;
    let sentence = ended_runs::describe_finished(sight, &slot, sight.state.finished_run(&slot)?);
    let sentence = match ended.len() {
        1 => sentence,
        all if failed.is_none() => format!("all {all} have ended well; {sentence}"),
        _ => sentence,
    };
    Some(Headline { level, word: word.to_owned(), sentence })
}

/// `api wants 4 instances: 2 run, 2 fit nowhere: n1 (memory: ...)`.
fn describe_unplaceable(
    sight: &ViewContext<'_>,
    name: &ServiceName,
    replicas: ReplicaCounts,
    gaps: &ServiceGaps,
) -> String {
    let number = |number: usize, one: &str, many: &str| match number {
        0 => None,
        1 => Some(format!("1 {one}")),
        _ => Some(format!("{number} {many}")),
    };
    let starting = gaps.planned.len() + gaps.being_replaced.len();
    // What may still run on a lost node is not counted: its slot is among those that fit nowhere.
    let running = (replicas.wanted as usize).saturating_sub(gaps.unplaceable.len() + starting);
    let parts = [
        number(running, "runs", "run"),
        number(starting, "starts", "start"),
        number(gaps.unplaceable.len(), "fits nowhere", "fit nowhere"),
    ];
    let parts = match replicas.wanted {
        1 => "it fits nowhere".to_owned(),
        _ => parts.into_iter().flatten().collect::<Vec<_>>().join(", "),
    };
    let cause = gaps.unplaceable.first().and_then(|slot| gaps::explain_refusals(sight, slot));
    let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
    let wanted = format_count(replicas.wanted as usize, "instance", "instances");
    format!("{name} wants {wanted}: {parts}{cause}")
}

fn explain_service(
    sight: &ViewContext<'_>,
    name: &ServiceName,
    record: &ServiceRecord,
    copies: &[Arc<InstanceView>],
    verdict: &Headline,
) -> Explanation {
    let mut because = Vec::new();
    let (mut evidence, mut next) = (Vec::new(), Vec::new());
    for copy in copies.iter().filter(|copy| !is_healthy(copy)).take(5) {
        // The verdict tells of the worst instance, and an instance's own verdict often of what it waits for.
        let own = &copy.why.verdict;
        if !verdict.sentence.contains(own) {
            because.push(own.clone());
        }
        let is_told = |reason: &str| {
            own.contains(reason)
                || verdict.sentence.contains(&format!("{} waits for its data: {reason}", copy.slot))
        };
        let more = copy.waiting.iter().filter(|waiting| !is_told(&waiting.reason));
        because.extend(more.map(|waiting| format!("{}: {}", copy.slot, waiting.reason)));
        because
            .extend(ended_runs::describe_output(&copy.output).map(|line| format!("{}: {line}", copy.slot)));
        let hints = copy.why.because.iter().filter(|line| line.starts_with(ended_runs::HINT));
        because.extend(hints.map(|hint| format!("{}: {hint}", copy.slot)));
        if evidence.is_empty() {
            evidence = copy.why.evidence.clone();
        }
        for step in &copy.why.next {
            let mut step = step.clone();
            step.what = format!("{}: {}", copy.slot, step.what);
            // An instance that is not exclusive has two rows while its node is lost.
            if !next.contains(&step) {
                next.push(step);
            }
        }
    }
    if let Some(failed) = ended_runs::failed_rollout(sight, record) {
        if !verdict.sentence.contains(&failed) {
            because.insert(0, failed);
        }
        next.splice(0..0, ended_runs::steps_after_failed_rollout(record));
    }
    if sight.quorum_advice.is_some() {
        next = messages::next_steps(sight, &[]);
    }
    if let Some((slot, _)) = sight.state.find_delegation(name).filter(|_| !record.stopped) {
        because.push(format!("it is {slot} of the parent cluster"));
    }
    if let Some(way) = describe_way_back(name, record).filter(|_| sight.state.find_delegation(name).is_none())
    {
        next.push(way);
    }
    if let Some(runbook) = record.spec.runbook.as_ref().filter(|_| verdict.level >= Severity::Warning) {
        let what = format!("its runbook says: {runbook}");
        next.push(NextStepView { what, when_ms: None, condition: None });
    }
    for copy in copies.iter().filter(|copy| is_healthy(copy)).take(5) {
        because.push(copy.why.verdict.clone());
    }
    because.extend(
        describe_rollout(sight.state, record)
            .or_else(|| Some(rollout_view(sight.state, name)?.rollback?.sentence)),
    );
    because.push(format!(
        "it is {}, so {}",
        describe_isolation(record),
        if record.exclusive {
            "each instance runs at most once: a new one starts only when the old one is proven stopped"
        } else if record.spec.state_dir.is_some() && sight.state.max_loss_of(name) == MaxLoss::Nothing {
            "a lost instance needs no proof that it has stopped, but waits for its data"
        } else {
            "a lost instance is replaced at once"
        }
    ));
    Explanation {
        subject: format!("service {name}"),
        verdict: match verdict.sentence.starts_with(&format!("{name} wants ")) {
            true => verdict.sentence.clone(),
            false => format!("{name}: {}", verdict.sentence),
        },
        because,
        evidence,
        next,
    }
}

/// How a service runs again that an operator stopped, or scaled to nothing.
fn describe_way_back(name: &ServiceName, record: &ServiceRecord) -> Option<NextStepView> {
    let way = match (record.deleting, record.stopped, record.spec.replicas) {
        (true, ..) => return None,
        (false, true, 1..) => format!("you start it: quorate start {name}"),
        (false, _, 0) => format!("you give it instances: quorate scale {name} 1"),
        (false, false, _) => return None,
    };
    Some(NextStepView { what: "it runs again".to_owned(), when_ms: None, condition: Some(way) })
}

fn describe_isolation(record: &ServiceRecord) -> String {
    let exclusive = if record.exclusive { "exclusive" } else { "not exclusive" };
    let keeps = if record.spec.keep_on_isolation { " and kept on a cut-off node" } else { "" };
    let alone = match record.spec.priority {
        Priority::Critical => "kept running on a cut-off node",
        Priority::High | Priority::Normal => "stopped with its grace on a cut-off node",
        Priority::Low => "killed at once on a cut-off node",
    };
    if keeps.is_empty() {
        format!("{exclusive} and {} ({alone})", record.spec.priority)
    } else {
        format!("{exclusive}, {}{keeps}", record.spec.priority)
    }
}
