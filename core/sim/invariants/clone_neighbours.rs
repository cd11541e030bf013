//! Checks that no other service waits for something that a clone has taken. The check of liveness sees the other ways in which
//! a clone could hold production up, because it has to pass while the clones exist.

use quorate_state::State;
use quorate_state::plan_report::{Plan, Refusal, Subject, WaitCause};

use crate::ground_truth::CheckResult;

pub(super) fn check_plan(state: &State, plan: &Plan) -> CheckResult {
    for (subject, lines) in plan.waiting.iter().filter(|_| !state.project_clones.is_empty()) {
        let Subject::Slot(slot) = subject else { continue };
        for line in lines.iter().filter(|_| state.find_clone_of(&slot.service).is_none()) {
            let WaitCause::NoNodeFits { refusals } = &line.cause else { continue };
            for (node, refusal) in refusals.iter() {
                if let Refusal::Taken(what, by) = refusal
                    && state.find_clone_of(&by.service).is_some()
                {
                    return Err(format!("{slot} waits for {what} on {node}, which {by} has"));
                }
            }
        }
    }
    Ok(())
}
