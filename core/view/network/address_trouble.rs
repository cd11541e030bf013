//! Finds out from the reports of all nodes whether a floating address works: whether its holder answers for it, and
//! whether anything else does.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use quorate_model::address::{MacAddress, NeighbourReport, WatchedAddress};
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::observation::ReceivedReport;

use crate::wording::phrases::join_with_and;

/// What the nodes that are heard report about addresses. It is gathered once for each view that shows an address.
#[derive(Default)]
pub(crate) struct AddressReports {
    /// The hosts' own addresses, each with its nodes and their interfaces.
    configured: BTreeMap<IpAddr, Vec<(NodeId, String)>>,
    macs: BTreeMap<NodeId, BTreeSet<MacAddress>>,
    /// For each address: the nodes that asked for it, and who answered them.
    answers: BTreeMap<WatchedAddress, Vec<(NodeId, BTreeSet<MacAddress>)>>,
}

impl AddressReports {
    pub(crate) fn gather<'a>(heard: impl Iterator<Item = (&'a NodeId, &'a ReceivedReport)>) -> Self {
        let mut reports = Self::default();
        for (node, received) in heard {
            for network in received.report.list_networks() {
                reports
                    .configured
                    .entry(network.ip)
                    .or_default()
                    .push((node.clone(), network.interface.clone()));
            }
            let NeighbourReport { own_macs, sightings } = received.report.neighbours.clone();
            reports.macs.insert(node.clone(), own_macs);
            for sighting in sightings {
                reports.answers.entry(sighting.address).or_default().push((node.clone(), sighting.answers));
            }
        }
        reports
    }

    /// Explains why clients may not reach the address on `holder`. `held_by` is the service to migrate.
    pub(crate) fn explain_trouble(
        &self,
        address: WatchedAddress,
        holder: &NodeId,
        held_by: &ServiceName,
    ) -> Option<String> {
        let mut others = self.configured.get(&address.ip).into_iter().flatten();
        if let Some((node, interface)) = others.find(|(node, _)| node != holder) {
            return Some(format!(
                "another program has added it to {interface} of {node} too; remove it there"
            ));
        }
        let asked = self.answers.get(&address)?;
        // A holder of an earlier release does not report its interfaces.
        if let Some(own) = self.macs.get(holder).filter(|macs| !macs.is_empty())
            && let Some(mac) = asked.iter().flat_map(|(_, answers)| answers).find(|mac| !own.contains(mac))
        {
            return Some(format!(
                "another machine, with the MAC address {mac}, answers for it too; remove it there, or choose another address"
            ));
        }
        // One node that gets an answer is enough, because the broken port may be that of the node that asks.
        let others = || asked.iter().filter(|(node, _)| node != holder);
        let unanswered: Vec<&NodeId> = others().take(3).map(|(node, _)| node).collect();
        (!unanswered.is_empty() && others().all(|(_, answers)| answers.is_empty())).then(|| {
            format!(
                "it does not answer {} on its network; check the switch port and the VLAN of {holder}, or move it: quorate \
                 migrate {held_by}",
                join_with_and(&unanswered)
            )
        })
    }
}
