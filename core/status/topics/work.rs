//! The status lines of planned work: drains, migrations, rollouts, switchovers, shutdowns and upgrades, also when they fail.

use std::collections::BTreeMap;

use quorate_formats::spec::RunDigest;
use quorate_model::event_kinds::OperationOutcome;
use quorate_model::ids::{GroupName, NodeId, OperationId, ServiceName};
use quorate_state::Act;
use quorate_state::plan_report::{ChoiceAction, Comeback, Question};
use quorate_view::{
    ClusterView, NodeState, NodeView, OperationKindView, OperationView, RolloutStage, ServiceView, Severity,
    ShutdownView, VerdictWord, has_canaries, upgrade_status,
};

use super::calm::word_safety;
use super::releases::{advise_on_host_network, is_told_by_release, word_failed_release};
use super::services::{find_failing_instance, word_failure, word_health};
use crate::choice_table::find_lead_outcome;
use crate::damage::Damage;
use crate::fitted_text::{FittedText, NARROWEST_LINE, cut_to_width, forms};
use crate::narrator::{Narrator, StatusLines};
use crate::phrases::{capitalize, count_noun, format_share, name_some, pick, quote_text, service_of};
use crate::remedy::{Remedy, RemedySubject};
use crate::service_index::{ServiceIndex, find_rollback_reason, is_switching};
use crate::trouble::{Trouble, TroubleCause};

/// More instances than this on a host that shuts down are counted instead of named.
const MAX_NAMED_LEFT: usize = 3;

#[derive(Debug, Clone)]
pub(crate) enum WorkTopic {
    StuckDrain(NodeId, OperationId),
    /// A new version has failed, and the operation says why, if it has ended.
    FailedRollout(ServiceName, Option<OperationId>),
    /// A failed version was rolled back, and the service is healthy again.
    RolledBack(ServiceName),
    /// The release of this project is held, or was taken back.
    FailedRelease(GroupName),
    /// The instances that are left on the node are listed only if they are few.
    Shutdown(NodeId, Damage, Vec<String>),
    /// The first operation in progress, and how many others there are.
    Operation(OperationId, usize),
    Switchover(ServiceName),
    Cordoned(Vec<NodeId>),
    /// The nodes to upgrade, in that order, and the newest release.
    Upgrade(Vec<NodeId>, String),
}

fn list_running(view: &ClusterView) -> impl Iterator<Item = &OperationView> {
    let operations = view.operations.values().map(|operation| &**operation);
    operations.filter(|it| it.result.is_none() && it.parent.is_none() && !view.is_clone_operation(it))
}

/// True if all instances are healthy and run the newest spec. A warning then has another cause than the last rollout.
fn has_recovered(view: &ClusterView, service: &ServiceView) -> bool {
    let instances = view.instances.values().filter(|it| service_of(&it.slot) == service.name.as_str());
    let mut other_specs = instances.filter_map(|instance| {
        service.versions.iter().find(|known| known.version == instance.version)?.spec.as_ref()
    });
    service.replicas.healthy >= service.replicas.wanted
        && other_specs.all(|spec| spec.has_same_instance_spec(&service.spec))
}

/// Returns the services whose newest version has failed, each with the operation that ended in that failure.
pub(crate) fn find_failed_rollouts(view: &ClusterView) -> BTreeMap<ServiceName, Option<OperationId>> {
    let rollouts = view
        .operations
        .values()
        .filter(|it| it.kind == OperationKindView::Rollout && !view.is_clone_operation(it));
    // A later rollout of a service replaces an earlier one.
    let newest: BTreeMap<&str, &OperationView> = rollouts.map(|it| (it.target.as_str(), &**it)).collect();
    let mut failed = BTreeMap::new();
    for (target, operation) in newest {
        let Some(service) = target.parse::<ServiceName>().ok().and_then(|name| view.services.get(&name))
        else {
            continue;
        };
        let is_troubled = service.verdict.level >= Severity::Warning;
        let is_current = service.versions.first().is_none_or(|version| version.at <= operation.begun_at);
        if operation.result.is_none() && find_rollback_reason(service).is_some() {
            failed.insert(service.name.clone(), None);
        } else if is_troubled
            && is_current
            && operation.outcome() == Some(OperationOutcome::Failed)
            && !has_recovered(view, service)
        {
            failed.insert(service.name.clone(), Some(operation.id));
        }
    }
    for decision in &view.decisions {
        if let Question::FailedRollout { service } = &decision.question {
            failed.entry(service.clone()).or_insert(None);
        }
    }
    failed.retain(|name, _| !view.services.get(name).is_some_and(|it| is_told_by_release(view, it)));
    failed
}

pub(crate) fn list_stuck_drains(view: &ClusterView) -> Vec<WorkTopic> {
    let decided = view.decisions.iter().filter_map(|decision| match &decision.question {
        Question::StuckDrain { node, operation } => Some(WorkTopic::StuckDrain(node.clone(), *operation)),
        _ => None,
    });
    let mut stuck: Vec<WorkTopic> = decided.collect();
    // An older node says only in its verdict that something is stuck.
    if view.decisions.is_empty() && view.verdict.word == VerdictWord::Stuck {
        let blocked =
            list_running(view).filter(|it| it.kind == OperationKindView::Drain && !it.blocked.is_empty());
        stuck.extend(blocked.filter_map(|it| Some(WorkTopic::StuckDrain(it.target.parse().ok()?, it.id))));
    }
    stuck
}

pub(crate) fn list_shutdowns(
    view: &ClusterView,
    nodes: &[&NodeView],
    troubles: &[Trouble],
) -> Vec<(Severity, WorkTopic)> {
    let shutdown = |node: &NodeView| {
        let cause = TroubleCause::SilentNode(node.name.clone());
        let is_off = node.shutdown == Some(ShutdownView::Complete);
        let trouble = troubles.iter().find(|trouble| is_off && trouble.cause == cause);
        let level = trouble.map_or(Severity::Notice, |trouble| trouble.level);
        let count = node.instances as usize;
        let named = if is_off || count > MAX_NAMED_LEFT { 0 } else { count };
        let left = view
            .instances
            .values()
            .filter(|it| it.node.as_ref() == Some(&node.name) && it.finished.is_none());
        let left = left.take(named).map(|instance| instance.slot.clone()).collect();
        (level, WorkTopic::Shutdown(node.name.clone(), Damage::of(view, trouble), left))
    };
    nodes.iter().copied().filter(|node| node.shutdown.is_some()).map(shutdown).collect()
}

/// Returns the planned work that is most worth a notice. Whatever lasts for long comes last.
pub(crate) fn find_notice(
    view: &ClusterView,
    nodes: &[&NodeView],
    index: &ServiceIndex,
) -> Option<WorkTopic> {
    let all = list_running(view).filter(|operation| operation.kind != OperationKindView::Fence);
    let (waiting, begun): (Vec<&OperationView>, Vec<_>) = all.partition(|it| view.awaits_release_turn(it));
    let mut running = begun.into_iter().chain(waiting);
    if let Some(operation) = running.next() {
        return Some(WorkTopic::Operation(operation.id, running.count()));
    }
    if let Some(service) = index.list_notable().find(|service| is_switching(service)) {
        return Some(WorkTopic::Switchover(service.name.clone()));
    }
    let is_closed = |node: &NodeView| {
        node.drained
            || (node.state == NodeState::Alive
                && !node.schedulable
                && !node.witness
                && !node.isolated
                && node.shutdown.is_none())
    };
    let cordoned: Vec<NodeId> =
        nodes.iter().filter(|node| is_closed(node)).map(|node| node.name.clone()).collect();
    if !cordoned.is_empty() {
        return Some(WorkTopic::Cordoned(cordoned));
    }
    let first = view.nodes.values().next()?;
    let upgrade = nodes.iter().any(|node| node.release != first.release).then(|| upgrade_status(view))?;
    upgrade.mixed.then_some(WorkTopic::Upgrade(upgrade.behind, upgrade.newest))
}

impl WorkTopic {
    /// Returns `None` if the view lacks the subject.
    pub fn word(&self, narrator: &Narrator<'_>) -> Option<StatusLines> {
        let find_operation =
            |id: &OperationId| narrator.view.operations.get(id).map(|operation| &**operation);
        Some(match self {
            Self::StuckDrain(node, id) => word_stuck_drain(narrator, node, *id, find_operation(id)),
            Self::FailedRollout(name, id) => word_failed_rollout(
                narrator,
                narrator.find_service(name)?,
                id.as_ref().and_then(find_operation),
            ),
            Self::FailedRelease(project) => {
                word_failed_release(narrator, narrator.view.find_project_release(project)?)?
            }
            Self::RolledBack(name) => word_rollback(narrator, narrator.find_service(name)?),
            Self::Shutdown(name, damage, left) => {
                word_shutdown(narrator, narrator.find_node(name)?, damage, left)
            }
            Self::Operation(id, others) => word_operation(narrator, find_operation(id)?, *others),
            // The same member may be promoted again, so these lines promise no new primary.
            Self::Switchover(name)
                if narrator.find_service(name)?.primary.as_ref().is_some_and(|it| it.resizing) =>
            {
                narrator.lines(
                    "RESIZING",
                    forms![
                        "{name} is putting a change of its replicas into effect.",
                        "A service is changing its replicas."
                    ],
                    forms!["Its writes pause until a primary is promoted again."],
                    forms!["Wait: this ends by itself."].followed_by(&narrator.ask_about_service(name)),
                )
            }
            Self::Switchover(name) => narrator.lines(
                "SWITCHOVER",
                forms!["{name} is getting a new primary.", "A service is getting a new primary."],
                forms!["Its writes pause until the new primary is promoted."],
                forms!["Wait: this ends by itself."].followed_by(&narrator.ask_about_service(name)),
            ),
            Self::Cordoned(nodes) => word_cordons(narrator, nodes)?,
            Self::Upgrade(behind, newest) => {
                let newest = quote_text(newest);
                let nodes = format!("{} of {} nodes", behind.len(), narrator.view.nodes.len());
                let runs = pick(behind.len(), "runs", "run");
                let next = behind.first()?;
                narrator.lines(
                    "UPGRADING",
                    forms![
                        "Mixed releases: {nodes} still {runs} one before {newest}.",
                        "The nodes run mixed releases."
                    ],
                    word_safety(narrator),
                    forms![
                        "Upgrade {next} next. Its services keep running.",
                        "Upgrade one node at a time, the leader last."
                    ],
                )
            }
        })
    }
}

fn word_stuck_drain(
    narrator: &Narrator<'_>,
    node: &NodeId,
    id: OperationId,
    operation: Option<&OperationView>,
) -> StatusLines {
    let decision = narrator.find_decision(&Question::StuckDrain { node: node.clone(), operation: id });
    let blockers = || operation.into_iter().flat_map(|operation| &operation.blocked);
    // The outcomes also list instances on other nodes that a choice would affect.
    let outcome = decision.and_then(|decision| {
        let outcomes = &decision.find_choice(&ChoiceAction::Wait)?.outcomes;
        let blocked = outcomes.iter().find(|it| blockers().any(|blocker| blocker.what == it.slot));
        blocked.or_else(|| outcomes.get(find_lead_outcome(decision)))
    });
    let slot = outcome.map(|outcome| outcome.slot.as_str());
    let name = slot.map_or("an instance", |slot| narrator.name_slot(slot));
    let blocker =
        blockers().find(|blocker| Some(blocker.what.as_str()) == slot).or_else(|| blockers().next());
    let explained = blocker.map(|it| {
        let why = quote_text(it.main_refusal.as_ref().unwrap_or(&it.why));
        let name = narrator.name_slot(&it.what);
        let [full, brief] = if it.what == node.as_str() {
            [format!("The drain of {node} cannot finish: {why}."), format!("The drain is stuck: {why}.")]
        } else {
            [
                format!("The drain of {node} cannot finish, because {name} cannot leave: {why}."),
                format!("{name} cannot leave {node}: {why}."),
            ]
        };
        let cut = cut_to_width(&brief, NARROWEST_LINE);
        FittedText::new([full, brief, cut])
    });
    let happened = explained.unwrap_or_default().or(forms![
        "The drain of {node} cannot finish: {name} cannot move away.",
        "The drain of {node} cannot finish.",
        "A drain cannot finish.",
    ]);
    let cost = match outcome.map(|outcome| &outcome.comeback) {
        Some(Comeback::Down { .. }) => forms!["{name} is down, and {node} is not empty."],
        Some(_) => forms!["{name} keeps running on {node}, so {node} must stay switched on."],
        None => FittedText::default(),
    };
    let cost = cost.or(forms!["The node is not empty, so it must stay switched on."]);
    if narrator.find_node(node).is_some_and(|row| row.leaving) {
        return narrator.lines("STUCK", happened, cost, advise_on_leaving(narrator, node));
    }
    let uncordon = Remedy::Uncordon(node.clone());
    let end = narrator.offer(&uncordon, "end the drain");
    let stop =
        decision.into_iter().flat_map(|decision| &decision.choices).find_map(|choice| match &choice.action {
            ChoiceAction::StopService { service } => {
                let offer = narrator.offer(&Remedy::StopService(service.clone()), &format!("stop {service}"));
                let is_advised = decision.is_some_and(|decision| decision.advised == choice.action);
                Some(capitalize(&if is_advised {
                    format!("{offer}, or {end}.")
                } else {
                    format!("{end}, or {offer}.")
                }))
            }
            _ => None,
        });
    narrator.lines(
        "STUCK",
        happened,
        cost,
        FittedText::new(stop).or(narrator.advise(
            &uncordon,
            &format!("end the drain of {node}"),
            "end the drain",
        )),
    )
}

fn word_failed_rollout(
    narrator: &Narrator<'_>,
    service: &ServiceView,
    ended: Option<&OperationView>,
) -> StatusLines {
    let name = &service.name;
    let rollback_reason = find_rollback_reason(service).filter(|_| ended.is_none());
    let reason = rollback_reason.or_else(|| ended?.end_reason());
    let state = if rollback_reason.is_some() { "failed, and is being rolled back" } else { "has failed" };
    let explained =
        reason.map(|reason| format!("The new version of {name} {state}: {}.", quote_text(reason)));
    let failure = find_failing_instance(narrator.view, name).map(word_failure).unwrap_or_default();
    let happened = FittedText::new(explained)
        .or(forms!["The new version of {name} {state}."].followed_by(&failure))
        .or(forms!["A new version {state}."]);
    if let Some(repair) = advise_on_host_network(narrator, service) {
        return narrator.lines("STUCK", happened, word_health(service), repair);
    }
    let decision = narrator.find_decision(&Question::FailedRollout { service: name.clone() });
    let rollback = ChoiceAction::RollBack { service: name.clone() };
    let has_way_back = service.rollout.as_ref().is_none_or(|rollout| rollout.previous.is_some());
    let can_roll_back = decision.map_or(has_way_back, |it| it.find_choice(&rollback).is_some());
    let advice = if can_roll_back {
        narrator.advise(&Remedy::RollBack(name.clone()), &format!("roll {name} back"), "roll it back")
    } else if rollback_reason.is_some() {
        forms!["Wait for the rollback."]
    } else {
        forms!["Deploy a corrected version."]
    };
    let logs = narrator.point_to(&Remedy::Logs(name.clone()), "read its output");
    let advice = advice.followed_by(&logs).followed_by(&narrator.quote_runbook(name.as_str()));
    narrator.lines("BAD DEPLOY", happened, word_health(service), advice)
}

fn word_rollback(narrator: &Narrator<'_>, service: &ServiceView) -> StatusLines {
    let name = &service.name;
    let reason = find_rollback_reason(service).map(quote_text).unwrap_or_default();
    let logs = Remedy::Logs(name.clone());
    narrator.lines(
        "ROLLED BACK",
        forms![
            "The last deploy of {name} failed and was rolled back: {reason}.",
            "The last deploy of {name} failed and was rolled back.",
            "The last deploy of a service failed and was rolled back.",
        ],
        forms![
            "Nothing is down: {name} runs its previous version again.",
            "The service runs its previous version again."
        ],
        narrator.advise(&logs, "read its output, then deploy a corrected version", "read its output"),
    )
}

fn word_shutdown(narrator: &Narrator<'_>, node: &NodeView, damage: &Damage, left: &[String]) -> StatusLines {
    let name = &node.name;
    if node.shutdown == Some(ShutdownView::Complete) {
        let advice = if let Some([named, plain]) = narrator.word_return_obstacle(std::slice::from_ref(name)) {
            forms!["{named}.", "{plain}."]
        } else if damage.down.is_empty() {
            forms![
                "Wait for {name} to boot. It rejoins by itself.",
                "Wait for the host to boot. It rejoins by itself."
            ]
        } else {
            narrator.voice.note_act(&Act::BringBack(name.clone()));
            forms![
                "Start {name}, unless it is rebooting. It rejoins by itself.",
                "Start the host, unless it is rebooting."
            ]
        };
        return narrator.lines(
            "SHUT DOWN",
            forms![
                "{name} has shut down in order, and is expected back.",
                "A host has shut down in order, and is expected back."
            ],
            damage.word().followed_by(&narrator.describe_spare_voters()),
            advice,
        );
    }
    let instances = count_noun(node.instances as usize, "instance");
    let has = pick(node.instances as usize, "has", "have");
    let cost = match node.instances {
        _ if node.voter && narrator.view.standing.voters <= 2 => {
            forms!["The cluster will have no quorum until the host is back."]
        }
        0 => forms!["Nothing runs there any more, so no service will stop."],
        _ => word_instances_left(narrator, left).or(forms!["{instances} there still {has} to move or stop."]),
    };
    narrator.lines(
        "SHUTDOWN",
        forms![
            "{name} is shutting down, and is handing its work over.",
            "A host is shutting down, and is handing its work over."
        ],
        cost,
        forms!["Wait. The node rejoins by itself when its host has booted."],
    )
}

/// Names the instances for which a shutdown waits, and says what that means for them.
fn word_instances_left(narrator: &Narrator<'_>, left: &[String]) -> FittedText {
    let names = name_some(left, "and");
    let is_run = |slot: &String| {
        service_of(slot).parse::<ServiceName>().is_ok_and(|name| narrator.view.jobs.contains_key(&name))
    };
    if left.is_empty() {
        FittedText::default()
    } else if left.iter().all(is_run) {
        let runs = pick(left.len(), "job run", "job runs");
        let calm = (narrator.level < Severity::Warning).then(|| "No service is down.".to_owned());
        forms!["It waits for the {runs} {names} to end."].followed_by(&FittedText::new(calm))
    } else {
        let has = pick(left.len(), "has", "have");
        let it = pick(left.len(), "it", "them");
        forms![
            "{names} still {has} to move or stop, which may interrupt {it}.",
            "{names} still {has} to move or stop.",
        ]
    }
}

fn word_operation(narrator: &Narrator<'_>, operation: &OperationView, others: usize) -> StatusLines {
    let target = quote_text(&operation.target);
    let done = format_share(operation.done, operation.total);
    let watch =
        || forms!["Wait."].followed_by(&narrator.point_to(&Remedy::ShowOperations, "watch the progress"));
    let mut lines = match operation.kind {
        OperationKindView::Drain => narrator.lines(
            "DRAINING",
            forms!["{target} is being drained: {done} instances moved.", "A node is being drained."],
            forms!["Each instance may pause while it moves."],
            watch(),
        ),
        OperationKindView::Migration if narrator.view.verdict.word == VerdictWord::Stuck => {
            let reason =
                operation.blocked.first().map(|it| format!("{target} cannot move: {}.", quote_text(&it.why)));
            narrator.lines(
                "STUCK",
                FittedText::new(reason)
                    .or(forms!["The move of {target} cannot finish.", "A move cannot finish."]),
                forms!["The instance stays where it is."],
                narrator.advise(&Remedy::ShowOperations, "see what blocks the move", "see why"),
            )
        }
        OperationKindView::Migration => {
            let place = operation.to.as_ref().map(|node| format!(" to {node}")).unwrap_or_default();
            let percent = operation.bytes.saturating_mul(100).checked_div(operation.bytes_total);
            let copied =
                percent.map(|percent| format!(": {percent:>3}% of its data copied")).unwrap_or_default();
            let happened =
                forms!["{target} is moving{place}{copied}.", "{target} is moving.", "An instance is moving."];
            narrator.lines(
                "MOVING",
                happened,
                forms!["It may pause while it moves. Nothing is lost."],
                watch(),
            )
        }
        OperationKindView::Rollout => {
            let service = target.parse::<ServiceName>().ok().and_then(|name| narrator.find_service(&name));
            let (state, advice) = service
                .and_then(|it| find_rollout_wait(narrator, it))
                .unwrap_or_else(|| ("is in progress", watch()));
            narrator.lines(
                "ROLLING OUT",
                forms![
                    "The rollout of {target} {state}: {done} replaced.",
                    "The rollout of {target} {state}.",
                    "A rollout {state}."
                ],
                service.map_or_else(|| word_safety(narrator), |it| word_rollout_health(narrator.view, it)),
                advice,
            )
        }
        OperationKindView::Fence | OperationKindView::Other => narrator.lines(
            "MOVING",
            forms!["An operation on {target} is in progress.", "An operation is in progress."],
            word_safety(narrator),
            watch(),
        ),
    };
    if others > 0 {
        let others = count_noun(others, "more operation");
        lines.happened = lines.happened.followed_by(&forms!["{others} in progress."]);
    }
    lines
}

fn word_rollout_health(view: &ClusterView, service: &ServiceView) -> FittedText {
    match service.replicas.healthy {
        _ if view.is_release_step(&service.name) => {
            forms!["It is a step, and the release continues once it has completed."]
        }
        0 => forms!["The service pauses until its new instance is healthy."],
        _ => word_health(service),
    }
}

/// Says what a rollout waits for, and how to end that wait.
fn find_rollout_wait(narrator: &Narrator<'_>, service: &ServiceView) -> Option<(&'static str, FittedText)> {
    let rollout = service.rollout.as_ref()?;
    let name = || service.name.clone();
    let promote = |purpose: &str| narrator.advise(&Remedy::Promote(name()), purpose, "continue");
    let needs_approval = service.spec.update.is_some_and(|policy| policy.needs_approval);
    let awaits_turn =
        narrator.view.find_release_of(&service.name).is_some_and(|it| it.waiting.contains(&service.name));
    Some(match rollout.stage {
        _ if rollout.paused => {
            ("is paused", narrator.advise(&Remedy::ResumeRollout(name()), "resume the rollout", "resume it"))
        }
        RolloutStage::Scheduled => ("waits for its window", promote("begin now, or wait for the window")),
        _ if awaits_turn => ("waits for its turn", forms!["Wait: the release continues by itself."]),
        RolloutStage::Canary if !has_canaries(&service.spec) => return None,
        RolloutStage::Queued => ("waits for its group", promote("begin now, or wait for its turn")),
        RolloutStage::Canary if needs_approval => {
            ("waits for your approval", promote("continue once the canary is good"))
        }
        RolloutStage::Canary => {
            ("tests a canary", forms!["Wait: the rollout continues if the canary stays healthy."])
        }
        RolloutStage::Replacing | RolloutStage::Done => return None,
    })
}

/// Whether a node that is leaving can still be uncordoned depends on how far it has got, which `why` knows.
fn advise_on_leaving(narrator: &Narrator<'_>, node: &NodeId) -> FittedText {
    narrator.advise(
        &Remedy::Why(RemedySubject::Node(node.clone())),
        &format!("see why {node} has not left yet"),
        "see why",
    )
}

fn word_cordons(narrator: &Narrator<'_>, nodes: &[NodeId]) -> Option<StatusLines> {
    let first = narrator.find_node(nodes.first()?)?;
    let name = &first.name;
    let names = name_some(nodes, "and");
    let counted = count_noun(nodes.len(), "node");
    let is = pick(nodes.len(), "is", "are");
    let (word, state) = match nodes {
        [_] if first.drained && first.state != NodeState::Alive => {
            ("DRAINED", "drained, and does not answer")
        }
        [_] if first.drained => ("DRAINED", "drained, and may be switched off"),
        _ => ("CORDONED", "cordoned: nothing new is placed there"),
    };
    let advice = if first.leaving {
        advise_on_leaving(narrator, name)
    } else {
        narrator.advise(&Remedy::Uncordon(name.clone()), &format!("use {name} again"), "use it again")
    };
    Some(narrator.lines(
        word,
        forms!["{names} {is} {state}.", "{counted} {is} {state}."],
        word_safety(narrator),
        advice,
    ))
}
