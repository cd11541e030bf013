//! Checks that the claim of a keeper does not end while another container can still write to its volumes. Its data may
//! be moved, replaced or failed over as soon as it has.

use std::sync::Arc;

use quorate_model::ids::{NodeId, SlotId};
use quorate_state::State;
use quorate_state::event::{Event, EventRecord};

use crate::ground_truth::CheckResult;
use crate::host::SimHost;

fn is_unsettled(state: &State, node: &NodeId) -> bool {
    state.nodes.get(node).is_some_and(|record| !record.is_settled())
}

fn check_no_writer(keeper: &SlotId, hosts: &[SimHost], excused: &[usize]) -> CheckResult {
    for host in hosts.iter().filter(|host| !excused.contains(&host.index)) {
        if let Some(writer) = host.processes.iter().find(|it| it.spec.writes_to_volumes_of(&keeper.service)) {
            return Err(format!(
                "{keeper} is granted while {} writes to its volume on {}",
                writer.slot, host.name
            ));
        }
    }
    Ok(())
}

pub(super) fn check_commit(
    events: &[Arc<EventRecord>],
    state: Option<&State>,
    hosts: &[SimHost],
    excused: &[usize],
) -> CheckResult {
    for record in events {
        let (slot, node, token) = match &record.event {
            // Nothing exclusive is granted until such a node has stopped what has no claim, so the next grant is judged.
            Event::ClaimEnded { node, .. } if state.is_some_and(|state| is_unsettled(state, node)) => {
                continue;
            }
            Event::ClaimEnded { slot, node, token, .. } => (slot, node, token),
            Event::Granted { slot, .. } if state.is_some_and(|state| state.cluster.recovery.is_some()) => {
                check_no_writer(slot, hosts, excused)?;
                continue;
            }
            _ => continue,
        };
        let judged = hosts.iter().filter(|host| host.name == *node && !excused.contains(&host.index));
        let mut processes = judged.flat_map(|host| &host.processes);
        // After a recovery, an inventory replaces the restored claim by the later one under which the keeper was
        // reported. The keeper may have stopped since, but that claim remains, and its end is checked in turn.
        let mut claims = state.into_iter().flat_map(|state| state.claims_on_node(node));
        if claims.any(|(claimed, claim)| claimed == slot && claim.token > *token)
            || processes.clone().any(|process| process.slot == *slot && process.token > *token)
        {
            continue;
        }
        if let Some(writer) = processes.find(|process| process.spec.writes_to_volumes_of(&slot.service)) {
            return Err(format!("{slot}@{token} ends while {} writes to its volume on {node}", writer.slot));
        }
    }
    Ok(())
}
