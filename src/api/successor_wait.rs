//! Holds a deploy back for the moment between the end of a service's only instance and the grant of its successor.
//!
//! A deploy that finds no claim begins a rollout only if it needs approval, so it would get no rollback. `apply` cannot
//! tell this moment from a long outage, whose repair must not wait for a window or hold up the rest of its group.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_formats::spec::RunDigest;
use quorate_model::ids::ServiceName;
use quorate_model::spec::ServiceSpec;
use quorate_state::{SlotRecord, State, slot_range};

use crate::ports::NodeApi;

/// A successor may have no place at all, and then this deploy may be the repair.
const MAX_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn await_successors(node_api: &dyn NodeApi, specs: &[Arc<ServiceSpec>]) {
    let deadline = Instant::now() + MAX_WAIT;
    while would_miss_rollout(&node_api.applied_state(), specs) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn would_miss_rollout(state: &State, specs: &[Arc<ServiceSpec>]) -> bool {
    specs.iter().any(|spec| {
        let old = state.services.get(&spec.name).filter(|old| !old.is_job());
        old.is_some_and(|old| {
            is_between_instances(&list_wanted(state, &spec.name)) && !old.spec.has_same_instance_spec(spec)
        })
    })
}

fn list_wanted<'a>(state: &'a State, name: &ServiceName) -> Vec<&'a SlotRecord> {
    let slots = state.slots.range(slot_range(name));
    slots.filter(|(slot, _)| state.is_slot_wanted(slot)).map(|(_, record)| record).collect()
}

/// A claim that is told to stop may have ended by the time that the deploy is committed.
fn is_between_instances(slots: &[&SlotRecord]) -> bool {
    slots.iter().any(|slot| slot.last_ended.is_some() || !slot.claims.is_empty())
        && slots.iter().flat_map(|slot| &slot.claims).all(|claim| claim.stop.is_some())
}

#[cfg(test)]
mod tests {
    use quorate_model::evidence::Evidence;
    use quorate_model::ids::{RaftId, Revision, Token};
    use quorate_state::EndedClaim;

    use super::*;

    #[test]
    fn only_a_slot_that_has_had_an_instance_awaits_a_successor() {
        let ended = EndedClaim {
            token: Token::default(),
            node: "n1".parse().unwrap(),
            raft_id: RaftId(1),
            evidence: Evidence::StopAcknowledged { stop: Token::default() },
            revision: Revision(1),
        };
        assert!(is_between_instances(&[&SlotRecord { last_ended: Some(ended), ..SlotRecord::default() }]));
        assert!(!is_between_instances(&[&SlotRecord::default()]));
    }
}
