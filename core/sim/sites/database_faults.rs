//! Kills the primary, the leader or the node of a stack just as the work on a project's database reaches a stage. Drawn
//! times would rarely hit the short ones.

use quorate_model::ids::GroupName;
use quorate_state::{DataRollbackStage, State};

use super::databases::has_server;
use super::operator::pick;
use crate::CoverageEvent;
use crate::faults::SimFault;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::messages::SimEvent;
use crate::inject_fault::find_leader;
use crate::random::SimRandom;
use crate::script::StepAction;

const STREAM: u64 = 0x6462_5f73_7461_6765;
/// With more, a small cluster would have no time left for ways back.
const MAX_DEATHS: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DatabaseStage {
    Providing,
    Rotating,
    BackingUp,
    Requested,
    Loading,
    Stopping,
    Preparing,
    Exchanging,
    Starting,
}

impl DatabaseStage {
    /// The stages of `rollback --with-data`, in their order. All but the last are those of any restore.
    pub(super) const OF_ROLLBACK: [Self; 6] =
        [Self::Requested, Self::Loading, Self::Stopping, Self::Preparing, Self::Exchanging, Self::Starting];

    pub(super) fn find(state: &State, project: &GroupName) -> Option<Self> {
        let record = state.project_databases.get(project)?;
        let slot = state.find_project_slot(project)?;
        let data = state.data.get(&slot)?;
        let is_rolled_back =
            state.data_rollbacks.get(project).is_some_and(|it| it.stage == DataRollbackStage::Done);
        Some(if state.find_open_restore(&slot).is_some() {
            if state.find_database_load(&slot).is_some() { Self::Loading } else { Self::Requested }
        } else if state.is_database_unsettled(&slot) {
            Self::Exchanging
        } else if data.choice.is_some() {
            if data.pending.is_some() { Self::Preparing } else { Self::Stopping }
        } else if state.awaits_release_backup(project) {
            Self::BackingUp
        } else if record.is_rotating() {
            Self::Rotating
        } else if !record.is_usable() {
            Self::Providing
        } else if is_rolled_back && data.home.as_ref()?.since == state.revision {
            Self::Starting
        } else {
            return None;
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Victim {
    Primary,
    Leader,
    StackNode,
}

impl Victim {
    pub(super) fn find_host(
        self,
        state: &State,
        project: &GroupName,
        hosts: &[SimHost],
        ctx: &SimContext,
    ) -> Option<usize> {
        match self {
            Self::Primary => ctx.database_server.find_primary_host(ctx.now_us),
            Self::Leader => find_leader(hosts, ctx),
            Self::StackNode => ctx.host_by_name(state.find_data_node(&state.find_project_slot(project)?)?),
        }
    }
}

#[derive(Clone)]
pub(crate) struct DatabaseFaults {
    random: SimRandom,
    stage: DatabaseStage,
    /// The projects that are at that stage.
    arrived: Vec<GroupName>,
    deaths: u32,
}

impl DatabaseFaults {
    pub(crate) fn for_seed(seed: u64) -> Option<Self> {
        let mut random = SimRandom::new(seed ^ STREAM);
        let others = [DatabaseStage::Providing, DatabaseStage::Rotating, DatabaseStage::BackingUp];
        let stage = pick(&mut random, DatabaseStage::OF_ROLLBACK.into_iter().chain(others))?;
        (has_server(seed) && random.has_chance(80)).then_some(Self {
            random,
            stage,
            arrived: Vec::new(),
            deaths: 0,
        })
    }

    pub(crate) fn observe_commit(&mut self, state: &State, hosts: &[SimHost], ctx: &mut SimContext) {
        let projects = state.project_databases.keys();
        let at_stage = projects.filter(|project| DatabaseStage::find(state, project) == Some(self.stage));
        let at_stage = Vec::from_iter(at_stage.cloned());
        let earlier = std::mem::replace(&mut self.arrived, at_stage.clone());
        for project in at_stage.iter().filter(|project| !earlier.contains(project)) {
            if ctx.may_fail_randomly() && self.deaths < MAX_DEATHS && self.random.has_chance(70) {
                self.cause_death(state, project, hosts, ctx);
            }
        }
    }

    fn cause_death(&mut self, state: &State, project: &GroupName, hosts: &[SimHost], ctx: &mut SimContext) {
        let (victim, event) = [
            (Victim::Primary, CoverageEvent::PrimariesKilledAtStage),
            (Victim::Leader, CoverageEvent::LeadersKilledAtStage),
            (Victim::StackNode, CoverageEvent::StacksKilledAtStage),
        ][self.random.draw_index(3)];
        let Some(host) = victim.find_host(state, project, hosts, ctx) else { return };
        let ms = self.random.draw_between(500, 9_000);
        let fault = match self.random.draw_below(4) {
            0 => SimFault::Isolate { host, ms },
            1 if victim != Victim::Primary => SimFault::Crash { host, ms: ms / 4 },
            _ => SimFault::Reboot { host, ms },
        };
        self.deaths += 1;
        ctx.count_event(event);
        let delay_us = self.random.draw_below(60_000);
        ctx.schedule_after(delay_us, SimEvent::RunStep(StepAction::Fault(fault)));
    }
}
