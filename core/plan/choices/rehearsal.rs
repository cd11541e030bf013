//! Plays the cluster's future on a copy of State. Healthy nodes carry out their orders at once, silent nodes stay
//! silent, and a fence device takes its usual time. When the planner has nothing left to do, time jumps to the next
//! deadline.
//!
//! Drains and rollouts stand still as far as they concern healthy instances. They may take thousands of passes, and no
//! decision depends on their progress.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::data::DataSource;
use quorate_model::ids::{NodeId, OperationId, ServiceName, SlotId, Token};
use quorate_model::observation::{NodeVerdict, Observed, Verdicts};
use quorate_model::standby::CopyLag;
use quorate_model::units::{BootMs, Millis};
use quorate_state::command::{Actor, Command, DataChange, OperationStep, PrimaryChange, PrimaryStep};
use quorate_state::plan_report::{Plan, Subject, WaitCause};
use quorate_state::{Claim, EXPECTED_RETURN, Evidence, OperationKind, State};

use super::viewpoint::Viewpoint;
use crate::Planner;
use crate::context::{measure_silence, was_heard_recently};
use crate::nodes::evidence::find_silence_wait;
use crate::nodes::fencing::is_likely_to_fail;
use crate::preview::dry_run::apply_commands;
use crate::preview::forecast::{
    advance_time, change_growing_lags, complete_node_work, complete_preparations, doubt_first_start,
    forecast_verdicts, list_slots_with_work, settle_standby_losses,
};
use crate::preview::forecast_copies::complete_copies;
use crate::preview::forecast_times::{
    estimate_attempt_time, estimate_fence_time, find_longest_fence_time, has_usable_device,
};
use crate::primaries::forecast::{age_electing_members, list_election_waits};

/// Enough passes at one moment for each priority to preempt the next lower one, and for data to be prepared.
const MAX_PASSES: usize = 24;
const MAX_MOMENTS: usize = 32;
/// If instances have more different waits for silence than this, several of the waits end together at the latest one.
const MAX_SILENCE_MOMENTS: usize = 8;
/// The work of a pass besides its nodes and slots.
const WORK_PER_PASS: usize = 500;

/// One course of events, and what has happened in it so far. Its times are on the viewer's clock.
#[derive(Clone)]
pub(super) struct Rehearsal {
    pub state: State,
    pub observed: Observed,
    verdicts: Verdicts,
    /// The last plan, without its commands.
    plan: Plan,
    /// When each slot was last granted.
    pub granted_at: BTreeMap<SlotId, BootMs>,
    /// When the first claim on each slot ended.
    pub ended_at: BTreeMap<SlotId, BootMs>,
    pub promotions: BTreeMap<ServiceName, RehearsedPromotion>,
    /// When the claim of each service's primary last ended.
    pub vacated_at: BTreeMap<ServiceName, BootMs>,
    /// The slots that have started without their newest data.
    pub other_data: BTreeMap<SlotId, OtherDataStart>,
    /// For each slot that a fence has freed, how much longer that may take if the device is slow.
    pub fence_overruns: BTreeMap<SlotId, Millis>,
    /// When a working device is first told to power each node off.
    pub powered_off_at: BTreeMap<NodeId, BootMs>,
    /// When each fencing attempt reads its node back as off.
    proofs_due: BTreeMap<(OperationId, u32), BootMs>,
}

#[derive(Clone, Copy)]
pub(super) struct RehearsedPromotion {
    pub at: BootMs,
    pub may_lose: bool,
}

/// The data that a slot has started on instead of its newest.
#[derive(Clone)]
pub(super) struct OtherDataStart {
    pub node: NodeId,
    /// `None` for an empty folder.
    pub generation: Option<Token>,
    /// The loss of a standby copy that the planner has chosen, if that loss is known.
    pub standby_loss: Option<Millis>,
}

impl Rehearsal {
    /// Makes the leader's present plan, and lets the nodes finish what they are doing.
    pub fn begin(planner: &mut Planner, viewpoint: Viewpoint<'_>) -> Self {
        let (observed, verdicts) = viewpoint.observe_as_leader();
        let mut start = Self {
            state: viewpoint.state.clone(),
            observed,
            verdicts,
            plan: Plan::default(),
            granted_at: BTreeMap::new(),
            ended_at: BTreeMap::new(),
            promotions: BTreeMap::new(),
            vacated_at: BTreeMap::new(),
            other_data: BTreeMap::new(),
            fence_overruns: BTreeMap::new(),
            powered_off_at: BTreeMap::new(),
            proofs_due: BTreeMap::new(),
        };
        if viewpoint.minority.is_some() {
            // The other side declares this one lost a lease after the split. That may lie in the viewer's past.
            start.let_time_pass(viewpoint.state.cluster.settings.terms.lease, &[]);
        }
        start.plan = planner.next_plan(&start.state, &start.observed, &start.verdicts);
        start.plan.commands.clear();
        complete_preparations(&start.state, None, &mut start.observed);
        start.doubt_failed_versions(viewpoint);
        start.complete_work(planner.tracker.unsteady_slots().iter());
        start
    }

    /// A first start is assumed to become healthy, but not that of a version whose rollout has failed.
    fn doubt_failed_versions(&mut self, viewpoint: Viewpoint<'_>) {
        for (name, version) in viewpoint.list_failed_versions() {
            for (slot, claim) in viewpoint.state.claims_of(name).filter(|(_, it)| it.version == version) {
                let Some(received) = self.observed.nodes.get_mut(&claim.node) else { continue };
                doubt_first_start(viewpoint.state, slot, claim, &mut received.report);
            }
        }
    }

    /// Applies an operator's command. Returns false if it is refused.
    pub fn take_command(&mut self, command: &Command) -> bool {
        let operator = Actor::Operator { name: "preview".to_owned(), from: String::new() };
        self.carry_out(&operator, std::slice::from_ref(command))
    }

    /// Continues until nothing more happens by itself. Returns false if that takes more than the work that is left.
    pub fn play(&mut self, planner: &mut Planner, work_left: &mut usize) -> bool {
        for moment in 0..MAX_MOMENTS {
            for _ in 0..MAX_PASSES {
                self.plan = planner.next_plan(&self.state, &self.observed, &self.verdicts);
                let work = WORK_PER_PASS + self.state.nodes.len() + planner.tracker.unsteady_slots().len();
                let Some(left) = work_left.checked_sub(work) else { return false };
                *work_left = left;
                let mut commands = std::mem::take(&mut self.plan.commands);
                commands.retain(|command| self.is_due(command));
                let has_new_reports = settle_standby_losses(&self.state, &mut self.observed);
                let has_acted = !commands.is_empty() && self.carry_out(&Actor::Planner, &commands);
                if !has_acted && !has_new_reports {
                    break;
                }
            }
            // A lost node that is heard stays so. Its silence never counts, and it is not fenced automatically.
            let lost = self.state.nodes.iter().filter(|(_, record)| record.is_lost()).map(|(node, _)| node);
            let heard: Vec<NodeId> =
                lost.filter(|node| was_heard_recently(&self.state, &self.observed, node)).cloned().collect();
            let moments_left = MAX_SILENCE_MOMENTS.saturating_sub(moment).max(1);
            let Some(time) = self.find_next_deadline(&heard, moments_left) else { return true };
            self.let_time_pass(time, &heard);
        }
        false
    }

    /// What the subject waits for in the last plan.
    pub fn list_waits(&self, subject: Subject) -> impl Iterator<Item = &WaitCause> {
        self.plan.waiting.get(&subject).into_iter().flatten().map(|line| &line.cause)
    }

    pub fn is_alive(&self, node: &NodeId) -> bool {
        self.verdicts.nodes.get(node) == Some(&NodeVerdict::Alive)
    }

    pub fn has_usable_device(&self, node: &NodeId) -> bool {
        self.state
            .nodes
            .get(node)
            .is_some_and(|record| has_usable_device(record, &self.observed, &self.verdicts))
    }

    pub fn is_healthy(&self, slot: &SlotId, claim: &Claim) -> bool {
        let report =
            self.observed.nodes.get(&claim.node).and_then(|received| received.report.slots.get(slot));
        let instance = report.and_then(|report| report.instance.as_ref());
        self.is_alive(&claim.node)
            && instance.is_some_and(|instance| instance.id.token == claim.token && instance.is_healthy())
    }

    /// False for a command that the rehearsal holds back. The planner proposes it again in each pass.
    fn is_due(&mut self, command: &Command) -> bool {
        match command {
            Command::Migrate { parent: Some(_), .. } => false,
            Command::StopClaim { slot, token, operation: Some(id), .. } => {
                let kind = self.state.operations.get(id).map(|operation| &operation.kind);
                let mut claims = self.state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
                !matches!(kind, Some(OperationKind::Rollout(_)))
                    || !claims.any(|claim| claim.token == *token && self.is_healthy(slot, claim))
            }
            Command::Advance { operation, step: OperationStep::FenceProven { .. }, .. } => {
                self.is_proof_due(*operation)
            }
            _ => true,
        }
    }

    /// Starts the clock of a fencing attempt, and returns true once its time has passed. A doubtful device never answers.
    fn is_proof_due(&mut self, id: OperationId) -> bool {
        let Some(operation) = self.state.operations.get(&id) else { return false };
        let OperationKind::Fence(fence) = &operation.kind else { return false };
        let Some(record) = self.state.nodes.get(&fence.node) else { return false };
        let level = record.facts.fencing.get(fence.level as usize);
        let Some(method) = level.and_then(|methods| methods.get(fence.method as usize)) else { return false };
        if !self.has_usable_device(&fence.node) || is_likely_to_fail(operation, fence, record) {
            return false;
        }
        let now = self.observed.now;
        self.powered_off_at.entry(fence.node.clone()).or_insert(now + method.delay);
        now >= *self.proofs_due.entry((id, fence.attempt)).or_insert(now + estimate_attempt_time(method))
    }

    /// Applies the commands, and lets the nodes act on them. Returns false if all were refused.
    fn carry_out(&mut self, actor: &Actor, commands: &[Command]) -> bool {
        let before = self.state.clone();
        let at = before.events.last().map(|event| event.at).unwrap_or_default();
        let results = apply_commands(&mut self.state, actor, at, commands);
        for (command, result) in commands.iter().zip(&results) {
            if result.is_ok() {
                self.record_command(&before, command);
            }
        }
        for name in self.state.primaries.changed_keys(&before.primaries) {
            let has_holder = |state: &State| state.primaries.get(name).is_some_and(|it| it.holder.is_some());
            if has_holder(&before) && !has_holder(&self.state) {
                self.vacated_at.insert(name.clone(), self.observed.now);
            }
        }
        if before.nodes.hash() != self.state.nodes.hash() {
            self.verdicts = forecast_verdicts(&before, &self.state, &self.verdicts, Millis(0));
        }
        complete_preparations(&self.state, Some(&before), &mut self.observed);
        let changed: Vec<SlotId> = list_slots_with_work(&self.state, &before).cloned().collect();
        self.complete_work(changed.iter());
        results.iter().any(Result::is_ok)
    }

    fn record_command(&mut self, before: &State, command: &Command) {
        let now = self.observed.now;
        match command {
            Command::Grant { slot, .. } => {
                self.granted_at.insert(slot.clone(), now);
            }
            Command::ChangePrimary(name, PrimaryChange::Step(_, PrimaryStep::Choose(candidate))) => {
                self.promotions
                    .insert(name.clone(), RehearsedPromotion { at: now, may_lose: candidate.may_lose });
            }
            Command::ChangeData(slot, DataChange::Confirm { base, .. }) => {
                if let Some(start) = find_other_data(before, slot, *base) {
                    self.other_data.insert(slot.clone(), start);
                }
            }
            Command::EndClaim { slot, token, evidence } => {
                self.ended_at.entry(slot.clone()).or_insert(now);
                if matches!(evidence, Evidence::Fenced { .. })
                    && let Some(overrun) = self.find_fence_overrun(before, slot, *token)
                {
                    self.fence_overruns.insert(slot.clone(), overrun);
                }
            }
            Command::Rejoin { node, .. } => {
                if let Some(received) = self.observed.nodes.get_mut(node) {
                    received.report.wants_rejoin = false;
                }
            }
            _ => {}
        }
    }

    /// `None` if the node was proven off before the rehearsal began.
    fn find_fence_overrun(&self, before: &State, slot: &SlotId, token: Token) -> Option<Millis> {
        let claim = before.slots.get(slot)?.claims.iter().find(|claim| claim.token == token)?;
        if !self.powered_off_at.contains_key(&claim.node) {
            return None;
        }
        let record = before.nodes.get(&claim.node)?;
        let overrun = find_longest_fence_time(record) - estimate_fence_time(record);
        // However slow the device is, silence ends the claim at its own time.
        Some(match find_silence_wait(before, claim, record) {
            Some(wait) => overrun.min(wait - measure_silence(&self.observed, &claim.node)),
            None => overrun,
        })
    }

    /// Lets the nodes of these slots, and those that copy or fence, do their work.
    fn complete_work<'s>(&mut self, slots: impl Iterator<Item = &'s SlotId>) {
        let state = &self.state;
        self.observed.raft.applied = state.revision;
        complete_copies(state, &mut self.observed);
        let records = slots.filter_map(|slot| state.slots.get(slot));
        let mut nodes: BTreeSet<&NodeId> =
            records.flat_map(|record| &record.claims).map(|claim| &claim.node).collect();
        let running = state.operations.values().filter(|operation| operation.ended.is_none());
        nodes.extend(running.filter_map(|operation| match &operation.kind {
            OperationKind::Migration(migration) => migration.active_copy().map(|(node, _)| node),
            OperationKind::Fence(fence) => fence.by_node.as_ref(),
            OperationKind::Drain(_) | OperationKind::Rollout(_) => None,
        }));
        for node in nodes {
            if self.is_alive(node)
                && let Some(received) = self.observed.nodes.get_mut(node)
                && !received.report.wants_rejoin
            {
                // The planner reads the first report of an attempt, so one without an outcome would hide its end.
                received.report.fencing.attempts.retain(|attempt| attempt.outcome.is_some());
                complete_node_work(state, node, &mut received.report);
            }
        }
    }

    /// The time until the planner can do something new. `moments_left` is the number of jumps that silence may take.
    fn find_next_deadline(&self, heard: &[NodeId], moments_left: usize) -> Option<Millis> {
        let state = &self.state;
        let mut silences: BTreeSet<Millis> = BTreeSet::new();
        let mut deadlines: Vec<Millis> = Vec::new();
        for (node, record) in state.nodes.iter() {
            if !record.is_lost() || heard.contains(node) {
                continue;
            }
            let silent_for = measure_silence(&self.observed, node);
            let waits =
                state.claims_on_node(node).filter_map(|(_, claim)| find_silence_wait(state, claim, record));
            silences.extend(waits.filter(|wait| *wait > silent_for).map(|wait| wait - silent_for));
            if state.is_return_awaited(node) {
                deadlines.push(EXPECTED_RETURN - silent_for);
            }
        }
        let together = silences.len().div_ceil(moments_left);
        deadlines.extend(silences.into_iter().take(together).max());
        deadlines.extend(list_election_waits(&self.state, &self.observed, |node| self.is_alive(node)));
        deadlines.extend(self.proofs_due.values().map(|due| self.observed.now.duration_until(*due)));
        for line in self.plan.waiting.values().flatten() {
            if matches!(line.cause, WaitCause::Fencing { .. } | WaitCause::Suspect { .. }) {
                deadlines.extend(line.left);
            }
        }
        deadlines.into_iter().filter(|left| *left > Millis(0)).min()
    }

    /// Advances the clock. Live nodes and those in `heard` continue to report.
    fn let_time_pass(&mut self, time: Millis, heard: &[NodeId]) {
        self.observed = advance_time(&self.observed, &self.verdicts, time);
        age_electing_members(&self.state, &mut self.observed, time);
        for node in heard {
            if let Some(received) = self.observed.nodes.get_mut(node) {
                received.received_at = received.received_at + time;
            }
        }
        // No new copy can be made of data that are out of reach.
        for slot in self.state.standbys.keys() {
            if self.state.data_home(slot).is_some_and(|home| !self.is_alive(&home.node)) {
                change_growing_lags(&self.state, &mut self.observed, slot, |lag| {
                    CopyLag::Growing(lag + time)
                });
            }
        }
        self.verdicts = forecast_verdicts(&self.state, &self.state, &self.verdicts, time);
    }
}

/// The data that the slot starts on once its pending folder is confirmed with this base, unless they are its newest.
fn find_other_data(state: &State, slot: &SlotId, base: Option<Token>) -> Option<OtherDataStart> {
    let data = state.data.get(slot)?;
    let home = data.home.as_ref()?;
    let pending = data.pending.as_ref()?;
    let reaches_newest = home.node == pending.node || matches!(pending.source, DataSource::Copied { .. });
    if reaches_newest && base == Some(home.marked_generation()) {
        return None;
    }
    let takeover = state.open_takeover(slot).filter(|takeover| takeover.node == pending.node);
    let standby_loss = takeover.filter(|_| pending.chosen_by.is_none()).and_then(|takeover| takeover.loss);
    Some(OtherDataStart { node: pending.node.clone(), generation: base, standby_loss })
}
