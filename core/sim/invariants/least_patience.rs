//! The manual's table of what an instance does on a node that is cut off. It does not ask the planner, so that a fault in
//! the planner's rule shows. Where the manual leaves the length open, this gives the least.

use quorate_model::data::MaxLoss;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::patience::IsolationDefault;
use quorate_model::spec::Priority;
use quorate_model::units::Millis;
use quorate_state::{ServiceRecord, State};

use crate::invariants::data_history::is_stack_without_files;

/// Longer than any world.
const FOR_EVER: Millis = Millis(86_400_000);

/// Of services that are treated as one, the greatest row counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PatienceRule {
    IsReplaced,
    StopsAfter(Millis),
    CannotStartElsewhere,
}

const STOPS_AT_ONCE: PatienceRule = PatienceRule::StopsAfter(Millis(0));

/// Returns `None` if the instance may stop as soon as the lease has expired.
pub(super) fn find_least_patience(state: &State, node: &NodeId, slot: &SlotId) -> Option<Millis> {
    let service = state.services.get(&slot.service)?;
    let own = match service.spec.patience {
        Some(span) => span,
        None if state.on_isolation != IsolationDefault::Auto || service.spec.priority == Priority::Low => {
            return None;
        }
        None => match find_joint_row(state, node, service, slot) {
            PatienceRule::IsReplaced | PatienceRule::CannotStartElsewhere => FOR_EVER,
            STOPS_AT_ONCE => return None,
            PatienceRule::StopsAfter(span) => span,
        },
    };
    // A dependant does not outlast what it needs.
    match find_host(state, service).filter(|it| needs(service, it) && !it.spec.may_run_without_lease()) {
        Some(host) => Some(own.min(find_least_patience(state, node, &find_slot_on(state, host, node))?)),
        None => Some(own),
    }
}

fn find_joint_row(state: &State, node: &NodeId, service: &ServiceRecord, slot: &SlotId) -> PatienceRule {
    let root = find_root(state, service);
    let is_tied = |other: &&ServiceRecord| find_root(state, other).spec.name == root.spec.name;
    let tied = Vec::from_iter(state.services.values().filter(is_tied));
    // A tight limit leaves no time for patience.
    let is_tight =
        tied.iter().any(|it| it.spec.standby_loss_limit().is_some_and(|limit| limit < Millis(60_000)));
    let blip = Millis(if is_tight { 0 } else { 15_000.min(3 * state.cluster.settings.terms.lease.0) });
    let others = tied.iter().filter(|other| other.spec.name != slot.service);
    let rows = others.map(|other| {
        let its_slot = find_slot_on(state, other, node);
        let row = look_up_row(state, node, other, &its_slot, blip);
        // The others fail over without these.
        let is_left_behind = other.spec.has_primary()
            || other.spec.is_on_every_node()
            || is_stopped_with_host(state, other)
            || state.finished_run(&its_slot).is_some();
        if is_left_behind { row.min(STOPS_AT_ONCE) } else { row }
    });
    rows.fold(look_up_row(state, node, service, slot, blip), PatienceRule::max)
}

fn look_up_row(
    state: &State,
    node: &NodeId,
    service: &ServiceRecord,
    slot: &SlotId,
    blip: Millis,
) -> PatienceRule {
    let spec = &service.spec;
    if let Some(span) = spec.patience {
        return PatienceRule::StopsAfter(span);
    }
    if let Some(policy) = &spec.primary {
        let primary = state.primaries.get(&spec.name).and_then(|record| record.serving());
        let is_replica = primary.is_some_and(|it| it.slot != *slot) && spec.replicas > 1;
        let leases = if is_replica { 6 } else { 0 };
        let span = Millis(leases * state.cluster.settings.terms.lease.0);
        return PatienceRule::StopsAfter(span.min(policy.rebuild_after));
    }
    let uses_standby = spec.standby_loss_limit().is_some();
    if !service.exclusive && !uses_standby {
        return PatienceRule::IsReplaced;
    }
    let mut constraints = spec.placement.constraints.iter();
    let is_pinned =
        constraints.any(|rule| rule.attribute == "node" && rule.equal && rule.value == node.as_str());
    let has_data = spec.state.dir.is_some()
        && !is_stack_without_files(state, slot)
        && state.data_home(slot).is_some_and(|home| home.node == *node);
    if is_pinned || state.nodes.len() == 1 {
        PatienceRule::CannotStartElsewhere
    } else if !has_data {
        STOPS_AT_ONCE
    } else if uses_standby || state.max_loss_of(&spec.name) == MaxLoss::All {
        PatienceRule::StopsAfter(blip)
    } else {
        PatienceRule::CannotStartElsewhere
    }
}

/// True if the service is stopped, or cannot run because one that it runs with is stopped.
fn is_stopped_with_host(state: &State, service: &ServiceRecord) -> bool {
    std::iter::successors(Some(service), |it| find_host(state, it)).any(|it| it.wanted_count() == 0)
}

/// The first of the services that are treated as one with this service.
fn find_root<'a>(state: &'a State, service: &'a ServiceRecord) -> &'a ServiceRecord {
    let is_tied_to = |host: &&ServiceRecord| {
        let is_same_stack = service.spec.group.is_some() && service.spec.group == host.spec.group;
        host.spec.replicas <= 1 && !host.spec.is_on_every_node() && (is_same_stack || needs(service, host))
    };
    find_host(state, service).filter(is_tied_to).map_or(service, |host| find_root(state, host))
}

fn find_host<'a>(state: &'a State, service: &ServiceRecord) -> Option<&'a ServiceRecord> {
    state.services.get(service.spec.relations().with.as_ref()?)
}

fn needs(service: &ServiceRecord, host: &ServiceRecord) -> bool {
    service.spec.relations().needs.contains(&host.spec.name)
        || service.versions.iter().any(|known| known.spec.writes_to_volumes_of(&host.spec.name))
}

fn find_slot_on(state: &State, service: &ServiceRecord, node: &NodeId) -> SlotId {
    let claimed = state.claims_of(&service.spec.name).find(|(_, claim)| claim.node == *node);
    claimed
        .map_or_else(|| SlotId { service: service.spec.name.clone(), ordinal: 0 }, |(slot, _)| slot.clone())
}
