//! The automatic ports of each claim. They are chosen when the grant is applied, because only then are all other
//! claims on the node known.

use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_model::spec::{AUTO_PORTS, ServiceSpec};

use crate::table::hash_of;
use crate::{Rejection, State};

impl State {
    /// The automatic ports of a claim, in the order of its spec.
    pub fn ports_of(&self, slot: &SlotId, token: Token) -> &[u16] {
        self.ports.get(slot).and_then(|ports| ports.get(&token)).map_or(&[], Vec::as_slice)
    }

    /// Chooses the automatic ports of a new claim. Refuses a claim whose fixed port was given to another instance after
    /// the planner looked.
    pub(crate) fn draw_ports(
        &self,
        slot: &SlotId,
        spec: &ServiceSpec,
        node: &NodeId,
    ) -> Result<Vec<u16>, Rejection> {
        let refuse = |because| Err(Rejection::Refused { because, remedy: "choose another node".into() });
        let count = spec.count_auto_ports();
        let mut taken: BTreeSet<u16> = spec.list_host_ports(&[]).iter().map(|(_, port)| port.host).collect();
        if count == 0 && taken.range(AUTO_PORTS).next().is_none() {
            return Ok(Vec::new());
        }
        for (other, claim) in self.claims_on_node(node) {
            let Some(service) = self.services.get(&other.service) else { continue };
            let theirs = service.spec_of(claim.version);
            let drawn = self.ports_of(other, claim.token);
            if !drawn.is_empty()
                && let Some(what) = spec.describe_collision(theirs, drawn)
            {
                return refuse(format!("{other} uses {what} on {node}"));
            }
            taken.extend(theirs.list_host_ports(drawn).iter().map(|(_, port)| port.host));
        }
        // Each search starts somewhere else, so that a caller with an outdated address rarely reaches another service.
        let first = hash_of(&(&self.cluster.id, slot, self.current_token())) % AUTO_PORTS.len() as u64;
        let candidates = AUTO_PORTS.cycle().skip(first as usize).take(AUTO_PORTS.len());
        let drawn: Vec<u16> = candidates.filter(|port| !taken.contains(port)).take(count).collect();
        if drawn.len() < count { refuse(format!("{node} has no automatic port left")) } else { Ok(drawn) }
    }

    /// Records the ports of the claim that the current entry has granted.
    pub(crate) fn record_ports(&mut self, slot: &SlotId, drawn: Vec<u16>) {
        if !drawn.is_empty() {
            let mut ports = self.ports.remove(slot).unwrap_or_default();
            ports.insert(self.current_token(), drawn);
            self.ports.insert(slot.clone(), ports);
        }
    }

    /// Frees the ports of the slot's claims that have ended.
    pub(crate) fn release_ports(&mut self, slot: &SlotId) {
        let Some(mut ports) = self.ports.remove(slot) else { return };
        let claims = self.slots.get(slot).map_or(&[][..], |record| &record.claims);
        ports.retain(|token, _| claims.iter().any(|claim| claim.token == *token));
        if !ports.is_empty() {
            self.ports.insert(slot.clone(), ports);
        }
    }
}
