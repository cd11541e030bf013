//! Decides what the leader should propose next, and explains what everything else waits for. Planning is one pure pass
//! over State and the observations. The commands are proposed in order, and the next pass sees their results. The
//! caches that [`Planner`] keeps between passes save work and never change a decision.

mod address_handover;
mod addresses;
mod boot_watch;
mod capacity;
mod choices;
mod consequences;
mod context;
mod conversion_checks;
mod copy_trust;
mod data;
mod data_move;
mod data_placement;
mod disks;
mod drain;
mod drain_data;
mod ended_runs;
mod evidence;
mod fault_migrations;
mod fault_moves;
mod fencing;
mod forecast;
mod forecast_copies;
mod forecast_times;
mod grants;
mod holds;
mod host_network;
mod host_units;
mod image_traits;
mod job_attempts;
mod joint_standbys;
mod key_expiry;
mod last_look;
mod leadership;
mod live_migration;
mod membership;
mod migration;
mod move_obstacles;
mod node_loss;
mod nodes;
mod patience;
mod place_faults;
mod placement;
mod preemption;
mod preview;
mod preview_containers;
mod preview_data;
mod preview_lines;
mod preview_nodes;
mod primaries;
mod ranking;
mod readiness;
mod rebalance;
mod recovery;
mod relations;
mod release_answers;
mod release_data;
mod release_waits;
mod releases;
mod rollback;
mod rollout;
mod rollout_failure;
mod room;
mod scheduler;
mod session_expiry;
mod shutdown;
mod siblings;
mod silent_engines;
mod stack_moves;
mod standby_duties;
mod standby_failover;
mod standby_nodes;
mod stuck_data;
mod supplies;
mod supply_reports;
mod surplus_claims;
mod waiting;
mod wrong_clocks;

pub use crate::standby_duties::{list_standby_addresses, list_standby_network_users};
pub use boot_watch::{BootVerdict, BootWatch};
pub use consequences::list_changed_slots;
pub use disks::{adds_data, has_sound_majority, may_keep_lease_without_disk};
pub use evidence::evidence_checklist;
pub use holds::plan_hold_expiry;
pub use last_look::{PendingFenceAttempt, explain_withheld_fence};
pub use node_loss::select_lost_nodes;
pub use nodes::{check_attestation, check_leaving, heard_by};
pub use preview::{PreviewOptions, preview_commands};
use quorate_model::ids::SlotId;
use quorate_model::observation::{Observed, SlotReport, Verdicts};
use quorate_model::probes::UnfitStandby;
use quorate_state::State;
use quorate_state::changes::{ChangeTracker, SlotInterest};
use quorate_state::command::Command;
use quorate_state::plan_report::Plan;
pub use rollout::plan_window_openings;
pub use scheduler::{ScheduledSteps, Scheduler};
pub use session_expiry::SessionClock;
pub use wrong_clocks::{find_majority_time, list_wrong_clocks};

use crate::capacity::ClaimedCapacity;
use crate::context::{PlanContext, PlanScope};
pub use crate::key_expiry::{TtlClock, plan_key_expiry};

/// Returns the next commands, the waiting report and the next Raft membership change. Examines every slot, and every
/// node for each placement. This is the reference for [`Planner`]; the simulator checks that both agree.
pub fn plan(state: &State, observed: &Observed, verdicts: &Verdicts) -> Plan {
    let wanted = state.services.values().flat_map(|service| state.replica_slots(service));
    let slots = state.slots.keys().cloned().chain(wanted).collect();
    let claimed = ClaimedCapacity::from_state(state);
    run_pass(PlanContext::new(state, observed, verdicts, PlanScope::Full(&slots), &claimed))
}

/// Lists the slots whose standbys could not take over now.
pub fn list_unfit_standbys(state: &State, observed: &Observed, verdicts: &Verdicts) -> Vec<UnfitStandby> {
    let slots = state.standbys.keys().cloned().collect();
    let claimed = ClaimedCapacity::from_state(state);
    readiness::list_unfit_standbys(&PlanContext::new(
        state,
        observed,
        verdicts,
        PlanScope::Full(&slots),
        &claimed,
    ))
}

/// Produces the same plans as [`plan`], but examines only what changed since the last pass or is not steady.
#[derive(Debug, Clone, Default)]
pub struct Planner {
    tracker: ChangeTracker,
    claimed: ClaimedCapacity,
    rebalance_clock: rebalance::RebalanceClock,
    displaced: choices::displaced_slots::DisplacedSlots,
    patience: patience::PatienceTracker,
}

impl Planner {
    /// See [`plan`].
    pub fn next_plan(&mut self, state: &State, observed: &Observed, verdicts: &Verdicts) -> Plan {
        self.update_indexes(state, observed, verdicts);
        run_pass(PlanContext::new(
            state,
            observed,
            verdicts,
            PlanScope::Unsteady(&self.tracker),
            &self.claimed,
        ))
    }

    /// The command that brings the patience of instances up to date, if one is due. The leader adds it to each plan.
    pub fn next_patience_change(&mut self, state: &State, observed: &Observed) -> Option<Command> {
        self.patience.next_command(state, observed)
    }

    fn update_indexes(&mut self, state: &State, observed: &Observed, verdicts: &Verdicts) {
        let changes = self.tracker.find_changes::<Self>(state, observed, verdicts);
        changes.claiming_nodes.iter().for_each(|node| self.claimed.recount_node(state, node));
    }
}

impl SlotInterest for Planner {
    fn is_same_report(one: &SlotReport, other: &SlotReport) -> bool {
        one.is_same_status(other)
    }

    fn needs_attention(state: &State, observed: &Observed, slot: &SlotId) -> bool {
        ended_runs::has_unrecorded_end(state, observed, slot)
            || data::has_outdated_claim(state, slot)
            || image_traits::has_unadopted_volume(state, observed, slot)
            || addresses::holds_address(state, slot)
            || state.primaries.contains_key(&slot.service)
            || relations::stop_order::has_broken_relation(state, slot)
    }
}

fn run_pass(mut ctx: PlanContext<'_>) -> Plan {
    // First, so that a run that completed is not mistaken for one that was interrupted.
    stack_moves::record_recovered_members(&mut ctx);
    ended_runs::record_ended_runs(&mut ctx);
    // Before the rejoins, because a rejoin invalidates the proof that its node was fenced or attested dead.
    evidence::end_proven_claims(&mut ctx);
    nodes::plan_node_changes(&mut ctx);
    fencing::drive_fencing(&mut ctx);
    // Before the operations, so that none takes a replica down in the pass that begins a switchover.
    primaries::steps::drive_primaries(&mut ctx);
    // Before the confirmations and grants, so that `apply` refuses a failover of this pass to a suspect copy.
    copy_trust::record_missed_writes(&mut ctx);
    data::discover_data(&mut ctx);
    image_traits::adopt_image_volumes(&mut ctx);
    migration::drive_migrations(&mut ctx);
    // After the migrations, so that a folder is not confirmed in the pass that rolls its move back.
    data::follow_data(&mut ctx);
    // Before the drains, which would wait where a shutdown cannot.
    shutdown::hand_over_instances(&mut ctx);
    drain::drive_drains(&mut ctx);
    surplus_claims::stop_surplus_claims(&mut ctx);
    relations::stop_order::enforce_relations(&mut ctx);
    rollout::drive_rollouts(&mut ctx);
    fault_moves::move_failing_instances(&mut ctx);
    // After all stops, so that an address leaves in the log entry that stops the instance beside it.
    address_handover::move_stranded_addresses(&mut ctx);
    grants::grant_free_slots(&mut ctx);
    shutdown::release_emptied_nodes(&mut ctx);
    rebalance::move_excluded_stack(&mut ctx);
    rebalance::drive_rebalancing(&mut ctx);
    standby_nodes::assign_standbys(&mut ctx);
    rollout_failure::roll_back_unplaceable(&mut ctx);
    releases::drive_releases(&mut ctx);
    membership::plan_membership(&mut ctx);
    waiting::explain_waiting_slots(&mut ctx);
    ctx.plan
}
