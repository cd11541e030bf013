//! Gives some worlds a stack of related services, and operators who hold and rebalance. Drawn from a separate random
//! stream, so that the other worlds stay the same.

use std::sync::Arc;

use quorate_model::spec::{ServiceRole, ServiceSpec, SpecDefaults, parse_service};
use quorate_model::units::Millis;
use quorate_state::State;
use quorate_state::command::{Command, HoldChange, RebalanceStep};
use quorate_state::plan_report::Plan;

use crate::SimOptions;
use crate::host::context::SimContext;
use crate::host::process::ServiceBehaviour;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::world_setup::WorldSetup;

const STREAM: u64 = 0x7265_6c61_7469_6f6e;
/// Tests rely on the rare events in the worlds of lower seeds, so those worlds get relations only on request.
const FIRST_SEED: u64 = 1_000;

/// Each service, with the keys of which one set is drawn.
const STACK: [(&str, &[&str]); 7] = [
    ("disk", &["priority: normal", "priority: high, state: data", "priority: critical"]),
    ("app", &["needs: disk, placement: {with: disk}", "needs: disk, placement: {with: disk}, state: data"]),
    (
        "log",
        &[
            "placement: {with: app}",
            "needs: app, placement: {with: app}",
            "replicas: 3, placement: {with: web}",
        ],
    ),
    ("schema", &["after: db, restart: on_failure"]),
    (
        "api",
        &["replicas: 2, after: [db, schema]", "replicas: 2, after: schema, needs: db", "needs: [web, app]"],
    ),
    (
        "agent",
        &[
            "replicas: every_node",
            "replicas: every_node, state: data",
            "replicas: every_node, on_isolation: keep",
        ],
    ),
    ("solo", &["placement: {apart: db}", "replicas: 2, placement: {apart: [app, batch]}"]),
];

/// Adds the stack to a share of the worlds. Returns the stream for their operators' requests.
pub(super) fn draw_relations(seed: u64, options: &SimOptions, setup: &mut WorldSetup) -> Option<SimRandom> {
    let mut random = SimRandom::new(seed.rotate_left(40) ^ STREAM);
    let is_drawn = random.has_chance(30)
        && seed >= FIRST_SEED
        && options.script.is_none()
        && options.planted_bugs == Default::default();
    if !options.relations.unwrap_or(is_drawn) || !setup.upgrade.older_hosts.is_empty() {
        return None;
    }
    setup.services.retain(|spec| ["db", "web", "batch"].contains(&spec.name.as_str()));
    for (name, choices) in STACK {
        let keys = choices[random.draw_index(choices.len())];
        let cpu = random.draw_between(100, 600);
        let grace = random.draw_between(200, 1_200);
        let text = format!(
            "{{name: {name}, {keys}, spec: {{command: [run]}}, resources: {{cpu: {cpu}m}}, stop: {{grace: {grace}ms}}}}"
        );
        let mut spec = parse_service(&text, &SpecDefaults::default()).ok()?;
        spec.exclusive = Some(spec.replicas == 1 && !spec.is_on_every_node());
        (spec.restart.backoff_min, spec.restart.backoff_max) = (Millis(100), Millis(2_000));
        let behaviour = ServiceBehaviour {
            start_ms: 40,
            stop_ms: random.draw_between(10, 500),
            ignores_stop: random.has_chance(20),
            crash_ms: if random.has_chance(25) { random.draw_between(1_000, 9_000) } else { 0 },
            work_ms: if spec.role() == ServiceRole::Step { random.draw_between(300, 1_500) } else { 0 },
            ..ServiceBehaviour::default()
        };
        setup.behaviours.insert(spec.name.clone(), behaviour);
        setup.services.push(Arc::new(spec));
    }
    Some(random)
}

pub(super) fn draw_command(
    random: &mut SimRandom,
    services: &[Arc<ServiceSpec>],
    state: &State,
) -> Option<Command> {
    let name = services.get(random.draw_index(services.len()))?.name.clone();
    Some(match random.draw_below(20) {
        0 | 1 => {
            Command::ChangeHold(name, HoldChange::Begin { span: Millis(3_600_000), reason: String::new() })
        }
        2..5 => list_releases(state).next()?,
        5 => Command::Rebalance(RebalanceStep::Begin(Vec::new())),
        6 => Command::Rebalance(RebalanceStep::Begin(vec![name])),
        7 => Command::DeployServices { specs: services.to_vec() },
        _ => return None,
    })
}

/// The requests that end all holds.
pub(super) fn list_releases(state: &State) -> impl Iterator<Item = Command> {
    state.holds.keys().map(|name| Command::ChangeHold(name.clone(), HoldChange::Release))
}

/// Plants the bugs by which the cluster overlooks a key. The checkers read the relations from the list of deployments,
/// which stays intact.
pub(super) fn forget_relations(ctx: &SimContext, state: &mut State) {
    let Some(bug) = BugKind::OF_RELATIONS.into_iter().find(|bug| ctx.has_bug(*bug)) else { return };
    for name in state.services.clone().keys() {
        state.services.update(name, |service| {
            let relations = &mut Arc::make_mut(&mut service.spec).relations;
            match bug {
                BugKind::IgnoreAfter => relations.after.clear(),
                BugKind::NeedsIsOnlyAfter => relations.after.append(&mut relations.needs),
                BugKind::IgnoreWith => relations.with = None,
                BugKind::IgnoreApart => relations.apart.clear(),
                _ => _ = state.node_slots.update(name, |slots| slots.remove(&1)),
            }
        });
    }
}

/// Plants the bug that rebalancing always finds one more move.
pub(super) fn keep_rebalancing(ctx: &SimContext, state: &State, plan: &mut Plan) {
    for command in plan.commands.iter_mut().filter(|_| ctx.has_bug(BugKind::RestlessRebalance)) {
        if let Command::Rebalance(RebalanceStep::Finish(names)) = command
            && let Some((slot, _)) = state.claims_of(&names[0]).next()
        {
            *command = Command::Migrate { slot: slot.clone(), to: None, parent: None };
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{SimOptions, run};

    #[test]
    fn worlds_with_relations_break_no_invariant() {
        let options = SimOptions { relations: Some(true), upgrades: false, ..SimOptions::default() };
        for seed in 0..25 {
            assert_eq!(run(seed, &options).violations, []);
        }
    }
}
