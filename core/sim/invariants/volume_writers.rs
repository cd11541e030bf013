//! Checks that the claim of a keeper does not end while another container can still write to its volumes. Its data may
//! be moved, replaced or failed over as soon as it has.

use std::sync::Arc;

use quorate_state::State;
use quorate_state::event::{Event, EventRecord};

use crate::ground_truth::CheckResult;
use crate::host::SimHost;

pub(super) fn check_commit(
    events: &[Arc<EventRecord>],
    state: Option<&State>,
    hosts: &[SimHost],
    excused: &[usize],
) -> CheckResult {
    for record in events {
        let Event::ClaimEnded { slot, node, token, .. } = &record.event else { continue };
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
