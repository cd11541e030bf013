//! Shows whether the backups of a project are proven, and makes a problem of a proof that has failed.

use quorate_model::ids::{GroupName, SlotId};
use quorate_model::project_clone::ClonePurpose;
use quorate_model::text::clean_line;
use quorate_state::{CloneStage, ProjectClone, ProjectProofs, State};

use crate::model::clones::ProofView;
use crate::trouble::problem::{Problem, ProblemKind};

/// Empty unless the slot is the stack of a project that is no clone.
pub(crate) fn build_proof(state: &State, slot: &SlotId) -> ProofView {
    let project = state.find_slot_project(slot).filter(|it| !state.project_clones.contains_key(*it));
    let Some(project) = project else { return ProofView::default() };
    let ProjectProofs { is_requested, last, last_passed } =
        state.proofs.get(project).cloned().unwrap_or_default();
    let is_proving = |clone: &ProjectClone| {
        clone.order.purpose == ClonePurpose::Proof
            && clone.stage == CloneStage::Open
            && clone.order.original == *project
    };
    // Backups that are read from another project are proven with that project.
    let schedule = state
        .proof_schedule
        .as_ref()
        .filter(|_| state.backup_policy(slot).is_some_and(|policy| policy.from.is_none()));
    ProofView {
        is_running: is_requested || state.project_clones.values().any(is_proving),
        last,
        last_passed,
        schedule: schedule.map(|setting| setting.schedule.clone()),
    }
}

pub(crate) fn list_proof_problems(state: &State) -> impl Iterator<Item = Problem> {
    state.proofs.iter().filter_map(|(project, proofs)| find_problem(state, project, proofs))
}

fn find_problem(state: &State, project: &GroupName, proofs: &ProjectProofs) -> Option<Problem> {
    let proof = proofs.last.as_ref().filter(|proof| proof.was_tried)?;
    let why = clean_line(proof.failure.as_ref()?);
    // Without backups no proof could pass, so the problem would never end.
    let stack = state.find_project_slot(project).filter(|slot| state.backup_policy(slot).is_some())?.service;
    let cause = format!("The backup {} of {project} has failed its proof: {why}", proof.backup);
    let problem = Problem::of_service(&stack, ProblemKind::FailedProof, cause);
    let remedy = format!("remove the cause, and run: quorate backups {project} --prove");
    Some(problem.with_key(format!("service/{stack}/proof")).with_remedy(remedy))
}
