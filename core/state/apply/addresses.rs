//! Keeps each floating address to one service and one claim, and maintains the address holders.
//!
//! An address holder is an ordinary exclusive service, so fencing, recovery, drains, migration and `why` apply to it
//! unchanged, at the cost of one idle process. A special kind of slot would need a case in every rule that counts a
//! service's slots.
//!
//! A grant waits until no claim of any slot holds one of its addresses. So an address passes safely between services,
//! and between versions of one service.

use std::sync::Arc;

use quorate_model::event_kinds::DeployCause;
use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::spec::ServiceSpec;

use super::services::limit_exceeded;
use super::{EntryApplier, limits, refused};
use crate::command::Command;
use crate::{Act, Rejection, ServiceRecord, advise, slot_range};

impl EntryApplier<'_> {
    /// Refuses a spec with an address that belongs to a node or to another service.
    pub(super) fn check_addresses(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        for ip in spec.addresses.iter().map(|address| address.ip) {
            for (node, record) in self.state.nodes.iter() {
                if record.facts.endpoints.iter().any(|endpoint| endpoint.host.parse() == Ok(ip)) {
                    return Err(refused(
                        format!("{ip} is the address of node {node}"),
                        "choose an address that no host has",
                    ));
                }
            }
            let owner = self.state.services.iter().find(|(name, other)| {
                other.spec.addresses.iter().any(|address| address.ip == ip)
                    && **name != spec.name
                    && other.spec.origin.address_of.is_none()
                    && !other.deleting
            });
            if let Some((owner, _)) = owner {
                let remedy = format!("choose another address, or remove it from {owner} first");
                return Err(refused(format!("{ip} is already the address of {owner}"), remedy));
            }
        }
        if spec.needs_address_holder() { self.check_room_for_holder(&spec.name) } else { Ok(()) }
    }

    fn check_room_for_holder(&self, name: &ServiceName) -> Result<(), Rejection> {
        let refuse = |why: &str, remedy: &str| {
            refused(format!("the address of {name} needs a service named {name}.address, but {why}"), remedy)
        };
        let holder = name
            .address_holder()
            .map_err(|_| refuse("that name is too long", "use at most 55 characters"))?;
        match self.state.services.get(&holder) {
            Some(other) if other.spec.origin.address_of.is_none() => {
                Err(refuse("another service has that name", "rename one of the two"))
            }
            None if self.state.services.len() - self.state.jobs.len() + 2 > limits::SERVICES => Err(
                limit_exceeded("services", limits::SERVICES as u64, "delete services that are not needed"),
            ),
            Some(_) | None => Ok(()),
        }
    }

    /// Refuses a grant while any host may still have one of the instance's addresses.
    pub(super) fn check_addresses_are_free(
        &self,
        slot: &SlotId,
        spec: &ServiceSpec,
    ) -> Result<(), Rejection> {
        if let Some((ip, other, claim)) = self.state.find_address_claim(spec) {
            let because = format!("{other} may still hold {ip} on {}", claim.node);
            return Err(refused(because, "that instance has to be proven stopped first"));
        }
        if spec.holds_addresses() { self.check_all_settled(slot) } else { Ok(()) }
    }

    /// An address holder follows its service. Operators may migrate or restart it, but not change it.
    pub(super) fn check_not_address_holder(&self, command: &Command) -> Result<(), Rejection> {
        let check = |name: &ServiceName| match self
            .state
            .services
            .get(name)
            .and_then(|record| record.spec.origin.address_of.as_ref())
        {
            Some(owner) => Err(refused(
                format!("{name} holds the address of {owner}, and follows that service"),
                advise!(
                    "change {owner} instead, or move the address: {migrate}",
                    migrate = Act::MigrateService(name.clone())
                ),
            )),
            None => Ok(()),
        };
        match command {
            Command::Deploy { spec } => check(&spec.name),
            Command::DeployServices { specs }
            | Command::DeployWithData { specs, .. }
            | Command::DeployClone { specs, .. }
            | Command::DeployRelease { specs, .. } => specs.iter().try_for_each(|spec| check(&spec.name)),
            Command::Restart { service } if self.state.services.get(service).is_some_and(|it| it.stopped) => {
                check(service)
            }
            Command::Scale { service, .. }
            | Command::RollBack { service, .. }
            | Command::RollBackWithValues { service, .. }
            | Command::StopService { service }
            | Command::DeleteService { service }
            | Command::PurgeService { service } => check(service),
            _ => Ok(()),
        }
    }

    /// True while the newest version waits for a window, its group or a promotion. The addresses change only afterwards.
    fn is_served_by_older_version(&self, service: &ServiceRecord) -> bool {
        let name = &service.spec.name;
        let claims = || self.state.slots.range(slot_range(name)).flat_map(|(_, slot)| &slot.claims);
        claims().any(|claim| claim.version != service.version && claim.stop.is_none())
            && (self.is_unpromoted(name) || claims().all(|claim| claim.version != service.version))
    }

    /// Creates, changes, stops or deletes a service's address holder, after the service or its claims have changed.
    pub(super) fn update_address_holder(&mut self, name: &ServiceName) {
        let (Some(service), Ok(holder)) = (self.state.services.get(name), name.address_holder()) else {
            return;
        };
        let is_stopped = service.stopped || service.spec.replicas == 0;
        let wanted = service.spec.address_holder_spec().filter(|_| !service.deleting).map(Arc::new);
        let existing =
            self.state.services.get(&holder).filter(|it| it.spec.origin.address_of.is_some()).cloned();
        let is_holding = existing.as_ref().is_some_and(|it| it.wanted_count() > 0);
        if is_holding && !is_stopped && !service.deleting && self.is_served_by_older_version(service) {
            return;
        }
        // `check_addresses` has checked the limits. At the limit of operations, the next change replaces the holder.
        let _ = match (wanted, existing) {
            (None, None) => return,
            (Some(_), None) if is_stopped => return,
            (Some(_), Some(_)) if is_stopped => self.stop_service(&holder),
            (None, Some(_)) => self.delete_service(&holder),
            (Some(spec), None) => self.deploy_new_service(&spec, true),
            (Some(spec), Some(old)) => {
                // A holder that is still being deleted continues as if it had only been stopped.
                let old = ServiceRecord { stopped: old.stopped || old.deleting, deleting: false, ..old };
                self.state.services.insert(holder, old.clone());
                self.redeploy_service(&spec, true, old, DeployCause::Deploy)
            }
        };
    }
}

/// A service that is not exclusive keeps its address holder when one instance is left, so that this instance need not restart.
pub(super) fn keep_address_holder(spec: Arc<ServiceSpec>, old: &ServiceRecord) -> Arc<ServiceSpec> {
    if spec.holds_addresses() && spec.exclusive.is_none() && !old.exclusive {
        return Arc::new(ServiceSpec { exclusive: Some(false), ..ServiceSpec::clone(&spec) });
    }
    spec
}

#[cfg(test)]
mod tests {
    use quorate_model::level::FeatureLevel;

    use super::super::testkit::{Cluster, service};
    use crate::command::Command;

    fn deployed(keys: &str) -> Cluster {
        let mut cluster = Cluster::of(&["n1", "n2"]);
        cluster.ok(Command::RaiseLevel { to: FeatureLevel::V0_7 });
        cluster.deploy("web", keys);
        cluster.grant("web/0", "n1");
        cluster
    }

    fn held_address(cluster: &Cluster) -> Option<String> {
        let holder =
            cluster.state.services.get(&service("web.address")).filter(|it| it.wanted_count() > 0)?;
        Some(holder.spec.held_addresses()[0].ip.to_string())
    }

    #[test]
    fn a_new_address_waits_for_its_rollout() {
        let mut cluster = deployed("replicas: 2\naddress: 10.0.0.50");
        cluster.deploy("web", "replicas: 2\naddress: 10.0.0.51");
        assert_eq!(held_address(&cluster).unwrap(), "10.0.0.50");
        cluster.grant("web/1", "n2");
        assert_eq!(held_address(&cluster).unwrap(), "10.0.0.51");
        cluster.ok(Command::StopService { service: service("web") });
        assert_eq!(held_address(&cluster), None);
    }

    #[test]
    fn the_last_of_several_instances_is_not_replaced() {
        let mut cluster = deployed("replicas: 2\naddress: 10.0.0.50");
        cluster.ok(Command::Scale { service: service("web"), replicas: 1 });
        cluster.deploy("web", "address: 10.0.0.50");
        let web = cluster.state.services.get(&service("web")).unwrap();
        assert_eq!((web.version.0, web.exclusive, held_address(&cluster).is_some()), (1, false, true));
    }

    #[test]
    fn scaling_an_exclusive_service_leaves_nothing_to_roll_back_and_keeps_the_address_claimed() {
        let mut cluster = deployed("address: 10.0.0.50");
        cluster.ok(Command::Scale { service: service("web"), replicas: 2 });
        assert_eq!(cluster.state.rollouts.get(&service("web")).unwrap().previous, None);
        let holder = &cluster.state.services.get(&service("web.address")).unwrap().spec;
        assert_eq!(cluster.state.find_address_claim(holder).unwrap().1.to_string(), "web/0");
    }
}
