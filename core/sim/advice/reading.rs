//! Collects the acts that `status`, `why` and refusals advise, from the values that their sentences are made of.

use quorate_state::plan_report::Subject;
use quorate_state::{Act, Advises, Answer, Rejection, State};
use quorate_status::{ChoiceTable, ShellVoice, Situation};
use quorate_view::explain_subject;

use crate::CoverageEvent;
use crate::host::node_view::{NodeKnowledge, can_answer, gather_rows};
use crate::planted_bugs::BugKind;
use crate::recovery::is_current_member;
use crate::world::SimWorld;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct PieceOfAdvice {
    pub(super) act: Act,
    /// Where it was read, as the report counts it.
    pub(super) source: CoverageEvent,
    /// The request whose refusal gave it.
    pub(super) refused: Option<usize>,
}

/// What one node shows.
#[derive(Default)]
pub(super) struct Reading {
    pub(super) pieces: Vec<PieceOfAdvice>,
    /// The node's State, if it has a quorum.
    pub(super) state: Option<State>,
    /// What waits, and has a reason on the screen.
    pub(super) waiting: Vec<Subject>,
}

pub(super) fn has_view(world: &SimWorld, host: usize) -> bool {
    let host = &world.hosts[host];
    can_answer(host) && !host.facts.is_agent && is_current_member(host, &world.ctx)
}

pub(super) fn read_advice(world: &mut SimWorld, viewer: usize) -> Reading {
    if !has_view(world, viewer) {
        return Reading::default();
    }
    gather_rows(&mut world.hosts, &world.ctx, viewer);
    let Some(known) = NodeKnowledge::of_host(&world.hosts[viewer], &world.ctx) else {
        return Reading::default();
    };
    let mut view = known.build_view(&known.list_decisions(), None);
    if world.ctx.has_bug(BugKind::AdviceForgetsRecovery)
        && let Some(recovery) = &mut view.cluster.recovery
    {
        recovery.awaiting_rejoin.clear();
    }
    let situation = Situation::of(&view);
    let mut of_status = situation.acts().to_vec();
    let mut of_why = Vec::new();
    if view.standing.quorum {
        if let Some(decision) = situation.leading_decision() {
            let rows = ChoiceTable::of(decision, 0, &ShellVoice).rows;
            of_status.extend(rows.iter().filter_map(|row| row.remedy.as_ref()?.to_act()));
        }
        of_why.extend(known.waiting.values().flatten().flat_map(|wait| wait.cause.list_acts()));
        let nodes = view.nodes.keys().map(|name| format!("node {name}"));
        let services = view.services.keys().map(|name| format!("service {name}"));
        let jobs = view.jobs.keys().map(|name| format!("job {name}"));
        let stuck = view.operations.values().filter(|operation| !operation.blocked.is_empty());
        let subjects = nodes
            .chain(services)
            .chain(jobs)
            .chain(stuck.map(|operation| format!("operation {}", operation.id)));
        for why in subjects.filter_map(|subject| explain_subject(&view, &subject)) {
            of_why.extend(why.next.iter().flat_map(|step| &step.condition).flat_map(Advises::list_acts));
        }
    }
    if world.ctx.has_bug(BugKind::AdviceForgetsRecovery) {
        of_why.clear();
    }
    let mut pieces: Vec<PieceOfAdvice> = Vec::new();
    for (source, acts) in [(CoverageEvent::AdviceOfStatus, of_status), (CoverageEvent::AdviceOfWhy, of_why)] {
        for act in acts {
            if pieces.iter().all(|piece| piece.act != act) {
                pieces.push(PieceOfAdvice { act, source, refused: None });
            }
        }
    }
    Reading {
        pieces,
        state: view.standing.quorum.then(|| known.state.clone()),
        waiting: known.waiting.keys().cloned().collect(),
    }
}

pub(super) fn read_refusal(request: usize, answer: &Answer) -> Vec<PieceOfAdvice> {
    let Err(Rejection::Refused { remedy, .. }) = &answer.result else { return Vec::new() };
    let piece = |act| PieceOfAdvice { act, source: CoverageEvent::AdviceOfRefusals, refused: Some(request) };
    remedy.list_acts().into_iter().map(piece).collect()
}
