//! Chooses an instance's patience by what the majority would do if its node fell silent.
//!
//! The choice uses State alone. Reports come and go with each leader, and a patience that followed them would leave an
//! instance without a deadline just when another node has failed. So a service that asks for standby copies has a deadline
//! even while its copies fail. No choice here is unsafe: too much patience delays a failover, and too little stops an
//! instance needlessly.
//!
//! The replicas of a database outlast a blip, so that they serve reads meanwhile and can be elected without a crash recovery.
//! No election needs evidence against a replica. Their patience is limited all the same: a promotion does not wait until the
//! member has given it up, so the next failover may have to wait for it, and so does the rebuild of a lost replica.

use quorate_model::data::MaxLoss;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::patience::{IsolationDefault, KeepReason, Patience};
use quorate_model::spec::Priority;
use quorate_model::units::Millis;
use quorate_state::{NodeRecord, ServiceRecord, State};

use crate::placement::node_choice::is_constraint_met;

/// The default patience of a failover that gives up writes.
const BLIP: Millis = Millis(15_000);
/// Whoever chose a short lease wants quick failovers, so the default is at most this many leases.
const BLIP_LEASES: u64 = 3;
/// The patience of a database's replica.
const REPLICA_LEASES: u64 = 6;

/// What the majority would do about an instance. Of instances that only run together, the greatest value counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MajorityResponse {
    /// It starts another copy, whether or not this one has stopped.
    Replaces,
    /// It starts the instance elsewhere once it has stopped, which is worth delaying by this time.
    FailsOver(Millis),
    Waits(KeepReason),
}

pub(super) fn choose_patience(state: &State, slot: &SlotId, node: &NodeId) -> Patience {
    let Some(service) = state.services.get(&slot.service) else { return Patience::NONE };
    let own = match service.spec.patience {
        Some(span) => Patience::For(span),
        None if state.on_isolation == IsolationDefault::ByPriority => Patience::NONE,
        None if service.spec.priority == Priority::Low => Patience::NONE,
        None => match find_joint_response(state, service, slot, node) {
            MajorityResponse::Replaces => Patience::Unlimited(KeepReason::NotExclusive),
            MajorityResponse::FailsOver(span) => Patience::For(span),
            MajorityResponse::Waits(reason) => Patience::Unlimited(reason),
        },
    };
    // The failover of a service waits until the instances that depend on it have stopped too.
    let host = find_host(state, service).filter(|host| depends_on(service, host));
    let host = host.filter(|host| !host.spec.may_run_without_lease());
    match host.and_then(|host| choose_patience(state, &find_slot_on(state, host, node), node).span()) {
        Some(limit) => own.min(Patience::For(limit)),
        None => own,
    }
}

fn find_joint_response(
    state: &State,
    service: &ServiceRecord,
    slot: &SlotId,
    node: &NodeId,
) -> MajorityResponse {
    let members = list_inseparable(state, service);
    let blip = find_affordable_blip(state, &members);
    let of_other = |response| match response {
        MajorityResponse::Waits(_) => MajorityResponse::Waits(KeepReason::Tied),
        MajorityResponse::Replaces | MajorityResponse::FailsOver(_) => response,
    };
    let mut response = find_own_response(state, service, slot, node, blip);
    for other in members.iter().filter(|other| other.spec.name != slot.service) {
        let its_slot = find_slot_on(state, other, node);
        // The others fail over without these.
        let is_left_behind = other.spec.has_primary()
            || other.spec.is_on_every_node()
            || state.finished_run(&its_slot).is_some();
        if other.spec.name == members[0].spec.name || !is_left_behind {
            response = response.max(of_other(find_own_response(state, other, &its_slot, node, blip)));
        }
    }
    // These instances start elsewhere no sooner than the single service that they follow.
    if response != MajorityResponse::Replaces
        && let Some(host) = find_host(state, members[0]).filter(|host| is_single(host))
    {
        let its = find_joint_response(state, host, &find_slot_on(state, host, node), node);
        response = response.max(of_other(its));
    }
    response
}

fn find_own_response(
    state: &State,
    service: &ServiceRecord,
    slot: &SlotId,
    node: &NodeId,
    blip: Millis,
) -> MajorityResponse {
    let spec = &service.spec;
    if let Some(span) = spec.patience {
        return MajorityResponse::FailsOver(span);
    }
    // The loss of a standby copy is known only once the old instance has stopped.
    let uses_standby = spec.standby_loss_limit().is_some();
    // An instance from the time when the service was single still has its address.
    let mut claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
    let has_address = claims.any(|claim| service.spec_of(claim.version).holds_addresses());
    if !service.exclusive && !uses_standby && !has_address {
        return MajorityResponse::Replaces;
    }
    if let Some(policy) = spec.primary.as_ref().filter(|_| state.size_of(spec) > 1) {
        let holder = state.primaries.get(&spec.name).and_then(|record| record.holder.as_ref());
        let leases = if holder.is_some_and(|holder| holder.slot == *slot) { 0 } else { REPLICA_LEASES };
        let patience = Millis(state.cluster.settings.terms.lease.0 * leases);
        return MajorityResponse::FailsOver(patience.min(policy.rebuild_after));
    }
    let may_host = |(other, record): (&NodeId, &NodeRecord)| {
        other != node
            && !record.witness
            && spec.placement.constraints.iter().all(|rule| is_constraint_met(rule, other, record))
    };
    if state.bound_node(slot).is_some() || !state.nodes.iter().any(may_host) {
        return MajorityResponse::Waits(KeepReason::OnlyNode);
    }
    if spec.state.dir.is_none()
        || state.has_only_database(&spec.name)
        || state.data_home(slot).is_none_or(|home| home.node != *node)
    {
        MajorityResponse::FailsOver(Millis(0))
    } else if uses_standby || state.max_loss_of(&spec.name) == MaxLoss::All {
        MajorityResponse::FailsOver(blip)
    } else {
        MajorityResponse::Waits(KeepReason::OnlyData)
    }
}

/// The default patience, shortened where it would rule a failover out: the wait for evidence counts as lost writes.
fn find_affordable_blip(state: &State, members: &[&ServiceRecord]) -> Millis {
    let terms = state.cluster.settings.terms;
    // The failover of a stack also waits for the runs of its jobs.
    let jobs = members.iter().flat_map(|it| state.list_stack_members(&it.spec.name)).filter(|it| it.is_job());
    let grace =
        members.iter().copied().chain(jobs).map(|member| member.spec.claim_grace()).max().unwrap_or_default();
    // One more lease allows for an election, and for the time that a copy takes.
    let wait = terms.silence_wait(grace) + terms.lease;
    let policies = members.iter().filter_map(|member| member.spec.state.standby.as_ref());
    let spare_times = policies.filter_map(|policy| Some(policy.max_loss? - policy.every - wait));
    let whole_seconds = spare_times.map(|spare| Millis(spare.0 / 1_000 * 1_000));
    whole_seconds.fold(BLIP.min(Millis(terms.lease.0 * BLIP_LEASES)), Millis::min)
}

/// The services that are of no use apart from this one, and the service itself. The first one carries all others.
fn list_inseparable<'a>(state: &'a State, service: &'a ServiceRecord) -> Vec<&'a ServiceRecord> {
    let is_inseparable = |follower: &ServiceRecord, host: &ServiceRecord| {
        let is_same_stack = follower.spec.group.is_some() && follower.spec.group == host.spec.group;
        is_single(host) && (is_same_stack || depends_on(follower, host))
    };
    let mut root = service;
    while let Some(host) = find_host(state, root).filter(|host| is_inseparable(root, host)) {
        root = host;
    }
    let mut members = vec![root];
    let mut next = 0;
    while let Some(host) = members.get(next).copied() {
        let followers = list_followers(state, host).filter(|follower| follower.wanted_count() > 0);
        members.extend(followers.filter(|follower| is_inseparable(follower, host)));
        next += 1;
    }
    members
}

/// The service on whose node this one runs.
pub(super) fn find_host<'a>(state: &'a State, service: &ServiceRecord) -> Option<&'a ServiceRecord> {
    let spec = &service.spec;
    state.services.get(spec.relations().with.as_ref().or(spec.origin.address_of.as_ref())?)
}

/// The services whose host this one is.
pub(super) fn list_followers<'a>(
    state: &'a State,
    host: &'a ServiceRecord,
) -> impl Iterator<Item = &'a ServiceRecord> {
    let name = &host.spec.name;
    let holder = host.spec.needs_address_holder().then(|| name.address_holder().ok()).flatten();
    let holder = holder.and_then(|holder| state.services.get(&holder));
    state.referrers_of(name).filter(move |other| other.spec.relations().is_with(name)).chain(holder)
}

/// An instance of an earlier version may still write to the host's volumes, so all known versions count.
fn depends_on(follower: &ServiceRecord, host: &ServiceRecord) -> bool {
    let name = &host.spec.name;
    follower.spec.relations().needs.contains(name)
        || follower.versions.iter().any(|known| known.spec.writes_to_volumes_of(name))
}

fn is_single(service: &ServiceRecord) -> bool {
    service.spec.replicas <= 1 && !service.spec.is_on_every_node()
}

/// The service's slot that has a claim on this node, or else its first one.
fn find_slot_on(state: &State, service: &ServiceRecord, node: &NodeId) -> SlotId {
    let name = &service.spec.name;
    let claimed = state.slots.claimed_by(node).find(|slot| slot.service == *name);
    claimed.cloned().unwrap_or_else(|| SlotId { service: name.clone(), ordinal: 0 })
}
