//! Finds the problems of a service that the state of its instances does not show, and puts them into its row.

use std::cmp::Reverse;
use std::sync::Arc;

use quorate_model::observation::Health;
use quorate_state::event::Severity;

use crate::context::ViewContext;
use crate::model::cluster::{InstanceView, NextStepView, ServiceView};
use crate::model::data::DataView;
use crate::trouble::problem::{Problem, ProblemKind};
use crate::trouble::problems::find_state_problem;
use crate::wording::words::VerdictWord;

/// A finder words its causes without the name of the service in front.
type Finder = fn(&ViewContext<'_>, &ServiceView, &[Arc<InstanceView>], &[Arc<DataView>]) -> Vec<Problem>;

const FINDERS: &[Finder] = &[
    crate::trouble::host_units::list_unit_problems,
    crate::trouble::second_copies::list_second_copies,
    crate::services::failures::find_failure_problems,
    crate::network::fronts::list_front_problems,
    crate::network::probe_findings::list_probe_problems,
    crate::network::certificates::list_certificate_problems,
];

/// Lists the problems of an otherwise complete row, and has its verdict and its explanation follow them.
pub(crate) fn add_problems(
    ctx: &ViewContext<'_>,
    row: &mut ServiceView,
    instances: &[Arc<InstanceView>],
    data: &[Arc<DataView>],
) {
    crate::network::fronts::add_outdated_front(ctx, row);
    crate::network::fronts::add_maintenance(row);
    row.sites = crate::sites::judge_sites(ctx, row, instances);
    if !ctx.can_decide() {
        return;
    }
    let mut found: Vec<Problem> = FINDERS.iter().flat_map(|find| find(ctx, row, instances, data)).collect();
    crate::sites::add_site_problems(row, &mut found);
    let is_site_down = row.find_down_site().is_some();
    // A health check that restarts nothing leaves no exits to count.
    let is_withdrawn =
        row.spec.health.withdraws && instances.iter().any(|it| it.observed && it.health == Health::Unhealthy);
    let of_state = find_state_problem(row);
    row.problems.extend(
        of_state.map(|it| if is_withdrawn { Problem { kind: ProblemKind::Withdrawn, ..it } } else { it }),
    );
    for mut problem in found {
        let verdict = &mut row.verdict;
        let why = Arc::make_mut(&mut row.why);
        // A line may be cut off, so the worst trouble comes first.
        if verdict.level < problem.level {
            verdict.level = problem.level;
            let is_down = problem.level == Severity::Critical
                && !problem.kind.is_double_run()
                && (is_site_down || !problem.kind.is_of_site());
            verdict.word = if is_down { VerdictWord::Down } else { VerdictWord::Degraded };
            verdict.sentence = format!("{}; {}", problem.cause, verdict.sentence);
            why.verdict = format!("{}: {}", row.name, verdict.sentence);
        } else {
            why.because.insert(0, problem.cause.clone());
        }
        why.next.extend(problem.remedy.clone().map(|what| NextStepView {
            what,
            when_ms: None,
            condition: None,
        }));
        problem.cause = format!("{}: {}", row.name, problem.cause);
        row.problems.push(problem);
    }
    row.problems.sort_by_key(|problem| Reverse(problem.level));
}
