//! Checks that an orderly shutdown is what the node calls it: nothing runs on a host whose node has handed over, and no
//! instance continues elsewhere without the data that the host took with it, whatever `state.max_loss` allows.

use quorate_state::event::Event;

use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;

pub(super) fn check_empty(host: &SimHost) -> CheckResult {
    match host.processes.first().filter(|_| host.has_handed_over) {
        Some(process) => Err(format!("{} has handed over, but {} still runs there", host.name, process.slot)),
        None => Ok(()),
    }
}

pub(super) fn check_grants(event: &TrueEvent, hosts: &[SimHost]) -> CheckResult {
    let TrueEvent::Committed { state, events, .. } = event else { return Ok(()) };
    for record in events {
        let Event::Granted { slot, node, token, .. } = &record.event else { continue };
        // An operator may choose other data, and a migration has copied the newest.
        let Some(data) = state.data.get(slot).filter(|data| data.choice.is_none() && data.pending.is_some())
        else {
            continue;
        };
        let mut claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
        if claims.any(|claim| claim.token == *token && claim.operation.is_some()) {
            continue;
        }
        let Some(home) = data.home.as_ref().map(|home| &home.node).filter(|home| *home != node) else {
            continue;
        };
        let Some(host) = hosts.iter().find(|host| host.name == *home) else { continue };
        let is_cut_short =
            host.node.is_none() && state.nodes.get(home).is_some_and(|it| it.may_be_rebooting());
        if is_cut_short || (state.has_shut_down(home) && host.has_handed_over) {
            return Err(format!(
                "{slot} is granted to {node}, but its newest data are on {home}, which has shut down"
            ));
        }
    }
    Ok(())
}
