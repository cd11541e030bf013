//! Looks at one node's view and catalogue at a time, and has the checkers of views compare them with what truly runs.
//!
//! Looking changes nothing in the world: it schedules no event and draws no random number.
//!
//! Twice a second, the next node in turn is examined. Whatever it states as fact must be true on the hosts: the quorum,
//! which instances are running, healthy, stopped or drained, where the newest data are, what a node without quorum
//! predicts for its own instances, and the endpoints of a listing that is not `stale`. What a view only infers is not
//! `observed`, and says "probably".

use super::look::Look;
use super::recent_past::RecentPast;
use super::view_countdowns::CountdownChecker;
use super::view_steps::StepTruth;
use super::{
    InvariantBreach, InvariantCheckers, view_catalogue, view_data, view_health, view_problems, view_quorum,
    view_second_copies, view_stops,
};
use crate::host::context::SimContext;
use crate::host::node_view::{self, NodeKnowledge, PROBE_INTERVAL_US};
use crate::host::{SimHost, view_bugs};
use crate::{CoverageEvent, Invariant};

const VIEW_INVARIANTS: [Invariant; 9] = [
    Invariant::AViewClaimsNoQuorumThatItLacks,
    Invariant::AViewCallsHealthyOnlyWhatRuns,
    Invariant::AViewCallsStoppedOnlyWhatHasStopped,
    Invariant::AViewAgreesOnWhetherThereIsAProblem,
    Invariant::AViewWarnsOfASecondCopy,
    Invariant::AViewSaysWhereTheNewestDataAre,
    Invariant::AViewWarnsOfDataFromBeforeAStep,
    Invariant::AViewForetellsOnlyWhatHappens,
    Invariant::AViewOfTheCatalogueIsTrueOrStale,
];
/// A view costs as much as many plans, so one is built for this many rounds of probes.
const ROUNDS_PER_LOOK: u64 = 2;
/// Decisions cost as much as several views, so one view in this many has them. The number is a prime above any number
/// of hosts, so that every node has its turn.
const LOOKS_PER_DECISIONS: u64 = 11;

#[derive(Clone, Default)]
pub(super) struct ViewJudge {
    pub(super) past: RecentPast,
    pub(super) steps: StepTruth,
    countdowns: CountdownChecker,
    rounds: u64,
    last_viewer: usize,
}

impl ViewJudge {
    pub(super) fn new(hosts: usize) -> Self {
        Self { past: RecentPast::new(hosts), ..Self::default() }
    }
}

impl InvariantCheckers {
    /// Judges the view of the next node, if that is due.
    pub(crate) fn check_views(
        &mut self,
        hosts: &mut [SimHost],
        ctx: &mut SimContext,
    ) -> Result<(), InvariantBreach> {
        // Other planted bugs make views false too, and each bug must be found by its own checker.
        if ctx.now_us < (self.views.rounds + 1) * PROBE_INTERVAL_US
            || (ctx.has_planted_bugs()
                && !self.only_invariant.is_some_and(|it| VIEW_INVARIANTS.contains(&it)))
        {
            return Ok(());
        }
        self.views.rounds += 1;
        if !ctx.builds_views {
            node_view::probe_without_rows(hosts, ctx);
        }
        if ctx.judges_choices {
            return Ok(());
        }
        // An agent has no view of its own, and a member of a replaced history cannot know of the recovery.
        let has_view = |index: &usize| {
            node_view::can_answer(&hosts[*index])
                && !hosts[*index].facts.is_agent
                && ctx.disk_histories[*index] == ctx.current_history
        };
        let mut in_turn = (1..=hosts.len()).map(|step| (self.views.last_viewer + step) % hosts.len());
        let Some(viewer) =
            in_turn.find(has_view).filter(|_| self.views.rounds.is_multiple_of(ROUNDS_PER_LOOK))
        else {
            return Ok(());
        };
        self.views.last_viewer = viewer;
        if !ctx.builds_views {
            node_view::gather_rows(hosts, ctx, viewer);
        }
        self.judge_view(&hosts[viewer], hosts, ctx)
    }

    fn judge_view(
        &mut self,
        viewer: &SimHost,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Result<(), InvariantBreach> {
        let Some(known) = NodeKnowledge::of_host(viewer, ctx) else { return Ok(()) };
        // The lists of events and changes take a third of a view's time, and say nothing about the present.
        let mut state = known.state.clone();
        state.events.clear();
        let mut known = known;
        known.state = &state;
        view_bugs::distort_knowledge(ctx, &mut known);
        let has_decisions = self.views.rounds.is_multiple_of(ROUNDS_PER_LOOK * LOOKS_PER_DECISIONS);
        let decisions = if has_decisions { known.list_decisions() } else { Vec::new() };
        let mut view = known.build_view(&decisions, None);
        view_bugs::distort_view(ctx, known.state, &mut view);
        hosts.iter().for_each(|host| self.views.past.observe_host(host, ctx.now_us));
        let lease = known.state.cluster.settings.terms.lease;
        let look = Look {
            view: &view,
            state: known.state,
            observed: &known.observed,
            viewer,
            hosts,
            ctx,
            past: &self.views.past,
            horizon_us: self.views.past.find_horizon(lease, &ctx.network, ctx.now_us),
            excused: &self.excused_hosts(hosts, ctx.now_us),
        };
        let results = [
            (Invariant::AViewClaimsNoQuorumThatItLacks, view_quorum::check_quorum(&look)),
            (Invariant::AViewCallsHealthyOnlyWhatRuns, view_health::check_health(&look)),
            (Invariant::AViewCallsStoppedOnlyWhatHasStopped, view_stops::check_stops(&look)),
            (Invariant::AViewAgreesOnWhetherThereIsAProblem, view_problems::check_agreement(&view)),
            (Invariant::AViewWarnsOfASecondCopy, view_second_copies::check_second_copies(&view)),
            (Invariant::AViewSaysWhereTheNewestDataAre, view_data::check_data(&look)),
            (Invariant::AViewWarnsOfDataFromBeforeAStep, self.views.steps.check_steps(&look)),
            (Invariant::AViewForetellsOnlyWhatHappens, self.views.countdowns.check_countdowns(&look)),
            (Invariant::AViewOfTheCatalogueIsTrueOrStale, view_catalogue::check_catalogue(&look)),
        ];
        ctx.count_event(CoverageEvent::ViewsJudged);
        if !view.standing.quorum {
            ctx.count_event(CoverageEvent::ViewsJudgedWithoutQuorum);
        }
        results.into_iter().try_for_each(|(name, result)| {
            self.name_breach(name, result.map_err(|detail| format!("on {}: {detail}", viewer.name)))
        })
    }
}
