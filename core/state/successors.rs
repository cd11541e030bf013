//! Recognises the moment between the end of a service's only instance and the grant of its successor.
//!
//! A deploy that finds no claim begins a rollout only if it needs approval, so it would get no rollback. `apply` cannot
//! tell this moment from a long outage, whose repair must not wait for a window or hold up the rest of its group. So the
//! API holds such a deploy back briefly.

use quorate_formats::spec::RunDigest;
use quorate_model::spec::ServiceSpec;

use crate::{SlotRecord, State, slot_range};

impl State {
    /// True if this spec replaces the instances of its service, and would get no rollout if it were deployed now.
    pub fn would_miss_rollout(&self, spec: &ServiceSpec) -> bool {
        let Some(old) = self.services.get(&spec.name).filter(|old| !old.is_job()) else { return false };
        let slots = self.slots.range(slot_range(&spec.name));
        let wanted: Vec<&SlotRecord> =
            slots.filter(|(slot, _)| self.is_slot_wanted(slot)).map(|(_, record)| record).collect();
        is_between_instances(&wanted) && !old.spec.has_same_instance_spec(spec)
    }
}

/// A claim that is told to stop may have ended by the time that the deploy is committed.
fn is_between_instances(slots: &[&SlotRecord]) -> bool {
    slots.iter().any(|slot| slot.last_ended.is_some() || !slot.claims.is_empty())
        && slots.iter().flat_map(|slot| &slot.claims).all(|claim| claim.stop.is_some())
}
