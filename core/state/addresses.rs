//! The network addresses of instances, and who holds a floating one.

use core::net::IpAddr;

use quorate_model::address::WatchedAddress;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::{InstancePhase, NodeReport, RunEnd};
use quorate_model::spec::ServiceSpec;

use super::{Claim, State, slot_range};

/// Formats `HOST:PORT` as in a URL. Port 0 is omitted.
pub fn format_address(host: &str, port: u16) -> String {
    match port {
        0 => host.to_owned(),
        _ if host.contains(':') => format!("[{host}]:{port}"),
        _ => format!("{host}:{port}"),
    }
}

/// The host and port at which an instance on this node accepts connections. `drawn` are its automatic ports.
pub fn find_address(state: &State, spec: &ServiceSpec, node: &NodeId, drawn: &[u16]) -> (String, u16) {
    let main = spec.list_host_ports(drawn).into_iter().next().map(|(_, port)| port);
    let port = main.as_ref().map(|port| port.host).or_else(|| spec.find_offered_port());
    let is_private = spec.listen.zip(main.as_ref()).is_some_and(|(listen, port)| listen.closes(port, drawn));
    let published = main.and_then(|port| port.address).filter(|it| !["0.0.0.0", "::"].contains(&it.as_str()));
    let published =
        published.or_else(|| Some(spec.held_addresses().first().filter(|_| !is_private)?.ip.to_string()));
    let host = published.or_else(|| Some(state.nodes.get(node)?.facts.endpoints.first()?.host.clone()));
    (host.unwrap_or_default(), port.unwrap_or_default())
}

impl State {
    /// The addresses that should answer on their network now, by the latest report of each node. Those with an `attach`
    /// program are left out, because a provider's network answers in place of the host.
    pub fn list_watched_addresses<'a>(
        &self,
        report_of: impl Fn(&NodeId) -> Option<&'a NodeReport>,
    ) -> Vec<WatchedAddress> {
        let mut watched = Vec::new();
        for service in self.services.values().filter(|service| service.spec.holds_addresses()) {
            for (slot, claim) in self.claims_of(&service.spec.name).filter(|(_, it)| self.is_claim_active(it))
            {
                let instance =
                    report_of(&claim.node).and_then(|report| report.slots.get(slot)?.instance.as_ref());
                let Some(run) =
                    instance.filter(|it| it.id.token == claim.token && it.phase == InstancePhase::Running)
                else {
                    continue;
                };
                let addresses =
                    service.spec_of(claim.version).held_addresses().iter().filter(|it| it.attach.is_empty());
                watched.extend(addresses.map(|it| WatchedAddress {
                    ip: it.ip,
                    token: claim.token,
                    restart: run.restarts,
                }));
            }
        }
        watched
    }

    /// True if no instance of the slot is known to have started, so that its addresses may still be another machine's. A
    /// later start does not ask the network first, because that would delay every failover.
    pub fn is_address_unproven(&self, slot: &SlotId) -> bool {
        match self.runs.get(slot) {
            Some(runs) => matches!(runs.end, RunEnd::StartFailed(_)),
            None => self.slots.get(slot).is_some_and(|record| record.last_ended.is_none()),
        }
    }

    /// Finds a claim under which a host may have one of the addresses that an instance of `spec` would hold. The claim can
    /// belong to any slot: an address may pass to another service, or between a service and its address holder.
    pub fn find_address_claim(&self, spec: &ServiceSpec) -> Option<(IpAddr, &SlotId, &Claim)> {
        spec.held_addresses().iter().find_map(|address| {
            let holds = |other: &ServiceSpec| other.held_addresses().iter().any(|held| held.ip == address.ip);
            let mut candidates = self
                .services
                .values()
                .filter(|service| service.versions.iter().any(|known| holds(&known.spec)));
            candidates.find_map(|service| {
                self.slots.range(slot_range(&service.spec.name)).find_map(|(slot, record)| {
                    let claim = record.claims.iter().find(|claim| holds(service.spec_of(claim.version)))?;
                    Some((address.ip, slot, claim))
                })
            })
        })
    }
}
