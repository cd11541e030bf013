//! Delays a planned stop until the fronts send the instance no more requests, and says when a front itself is replaced.
//!
//! Each front withdraws an endpoint when its node applies the stop order. Nobody waits for an acknowledgement, because a
//! front that hangs must not hold up a drain. The instance's own node sees instead when the requests have ceased.

use std::collections::BTreeMap;

use quorate_model::front::{FrontStop, HTTP_PORT, HTTPS_PORT};
use quorate_model::ids::{NodeId, ServiceName, SlotId, Version};
use quorate_model::routes::HOST_LABEL;
use quorate_model::spec::{ServiceRole, ServiceSpec, Workload};
use quorate_model::units::Millis;

use crate::{ServiceRecord, State};

/// Covers the way of the stop order to every front, and the requests that are under way.
const ROUTED_LINGER: Millis = Millis(2_000);
/// An application needs its database to finish its last requests.
const BACKING_LINGER: Millis = Millis(1_000);

/// After this long without a connection, the fronts have withdrawn the instance. One that is later still gets a refused
/// connection, and keeps the request for another instance.
const IDLE_TIME: Millis = Millis(500);

/// What a node sees of the callers of one of its instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Callers {
    /// The instance has no network of its own, or the node cannot look into it.
    Unknown,
    /// The instance listens on no socket of any kind.
    Impossible,
    /// No TCP connection to the instance has been open or accepted for this long.
    AbsentFor(Millis),
}

/// The reasons for the time from the stop order of a healthy instance to its stop signal. They all count from the order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Linger {
    /// For callers that may keep an address, and for a file that sets `stop.linger`.
    fixed: Millis,
    /// For the last requests of the applications that use this instance.
    for_users: Millis,
    /// For the requests that the fronts send to this instance.
    for_fronts: Millis,
}

impl Linger {
    pub fn choose_time(self, callers: Callers) -> Millis {
        let for_users = if callers == Callers::Impossible { Millis(0) } else { self.for_users };
        let is_idle = matches!(callers, Callers::AbsentFor(time) if time >= IDLE_TIME);
        self.fixed.max(for_users).max(if is_idle { Millis(0) } else { self.for_fronts })
    }
}

/// What a front passes on to its successor on the same node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrontHandover {
    /// For HTTP and for HTTPS.
    pub ports: [u16; 2],
    pub account: Option<String>,
}

impl FrontHandover {
    /// The time from the stop order to the signal, in which the front asks its visitors to close their connections.
    pub const NOTICE: Millis = Millis(3_000);

    fn of(spec: &ServiceSpec) -> Option<Self> {
        let Workload::Process(process) = &spec.workload else { return None };
        let ports = spec.ports_by_name(&[]);
        let find = |name| ports.get(name).copied().filter(|port| *port > 0);
        Some(Self { ports: [find(HTTP_PORT)?, find(HTTPS_PORT)?], account: process.user.clone() })
    }
}

impl State {
    /// `None` unless this slot is a front that stops only to start again on this node. A host that its front leaves has
    /// to refuse connections, so that visitors try another.
    pub fn find_front_handover(&self, slot: &SlotId, node: &NodeId) -> Option<FrontHandover> {
        let service = self.services.get(&slot.service).filter(|service| service.spec.front.is_some())?;
        let claim =
            self.slots.get(slot)?.claims.iter().find(|claim| claim.node == *node && claim.stop.is_some())?;
        let stays =
            self.nodes.get(node).is_some_and(|record| !record.cordoned && record.shutdown_phase().is_none());
        let is_replaced = self.is_slot_wanted(slot) && self.running_rollout(&slot.service).is_some();
        let handover = FrontHandover::of(&service.spec).filter(|_| stays && is_replaced)?;
        (FrontHandover::of(service.spec_of(claim.version))? == handover).then_some(handover)
    }

    pub fn find_front_stop(&self, slot: &SlotId, node: &NodeId) -> Option<FrontStop> {
        self.slots.get(slot)?.claims.iter().find(|claim| claim.node == *node && claim.stop.is_some())?;
        Some(self.find_front_handover(slot, node).map_or(FrontStop::Leaves, |_| FrontStop::IsReplaced))
    }

    /// The replicated databases and the servers of its own group that a service starts after, directly or through others.
    pub fn list_backing_services<'a>(&'a self, service: &'a ServiceRecord) -> Vec<&'a ServiceRecord> {
        let group = &service.spec.group;
        let mut found: BTreeMap<&ServiceName, &ServiceRecord> = BTreeMap::new();
        let mut next = vec![service];
        while let Some(user) = next.pop() {
            for other in user.spec.relations().prerequisites().filter_map(|name| self.services.get(name)) {
                let is_backing = other.spec.has_primary() || (group.is_some() && other.spec.group == *group);
                if is_backing && found.insert(&other.spec.name, other).is_none() {
                    next.push(other);
                }
            }
        }
        let is_server =
            |other: &&ServiceRecord| other.spec.role() == ServiceRole::Server && other.spec.stack.is_none();
        found.into_values().filter(is_server).collect()
    }

    /// The longest time from the stop order of a healthy instance to its stop signal.
    pub fn linger_time(&self, service: &ServiceRecord, version: Version) -> Millis {
        self.find_linger(service, version).choose_time(Callers::Unknown)
    }

    /// A node asks again while the instance lingers, because a user that has ended needs nothing more.
    pub fn find_linger(&self, service: &ServiceRecord, version: Version) -> Linger {
        let spec = &service.spec;
        let own = service.linger_time(version);
        let is_routed = spec.labels.contains_key(HOST_LABEL);
        if spec.stop.linger.is_some()
            || service.is_job()
            || spec.has_primary()
            || (!is_routed && spec.group.is_none())
            || !self.services.values().any(|other| other.spec.front.is_some() && other.wanted_count() > 0)
        {
            return Linger { fixed: own, ..Linger::default() };
        }
        let relies_on_it = |user: &&ServiceRecord| {
            // Many Compose files have no `depends_on`, and all containers of a stack are told to stop at once.
            let is_beside =
                !is_routed && spec.stack_owner().is_some() && spec.stack_owner() == user.spec.stack_owner();
            self.claims_of(&user.spec.name).next().is_some()
                && ((is_beside && self.is_serving_last_requests(user))
                    || self.list_backing_services(user).iter().any(|other| other.spec.name == spec.name))
        };
        let users = self
            .services
            .values()
            .filter(|user| user.spec.group == spec.group && user.spec.labels.contains_key(HOST_LABEL));
        let for_users = users
            .filter(relies_on_it)
            .map(|user| user.spec.stop.linger.unwrap_or(ROUTED_LINGER) + BACKING_LINGER)
            .max()
            .unwrap_or_default();
        // An instance with a sibling or a spare has a linger of its own, and a rollout pays it for each instance.
        let for_fronts = match (is_routed, own) {
            (false, _) => Millis(0),
            (true, Millis(0)) => ROUTED_LINGER,
            (true, own) => own,
        };
        // Connections arrive at a floating address until it has moved, however quiet the last moments were.
        let fixed = if is_routed && !spec.needs_address_holder() { Millis(0) } else { own };
        Linger { fixed, for_users, for_fronts }
    }

    /// True if an instance of this service stops, and no successor has taken its traffic over. With a successor, requests
    /// continue however long their backing service waits.
    fn is_serving_last_requests(&self, service: &ServiceRecord) -> bool {
        let claims = || self.claims_of(&service.spec.name).map(|(_, claim)| claim);
        let staying = claims().filter(|claim| claim.stop.is_none()).map(|claim| claim.version).max();
        claims().any(|claim| claim.stop.is_some() && staying.is_none_or(|version| version <= claim.version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_to_linger_ends_only_by_its_own_evidence() {
        let seen = [
            Callers::Unknown,
            Callers::AbsentFor(Millis(499)),
            Callers::AbsentFor(IDLE_TIME),
            Callers::Impossible,
        ];
        let list_times = |linger: Linger| seen.map(|callers| linger.choose_time(callers).0);
        let time = Millis(9);
        assert_eq!(list_times(Linger { fixed: time, ..Linger::default() }), [9, 9, 9, 9]);
        // An application may open its connection to a database only late in a request.
        assert_eq!(list_times(Linger { for_users: time, ..Linger::default() }), [9, 9, 9, 0]);
        assert_eq!(list_times(Linger { for_fronts: time, ..Linger::default() }), [9, 9, 0, 9]);
    }
}
