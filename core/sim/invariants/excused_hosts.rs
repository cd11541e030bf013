//! Finds the hosts whose silence cannot be trusted at the moment.
//!
//! Evidence by silence assumes that the guard or its twin kills each instance by its deadline. That assumption fails if
//! the host's clock was paused, or if guard and twin were both frozen or dead within one lease. Nothing on the host can
//! prevent a double run then; only external fencing or storage that checks tokens can.
//!
//! Such double runs are counted, but are not violations. Deadlines, and claims ended by other evidence, are still
//! checked on these hosts.

use crate::host::SimHost;
use crate::invariants::lease::{KILL_MARGIN, LeaseTracker};

/// The indices of the hosts that are excused now.
pub(super) fn excused_hosts(hosts: &[SimHost], leases: &LeaseTracker, now_us: u64) -> Vec<usize> {
    let excused = hosts.iter().filter(|host| {
        let unheld = !were_deadlines_held(host, now_us) && leases.was_armed(host);
        // Nothing runs on a paused host. After the host resumes, its kills take time to complete.
        let has_just_resumed = host.resumed_at_us.is_some_and(|at| now_us - at <= KILL_MARGIN.0 * 1_000);
        host.paused.is_some() || has_just_resumed || host.may_hold_paused_lease(now_us) || unheld
    });
    excused.map(|host| host.index).collect()
}

/// True if the host's deadlines have been enforced without interruption for as long as a kill may take.
pub(super) fn were_deadlines_held(host: &SimHost, now_us: u64) -> bool {
    host.deadlines_held_since_us.is_some_and(|since| now_us - since > KILL_MARGIN.0 * 1_000)
}

#[cfg(test)]
mod tests {
    use quorate_model::units::BootMs;

    use super::*;
    use crate::SimOptions;
    use crate::invariants::TrueEvent;
    use crate::world::SimWorld;

    #[test]
    fn a_host_that_wakes_up_unarmed_is_excused_for_the_kill_margin_and_no_longer() {
        let mut world = SimWorld::new(1, &SimOptions::default());
        while !world.hosts[0].is_running() {
            assert!(world.run_next_event());
        }
        let unarmed = LeaseTracker::new(world.hosts.len());
        world.hosts[0].pause(&mut world.ctx, true);
        world.hosts[0].resume(&mut world.ctx);
        let margin_ends_us = world.ctx.now_us + KILL_MARGIN.0 * 1_000;
        assert_eq!(excused_hosts(&world.hosts, &unarmed, margin_ends_us), [0]);
        assert!(excused_hosts(&world.hosts, &unarmed, margin_ends_us + 1).is_empty());
    }

    #[test]
    fn a_host_that_was_armed_after_its_last_heartbeat_is_excused_once_guard_and_twin_stand_still() {
        let mut world = SimWorld::new(1, &SimOptions::default());
        while !world.hosts[0].is_running() {
            assert!(world.run_next_event());
        }
        let mut leases = LeaseTracker::new(world.hosts.len());
        let unarmed =
            TrueEvent::HeartbeatSent { host: 0, session: 1, heartbeat: 1, at: BootMs(0), armed: false };
        leases.observe_event(&unarmed, &world.hosts, world.ctx.now_us);
        world.hosts[0].deadlines_held_since_us = None;
        let is_excused = [BootMs(0), BootMs(1)].map(|at| {
            world.hosts[0].last_armed_at = at;
            excused_hosts(&world.hosts, &leases, world.ctx.now_us).contains(&0)
        });
        assert_eq!(is_excused, [false, true]);
    }
}
