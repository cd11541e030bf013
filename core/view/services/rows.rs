//! Builds the rows of services: instance counts, a verdict, and the reasons.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_formats::report::write_note;
use quorate_formats::spec::RunDigest;
use quorate_model::data::MaxLoss;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::observation::InstanceNote;
use quorate_model::patience::Patience;
use quorate_model::spec::{Priority, ServiceRole};
use quorate_state::event::Severity;
use quorate_state::plan_report::{Subject, WaitCause};
use quorate_state::{Act, ServiceRecord, advise, find_address, format_address};

use crate::DataView;
use crate::context::ViewContext;
use crate::data::advice as data_advice;
use crate::model::cluster::{
    Explanation, Headline, InstanceState, InstanceView, NextStepView, QuorumStatus, ReplicaCounts,
    ServiceView,
};
use crate::network::certificates;
use crate::nodes::drains;
use crate::nodes::without_quorum;
use crate::releases::projects::find_revocable_change;
use crate::releases::rollouts::{
    add_rollout_trouble, describe_rollout, describe_version, rollout_view, version_views,
};
use crate::services::ended_runs;
use crate::services::gaps::{self, ServiceGaps, find_gaps};
use crate::services::instances::{explain_no_restart, is_healthy, is_in_order};
use crate::services::relations;
use crate::wording::messages;
use crate::wording::phrases::format_count;
use crate::wording::words::VerdictWord;

pub(crate) fn service_view(
    ctx: &ViewContext<'_>,
    name: &ServiceName,
    record: &ServiceRecord,
    instances: &[Arc<InstanceView>],
    data: &[Arc<DataView>],
    quorum_status: &QuorumStatus,
) -> ServiceView {
    let replicas =
        count_replicas(ctx.state.spare_slot(record).as_ref(), ctx.state.count_replicas(record), instances);
    let verdict = service_headline(ctx, name, record, instances, data, replicas, quorum_status);
    let mut why = explain_service(ctx, name, record, instances, &verdict);
    why.because.extend(ctx.state.explain_reduced_size(&record.spec));
    relations::add_to_explanation(ctx, record, &mut why);
    certificates::add_to_explanation(ctx, record, instances, &mut why);
    data_advice::add_to_service(ctx, &mut why, data);
    let mut nodes: Vec<NodeId> = instances.iter().filter_map(|instance| instance.node.clone()).collect();
    nodes.sort();
    nodes.dedup();
    let endpoints = instances.iter().filter(|instance| is_healthy(instance)).filter_map(|instance| {
        let spec = record.spec_of(instance.version);
        let node = instance
            .node
            .as_ref()
            .filter(|node| spec.find_offered_port().is_some() && !ctx.is_silent(node))?;
        let drawn = ctx.state.ports_of(&instance.slot.parse().ok()?, instance.token.as_ref()?.parse().ok()?);
        let (host, port) = find_address(ctx.state, spec, node, drawn);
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
        traffic: None,
        sites: Vec::new(),
        nodes,
        spec: record.spec.clone(),
        runbook: record.spec.runbook.clone(),
        group: record.spec.group.clone(),
        problems: Vec::new(),
        primary: None,
        addresses: Vec::new(),
        endpoints: endpoints.collect(),
        answers: ctx.probe_findings.get(name).is_some_and(|found| found.answering == Some(record.version)),
        assets: crate::services::assets::asset_views(ctx.state, &record.spec.assets),
        relations: relations::RelationsView::of_service(ctx.state, record),
        rollout: rollout_view(ctx.state, name),
        versions: version_views(record),
        declared_data: Vec::new(),
    }
}

fn is_running(instance: &InstanceView) -> bool {
    matches!(instance.state, InstanceState::Running | InstanceState::RunningUnconfirmed)
}

/// Counts replicas by slot. An unconfirmed instance counts as running, but not as healthy.
fn count_replicas(spare: Option<&SlotId>, wanted: u32, instances: &[Arc<InstanceView>]) -> ReplicaCounts {
    let slots = |counts: fn(&InstanceView) -> bool| {
        let mut slots: Vec<&str> = instances
            .iter()
            .filter(|instance| counts(instance))
            .map(|instance| instance.slot.as_str())
            .collect();
        slots.sort_unstable();
        slots.dedup();
        // A spare instance counts only while it stands in for another.
        let has_extra = slots.len() as u32 > wanted.max(1)
            && spare.is_some_and(|spare| slots.contains(&spare.to_string().as_str()));
        slots.len() as u32 - u32::from(has_extra)
    };
    ReplicaCounts { wanted, running: slots(is_running), healthy: slots(is_in_order) }
}

/// Returns the instance whose state best explains the problem with these slots.
fn worst_instance<'a>(instances: &'a [Arc<InstanceView>], slots: &[SlotId]) -> Option<&'a Arc<InstanceView>> {
    let slots: BTreeSet<String> = slots.iter().map(ToString::to_string).collect();
    let rank = |instance: &InstanceView| match instance.state {
        InstanceState::RunningUnconfirmed => 0,
        InstanceState::Waiting => 1,
        InstanceState::Failed => 2,
        InstanceState::Unknown => 3,
        InstanceState::Running => 4,
        InstanceState::Stopping => 5,
        InstanceState::Stopped => 6,
        InstanceState::Starting => 7,
    };
    instances.iter().filter(|instance| slots.contains(&instance.slot)).min_by_key(|instance| rank(instance))
}

fn service_headline(
    ctx: &ViewContext<'_>,
    name: &ServiceName,
    record: &ServiceRecord,
    instances: &[Arc<InstanceView>],
    data: &[Arc<DataView>],
    replicas: ReplicaCounts,
    quorum_status: &QuorumStatus,
) -> Headline {
    let mut verdict = headline_with_quorum(ctx, name, record, instances, replicas);
    // A drained node may reboot while one replica is stopped for the drain. That wait for data is planned.
    let is_paused = |row: &DataView| {
        row.waits
            && replicas.healthy > 0
            && row.instance.parse().is_ok_and(|slot| drains::find_pausing_node(ctx, &slot).is_some())
    };
    if !record.deleting {
        // A replica that waits for its data only degrades a service whose primary serves.
        let is_served = ctx.state.primaries.get(name).is_some_and(|role| role.serving().is_some());
        data_advice::judge_data(&mut verdict, data, |row| is_served || is_paused(row));
    }
    // Reports come through the leader and are older than its last message, so they expire before the quorum does.
    let is_unheard =
        |instance: &Arc<InstanceView>| instance.state == InstanceState::Running && !instance.observed;
    if !quorum_status.quorum || (ctx.find_silent_leader().is_some() && instances.iter().any(is_unheard)) {
        return without_quorum::service_verdict(ctx, verdict, instances, replicas);
    }
    // The failure of a step stops its release, and nothing that serves.
    if find_revocable_change(ctx.state, name).is_some_and(|change| change.is_step) {
        verdict.level = verdict.level.min(Severity::Warning);
    }
    add_rollout_trouble(ctx.state, record, instances, &mut verdict);
    relations::add_to_verdict(ctx.state, record, &mut verdict);
    add_config_trouble(ctx, instances, &mut verdict);
    add_reason_to_stay(ctx, name, instances, &mut verdict);
    verdict
}

/// Adds why a failing instance does not leave its node, so that the alert names the way out.
fn add_reason_to_stay(
    ctx: &ViewContext<'_>,
    name: &ServiceName,
    instances: &[Arc<InstanceView>],
    verdict: &mut Headline,
) {
    if verdict.level < Severity::Warning || ctx.state.is_held(name) {
        return;
    }
    let failing = instances.iter().filter(|it| it.observed && it.node.is_some() && !it.waiting.is_empty());
    let mut waits =
        failing.filter_map(|it| it.slot.parse().ok()).flat_map(|slot| ctx.current_slot_waits(&slot));
    let reason = waits.find_map(|waiting| match waiting.cause {
        WaitCause::Operator(reason) => Some(reason.to_string()),
        _ => None,
    });
    if let Some(reason) = reason {
        verdict.sentence = format!("{}; {reason}", verdict.sentence);
    }
}

/// A service whose file cannot be updated is degraded, because a proxy with an old file sends traffic to old instances.
fn add_config_trouble(ctx: &ViewContext<'_>, instances: &[Arc<InstanceView>], verdict: &mut Headline) {
    let mut notes = instances.iter().flat_map(|row| ctx.list_notes(row).iter().map(|note| (&row.slot, note)));
    let Some((slot, note)) = notes.find(|(_, note)| matches!(note, InstanceNote::OldConfig(_))) else {
        return;
    };
    verdict.sentence = format!("{}; {slot} {}", verdict.sentence, write_note(note));
    if verdict.level < Severity::Warning {
        (verdict.level, verdict.word) = (Severity::Warning, VerdictWord::Degraded);
    }
}

fn headline_with_quorum(
    ctx: &ViewContext<'_>,
    name: &ServiceName,
    record: &ServiceRecord,
    instances: &[Arc<InstanceView>],
    replicas: ReplicaCounts,
) -> Headline {
    let headline = |level, word, sentence| Headline { level, word, sentence };
    let ReplicaCounts { wanted, healthy, .. } = replicas;
    let left = instances.iter().filter(|instance| instance.node.is_some()).count();
    let ending = |word: VerdictWord, done: &str| match left {
        0 => headline(Severity::Ok, word, done.to_owned()),
        _ => headline(
            Severity::Notice,
            word,
            format!("{} still to end", format_count(left, "instance", "instances")),
        ),
    };
    if record.deleting {
        return ending(VerdictWord::Deleting, "it is being deleted");
    }
    if let Some((slot, _)) = ctx.state.find_delegation(name).filter(|_| record.stopped) {
        return ending(
            VerdictWord::Stopped,
            &format!(
                "it is {slot} of the parent cluster, and runs here only while the parent assigns it and renews the lease"
            ),
        );
    }
    if record.stopped {
        if ctx.state.find_replacing_member(record).is_some()
            || ctx.state.candidates.values().any(|candidate| candidate.displaced.contains(name))
        {
            return ending(
                VerdictWord::Stopped,
                "stopped, because another service has taken its volume or port",
            );
        }
        return ending(VerdictWord::Stopped, "stopped by an operator; nothing of it runs");
    }
    if wanted == 0 && record.spec.is_on_every_node() {
        return headline(
            Severity::Warning,
            VerdictWord::Stuck,
            "no node that is in service meets its constraints and has its executor".to_owned(),
        );
    }
    if wanted == 0 {
        return ending(VerdictWord::Stopped, "scaled to 0; nothing of it runs");
    }
    let ready = if healthy > 0 && record.spec.recorded_role == Some(ServiceRole::Step) {
        "the step is running".to_owned()
    } else {
        format!("{healthy} of {} healthy", format_count(wanted as usize, "instance is", "instances are"))
    };
    if let Some(verdict) = headline_of_ended_work(ctx, instances, wanted) {
        return verdict;
    }
    let failed = ended_runs::failed_rollout(ctx, record);
    if healthy >= wanted {
        let failed = failed.filter(|_| instances.iter().any(|instance| instance.version < record.version));
        let is_uniform =
            || instances.iter().all(|it| record.spec_of(it.version).has_same_instance_spec(&record.spec));
        return match (describe_rollout(ctx.state, record), failed) {
            (Some(rollout), _) => {
                headline(Severity::Notice, VerdictWord::RollingOut, format!("{ready}; {rollout}"))
            }
            // Only a restart leaves older instances of the same spec, and whatever made it fail is over.
            (None, Some(_)) if is_uniform() => {
                let rest = format!("a restart did not reach them all: quorate restart {name}");
                headline(Severity::Notice, VerdictWord::Healthy, format!("{ready}; {rest}"))
            }
            (None, Some(failed)) => {
                headline(Severity::Warning, VerdictWord::Degraded, format!("{ready}; {failed}"))
            }
            (None, None) => headline(Severity::Ok, VerdictWord::Healthy, ready),
        };
    }
    let gaps = find_gaps(ctx, record, instances);
    let describe_gap = |slots: &[SlotId]| {
        let trouble = worst_instance(instances, slots).map(|instance| instance.why.verdict.clone());
        let trouble = failed.clone().or(trouble);
        trouble.map_or_else(|| ready.clone(), |trouble| format!("{ready}; {trouble}"))
    };
    if !gaps.unexplained.is_empty() {
        let worst = worst_instance(instances, &gaps.unexplained);
        let is_unseen = worst.is_some_and(|instance| !instance.observed);
        let (level, word) = match worst.map(|instance| instance.state) {
            _ if healthy > 0 => (Severity::Warning, VerdictWord::Degraded),
            Some(InstanceState::RunningUnconfirmed) => (Severity::Critical, VerdictWord::Unconfirmed),
            Some(InstanceState::Waiting) => (Severity::Critical, VerdictWord::Waiting),
            Some(InstanceState::Running) if is_unseen => (Severity::Critical, VerdictWord::Unconfirmed),
            Some(InstanceState::Running) => (Severity::Critical, VerdictWord::Unhealthy),
            Some(
                InstanceState::Starting
                | InstanceState::Stopping
                | InstanceState::Stopped
                | InstanceState::Failed
                | InstanceState::Unknown,
            )
            | None => (Severity::Critical, VerdictWord::Down),
        };
        return headline(level, word, describe_gap(&gaps.unexplained));
    }
    if !gaps.unplaceable.is_empty() {
        let level = if healthy == 0 { Severity::Critical } else { Severity::Warning };
        return headline(level, VerdictWord::Stuck, describe_unplaceable(ctx, name, replicas, &gaps));
    }
    if !gaps.being_replaced.is_empty() {
        let word = if healthy > 0 { VerdictWord::Degraded } else { VerdictWord::Starting };
        return headline(Severity::Warning, word, describe_gap(&gaps.being_replaced));
    }
    let moves = gaps.planned.iter().find_map(|slot| gaps::describe_move(ctx, slot));
    match (moves, describe_rollout(ctx.state, record)) {
        (Some(moves), _) => headline(Severity::Notice, VerdictWord::Moving, format!("{ready} while {moves}")),
        (None, Some(rollout)) => {
            headline(Severity::Notice, VerdictWord::RollingOut, format!("{ready}; {rollout}"))
        }
        (None, None) if gaps.planned.is_empty() && !gaps.paused.is_empty() => {
            headline(Severity::Notice, VerdictWord::Reduced, describe_gap(&gaps.paused))
        }
        (None, None) => headline(Severity::Notice, VerdictWord::Starting, describe_gap(&gaps.planned)),
    }
}

/// Returns the verdict if an instance has failed permanently, or if all instances have finished.
fn headline_of_ended_work(
    ctx: &ViewContext<'_>,
    instances: &[Arc<InstanceView>],
    wanted: u32,
) -> Option<Headline> {
    let ended: Vec<_> = instances.iter().filter(|instance| instance.finished.is_some()).collect();
    let failed = ended.iter().find(|instance| !is_in_order(instance));
    let (level, word) = match failed {
        Some(_) => (Severity::Critical, VerdictWord::Failed),
        None if !ended.is_empty() && ended.len() >= wanted as usize => (Severity::Ok, VerdictWord::Finished),
        None => return None,
    };
    let example = failed.or(ended.last())?;
    let slot = example.slot.parse().ok()?;
    let sentence = ended_runs::describe_finished(ctx, &slot, ctx.state.finished_run(&slot)?);
    let sentence = match ended.len() {
        1 => sentence,
        all if failed.is_none() => format!("all {all} have finished successfully; {sentence}"),
        _ => sentence,
    };
    Some(Headline { level, word, sentence })
}

/// `api wants 4 instances: 2 run, 2 fit nowhere: n1 (memory: ...)`.
fn describe_unplaceable(
    ctx: &ViewContext<'_>,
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
    // An instance that may still run on a lost node is not counted: its slot is among those that fit nowhere.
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
    let cause = gaps.unplaceable.first().and_then(|slot| gaps::explain_refusals(ctx, slot));
    let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
    let wanted = format_count(replicas.wanted as usize, "instance", "instances");
    format!("{}{wanted}: {parts}{cause}", open_with_name(name))
}

/// The opening of the only verdict that names its service, so that an explanation need not.
fn open_with_name(name: &ServiceName) -> String {
    format!("{name} wants ")
}

fn explain_service(
    ctx: &ViewContext<'_>,
    name: &ServiceName,
    record: &ServiceRecord,
    instances: &[Arc<InstanceView>],
    verdict: &Headline,
) -> Explanation {
    let mut because = Vec::new();
    let mut evidence = Vec::new();
    let mut next = Vec::new();
    for instance in instances.iter().filter(|instance| !is_healthy(instance)).take(5) {
        // Avoid repetition: the service's verdict may quote an instance's verdict, which may quote a wait.
        let own = &instance.why.verdict;
        if !verdict.sentence.contains(own) {
            because.push(own.clone());
        }
        let is_mentioned = |reason: &str| {
            own.contains(reason)
                || verdict.sentence.ends_with(reason)
                || verdict.sentence.contains(&data_advice::describe_data_wait(&instance.slot, reason))
        };
        let more = instance.waiting.iter().filter(|waiting| !is_mentioned(&waiting.reason));
        because.extend(more.map(|waiting| format!("{}: {}", instance.slot, waiting.reason)));
        because.extend(
            ended_runs::describe_output(&instance.output).map(|line| format!("{}: {line}", instance.slot)),
        );
        because
            .extend(ended_runs::find_advice(ctx, instance).map(|hint| format!("{}: {hint}", instance.slot)));
        if instance.state == InstanceState::Running {
            let kept = explain_no_restart(record.spec_of(instance.version), instance.health);
            because.extend(kept.map(|reason| format!("{}: {reason}", instance.slot)));
        }
        if evidence.is_empty() {
            evidence = instance.why.evidence.clone();
        }
        for step in &instance.why.next {
            let mut step = step.clone();
            step.what = format!("{}: {}", instance.slot, step.what);
            // Avoid duplicates: a non-exclusive instance has two rows while its node is lost.
            if !next.contains(&step) {
                next.push(step);
            }
        }
    }
    if let Some(failed) = ended_runs::failed_rollout(ctx, record) {
        if !verdict.sentence.contains(&failed) {
            because.insert(0, failed);
        }
        // A release goes back as a whole.
        if verdict.word != VerdictWord::Healthy && find_revocable_change(ctx.state, name).is_none() {
            next.splice(0..0, ended_runs::steps_after_failed_rollout(ctx.state, record));
        }
    }
    if ctx.quorum_advice.is_some() {
        next = messages::next_steps(ctx, &[]);
    }
    if let Some((slot, _)) = ctx.state.find_delegation(name).filter(|_| !record.stopped) {
        because.push(format!("it is {slot} of the parent cluster"));
    }
    if record.stopped && !record.deleting && ctx.state.find_replacing_member(record).is_some() {
        let condition = Some("you add it to the file of its project, and deploy that".into());
        next.push(NextStepView { what: "it runs again".to_owned(), when_ms: None, condition });
    } else if let Some(way) =
        describe_way_back(ctx, record).filter(|_| ctx.state.find_delegation(name).is_none())
    {
        next.push(way);
    }
    if let Some(runbook) = record.spec.runbook.as_ref().filter(|_| verdict.level >= Severity::Warning) {
        let what = format!("its runbook says: {runbook}");
        next.push(NextStepView { what, when_ms: None, condition: None });
    }
    // While versions are mixed, the instances of the newest one come first, because they are the ones on trial.
    let mut healthy: Vec<_> = instances.iter().filter(|instance| is_healthy(instance)).collect();
    healthy.sort_by_key(|instance| Reverse(instance.version));
    let is_mixed = instances.iter().any(|instance| instance.version != record.version);
    because.extend(list_stuck_moves(ctx, name, &healthy));
    because.extend(healthy.into_iter().take(5).map(|instance| match is_mixed {
        true => format!("{} ({})", instance.why.verdict, describe_version(record, instance.version)),
        false => instance.why.verdict.clone(),
    }));
    because.extend(
        describe_rollout(ctx.state, record)
            .or_else(|| Some(rollout_view(ctx.state, name)?.rollback?.sentence)),
    );
    because.extend(describe_image(record));
    because.push(describe_isolation(ctx, record));
    because.push(format!(
        "{name} is {}",
        if record.exclusive {
            "exclusive: a new instance starts only when the old one is proven stopped"
        } else if record.spec.is_on_every_node() {
            "tied to its nodes: a lost instance is not replaced elsewhere"
        } else if record.spec.standby_loss_limit().is_some() {
            "not exclusive, but a lost instance starts on its standby copy only when the old one is proven stopped"
        } else if record.spec.state.dir.is_some() && ctx.state.max_loss_of(name) == MaxLoss::Nothing {
            "not exclusive: a lost instance needs no proof that it has stopped, but waits for its data"
        } else {
            "not exclusive: a lost instance is replaced at once"
        }
    ));
    because.extend(ctx.state.note_on_lone_replica(&record.spec));
    Explanation {
        subject: format!("service {name}"),
        verdict: match verdict.sentence.starts_with(&open_with_name(name)) {
            true => verdict.sentence.clone(),
            false => format!("{name}: {}", verdict.sentence),
        },
        because,
        evidence,
        next,
    }
}

/// A drain or a move that finds no node leaves its instance healthy, so the row of that instance does not say why.
fn list_stuck_moves(
    ctx: &ViewContext<'_>,
    name: &ServiceName,
    healthy: &[&Arc<InstanceView>],
) -> Vec<String> {
    let subject_of = |ordinal| Subject::Slot(SlotId { service: name.clone(), ordinal });
    let waits = ctx.input.waiting.range(subject_of(0)..=subject_of(u32::MAX));
    let stuck = waits.filter_map(|(subject, lines)| {
        let Subject::Slot(slot) = subject else { return None };
        let line = lines.iter().find(|line| matches!(line.cause, WaitCause::NoNodeFits { .. }))?;
        let is_placed = ctx.state.slots.get(slot).is_some_and(|record| !record.claims.is_empty());
        is_placed.then(|| (slot.to_string(), &line.cause))
    });
    let of_healthy = stuck.take(5).filter(|(slot, _)| healthy.iter().any(|instance| instance.slot == *slot));
    of_healthy.map(|(slot, cause)| format!("{slot} cannot move: {cause}")).collect()
}

fn describe_image(ServiceRecord { spec, version, .. }: &ServiceRecord) -> Option<String> {
    let image = quorate_model::image::WantedImage::of_service(spec)?;
    let pin = image.pin?;
    let copies = if pin.is_pullable { "" } else { "; a node can only get it from another that still has it" };
    Some(format!(
        "version {version} is pinned to the image {} that {} named at its deploy{copies}",
        pin.format_short(),
        image.name
    ))
}

/// Returns the step that starts a service that was stopped or scaled to zero.
fn describe_way_back(ctx: &ViewContext<'_>, record: &ServiceRecord) -> Option<NextStepView> {
    let name = &record.spec.name;
    let way = match (record.deleting, record.stopped, record.spec.replicas) {
        (true, ..) => return None,
        (false, true, 1..) => advise!("you start it: {start}", start = Act::Start(name.clone())),
        (false, _, 0) => match ctx.state.find_first_instance_excess(&record.spec) {
            Some(excess) => format!(
                "you first scale another service down, or an admin raises the quota by `quorate group set`, \
                 because {excess}"
            )
            .into(),
            None => advise!(
                "you scale it up: {scale}",
                scale = Act::Scale(name.clone(), record.spec.count_fewest_replicas())
            ),
        },
        (false, false, _) => return None,
    };
    Some(NextStepView { what: "it runs again".to_owned(), when_ms: None, condition: Some(way) })
}

fn describe_isolation(ctx: &ViewContext<'_>, record: &ServiceRecord) -> String {
    let name = &record.spec.name;
    let rank = |(slot, claim)| (ctx.state.is_claim_active(claim), ctx.state.patience_of(slot, claim));
    let patience = ctx.state.claims_of(name).map(rank).max().map(|(_, patience)| patience);
    match patience.filter(|patience| *patience != Patience::NONE) {
        Some(Patience::Unlimited(reason)) => {
            return format!("{name} keeps running on a node that is cut off, because {reason}");
        }
        Some(Patience::For(span))
            if record.spec.has_primary() && record.spec.replicas > 1 && record.spec.patience.is_none() =>
        {
            return format!(
                "a node that is cut off stops the primary of {name} when its lease ends, and a replica {} later",
                span.format_rounded()
            );
        }
        Some(Patience::For(span)) => {
            return format!(
                "a node that is cut off stops {name} after {} without a lease (on_isolation)",
                span.format_rounded()
            );
        }
        None => {}
    }
    let fate = match record.spec.priority {
        Priority::Critical => "keeps its instances running",
        _ if record.spec.keep_on_isolation => "keeps its instances running (on_isolation: keep)",
        _ if record.spec.isolation_grace().0 == 0 => "kills its instances at once",
        Priority::High | Priority::Normal | Priority::Low => "stops its instances within their grace period",
    };
    format!("{} has priority {}: a node that is cut off {fate}", record.spec.name, record.spec.priority)
}
