//! Checks that a listing which is not marked as stale is true: each endpoint has been healthy since the horizon, and no
//! instance is left out merely because the node does not know of it.
//!
//! An instance that has long been healthy may be left out only if its node has truly missed heartbeats while a majority
//! was still at work. If news of the node ended together with the quorum, nobody can know, and the listing is stale.

use quorate_state::catalogue::{Absence, Catalogue, list_names};

use super::look::Look;
use crate::ground_truth::CheckResult;
use crate::host::images::ImageFlaw;
use crate::host::view_bugs;

pub(super) fn check_catalogue(look: &Look<'_>) -> CheckResult {
    let catalogue = Catalogue::new(look.state, look.observed);
    let now_us = look.ctx.now_us;
    let heartbeat_us = look.state.cluster.settings.terms.heartbeat.0 * 1_000;
    let majority_us = look.past.find_last_majority(&look.voter_hosts());
    for name in list_names(look.state) {
        let listing = view_bugs::distort_listing(look.ctx, catalogue.list_service(name));
        if listing.is_stale {
            continue;
        }
        let healthy = || {
            let of_service = look.past.processes.iter().filter(|past| past.slot.service == *name);
            of_service.filter(|past| past.was_healthy_between(look.horizon_us, now_us))
        };
        for endpoint in &listing.endpoints {
            let Some(host) = endpoint.node.as_ref().and_then(|node| look.host_of(node)) else { continue };
            if !healthy().any(|past| past.host == host && past.slot.to_string() == endpoint.id) {
                return Err(format!(
                    "it lists {} on host {host}, which has not been healthy lately",
                    endpoint.id
                ));
            }
        }
        for past in healthy()
            .filter(|past| past.ready_us < look.horizon_us && past.ended_us.min(past.sickened_us) == u64::MAX)
        {
            let host = &look.hosts[past.host];
            let slot = past.slot.to_string();
            let mut claims = look.state.slots.get(&past.slot).into_iter().flat_map(|record| &record.claims);
            let is_wanted = claims.any(|claim| claim.token == past.token && claim.stop.is_none())
                && look.state.nodes.get(&host.name).is_some_and(|record| !record.is_lost());
            let heard = &look.past.hosts[past.host];
            let contact_us = look.past.find_last_contact(past.host, look.viewer.index);
            let has_missed = heard.gap_ended_us >= look.horizon_us || majority_us > contact_us + heartbeat_us;
            let is_stopping =
                host.guard_state.registry.get(&past.slot).is_none_or(|run| run.end_reason.is_some());
            let is_absent_as =
                |wanted| listing.absent.iter().any(|(id, kind, _)| *id == slot && *kind == wanted);
            // An instance whose engine hangs or whose segment is down is left out, as long as other endpoints remain.
            let is_marked = !listing.endpoints.is_empty()
                && (is_absent_as(Absence::NotKnown) || is_absent_as(Absence::DeadLink));
            // A member is also left out while it is neither the primary nor a replica that has caught up.
            let lacks_role = look.state.primaries.contains_key(name) && is_absent_as(Absence::LacksRole);
            // An instance that answers nothing but errors is not healthy if its predecessor has served.
            let answers_errors = host.processes.iter().any(|process| {
                process.slot == past.slot
                    && process.token == past.token
                    && ImageFlaw::of(&process.spec) == Some(ImageFlaw::AnswersErrors)
            });
            if is_wanted
                && !answers_errors
                && !lacks_role
                && !is_stopping
                && !is_marked
                && !has_missed
                && !listing.endpoints.iter().any(|it| it.id == slot)
            {
                return Err(format!(
                    "it leaves out {slot}, which is healthy on {}: {:?}",
                    host.name, listing.absent
                ));
            }
        }
    }
    Ok(())
}
