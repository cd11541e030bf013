//! Decides what the leader should propose next, and explains what everything else waits for. Planning is one pure pass
//! over State and the observations. The commands are proposed in order, and the next pass sees their results. The
//! caches that [`Planner`] keeps between passes save work and never change a decision.

mod addresses;
mod choices;
mod context;
mod data;
mod holds;
mod jobs;
mod key_expiry;
mod moves;
mod nodes;
mod patience;
mod placement;
mod preview;
mod primaries;
mod project_clones;
mod relations;
mod releases;
mod session_expiry;
mod waiting;

pub use crate::data::standby_duties::{list_standby_addresses, list_standby_network_users};
pub use data::disks::{adds_data, has_sound_majority, may_keep_lease_without_disk};
pub use holds::plan_hold_expiry;
pub use jobs::scheduler::{ScheduledSteps, Scheduler};
pub use nodes::boot_watch::{BootVerdict, BootWatch};
pub use nodes::evidence::evidence_checklist;
pub use nodes::last_look::{PendingFenceAttempt, explain_withheld_fence};
pub use nodes::liveness::{check_attestation, check_leaving, heard_by};
pub use nodes::wrong_clocks::{find_majority_time, list_wrong_clocks};
pub use preview::consequences::list_changed_slots;
pub use preview::dry_run::{PreviewOptions, preview_commands};
pub use preview::node_loss::select_lost_nodes;
pub use project_clones::{has_clone_work, plan_clones};
use quorate_model::ids::SlotId;
use quorate_model::observation::{Observed, SlotReport, Verdicts};
use quorate_model::probes::UnfitStandby;
use quorate_state::State;
use quorate_state::changes::{ChangeTracker, SlotInterest};
use quorate_state::command::Command;
use quorate_state::plan_report::Plan;
pub use releases::rollout::plan_window_openings;
pub use session_expiry::SessionClock;

use crate::context::{PlanContext, PlanScope};
pub use crate::key_expiry::{TtlClock, plan_key_expiry};
use crate::placement::capacity::ClaimedCapacity;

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
    data::readiness::list_unfit_standbys(&PlanContext::new(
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
    rebalance_clock: moves::rebalance::RebalanceClock,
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
        jobs::ended_runs::has_unrecorded_end(state, observed, slot)
            || data::records::has_outdated_claim(state, slot)
            || releases::image_traits::has_unadopted_volume(state, observed, slot)
            || addresses::holders::holds_address(state, slot)
            || state.primaries.contains_key(&slot.service)
            || relations::stop_order::has_broken_relation(state, slot)
    }
}

fn run_pass(mut ctx: PlanContext<'_>) -> Plan {
    // First, so that a run that completed is not mistaken for one that was interrupted.
    moves::stack_moves::record_recovered_members(&mut ctx);
    jobs::ended_runs::record_ended_runs(&mut ctx);
    // Before the rejoins, because a rejoin invalidates the proof that its node was fenced or attested dead.
    nodes::evidence::end_proven_claims(&mut ctx);
    nodes::liveness::plan_node_changes(&mut ctx);
    nodes::fencing::drive_fencing(&mut ctx);
    // Before the operations, so that none takes a replica down in the pass that begins a switchover.
    primaries::steps::drive_primaries(&mut ctx);
    // Before the confirmations and grants, so that `apply` refuses a failover of this pass to a suspect copy.
    data::copy_trust::record_missed_writes(&mut ctx);
    data::records::discover_data(&mut ctx);
    // Before the confirmations, so that `apply` refuses one for data that are older than their copy.
    data::copy_numbers::compare_copies(&mut ctx);
    releases::image_traits::adopt_image_volumes(&mut ctx);
    data::step_histories::prepare_step_histories(&mut ctx);
    moves::migration::drive_migrations(&mut ctx);
    // After the migrations, so that a folder is not confirmed in the pass that rolls its move back.
    data::records::follow_data(&mut ctx);
    // Before the drains, which would wait where a shutdown cannot.
    nodes::shutdown::hand_over_instances(&mut ctx);
    moves::drain::drive_drains(&mut ctx);
    placement::surplus_claims::stop_surplus_claims(&mut ctx);
    relations::stop_order::enforce_relations(&mut ctx);
    releases::rollout::drive_rollouts(&mut ctx);
    moves::fault_moves::move_failing_instances(&mut ctx);
    // After all stops, so that an address leaves in the log entry that stops the instance beside it.
    addresses::handover::move_stranded_addresses(&mut ctx);
    placement::grants::grant_free_slots(&mut ctx);
    nodes::shutdown::release_emptied_nodes(&mut ctx);
    moves::rebalance::move_excluded_stack(&mut ctx);
    moves::rebalance::drive_rebalancing(&mut ctx);
    data::standby_nodes::assign_standbys(&mut ctx);
    releases::rollout_failure::roll_back_unplaceable(&mut ctx);
    releases::progress::drive_releases(&mut ctx);
    nodes::membership::plan_membership(&mut ctx);
    placement::gone_hosts::leave_gone_hosts(&mut ctx);
    waiting::explain_waiting_slots(&mut ctx);
    ctx.plan
}
