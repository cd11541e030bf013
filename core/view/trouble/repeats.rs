//! Decides when trouble that comes and goes is a problem between its attacks too. Its alert then
//! notifies, even if each attack is shorter than `notify.after`.

use std::collections::BTreeMap;
use std::fmt;

use quorate_model::units::{Millis, WallMs};

use crate::model::cluster::ClusterView;
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};
use crate::trouble::problem_log::EndedProblem;
use crate::wording::phrases::round_for_display;

/// Attacks that are further apart than this are unrelated.
pub(crate) const LONGEST_GAP: Millis = Millis(3_600_000);
const MIN_ATTACKS: u32 = 3;
/// A series is over once this many attacks have failed to come. A fixed time would either miss a slow leak, or wake
/// somebody for a program that failed a few times in its first seconds.
const MISSED_ATTACKS: u64 = 3;
/// One late answer makes an engine unavailable until its next survey. On a busy host that happens now and then, so it
/// takes more outages of this length to make a problem.
const BRIEF_OUTAGE: Millis = Millis(10_000);
const MIN_BRIEF_OUTAGES: u32 = 10;
/// A few attacks leave nothing to do once they are over. They are a problem for just long enough to notify.
const AFTERMATH: Millis = Millis(60_000);
/// After this many attacks within [`LONGEST_GAP`], the next one is expected, so the problem lasts until the series is over.
const MIN_CHRONIC_ATTACKS: usize = 10;

/// Attacks that have followed one another.
pub(crate) struct Series {
    pub count: u32,
    pub first: WallMs,
    last: WallMs,
}

impl Series {
    /// Returns the series that is not over yet, if any. Each time comes with a number of attacks, the oldest first.
    pub fn find_ongoing(attacks: &[(WallMs, u32)], now: WallMs) -> Option<Self> {
        let newest =
            attacks.chunk_by(|(one, _), (next, _)| next.duration_since(*one) < LONGEST_GAP).next_back()?;
        let count = newest.iter().map(|(_, count)| *count).fold(0, u32::saturating_add);
        if count < MIN_ATTACKS {
            return None;
        }
        let series = Self { count, first: newest.first()?.0, last: newest.last()?.0 };
        let usual_gap = series.last.duration_since(series.first).0 / u64::from(count - 1);
        (now.duration_since(series.last) < LONGEST_GAP.min(Millis(usual_gap * MISSED_ATTACKS)))
            .then_some(series)
    }
}

impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let span = round_for_display(self.last.duration_since(self.first));
        write!(f, "{} times in {}", self.count, span.format_rounded())
    }
}

/// True for the kinds that planned work never causes, not even for a moment.
fn is_counted(kind: &ProblemKind) -> bool {
    matches!(
        kind,
        ProblemKind::NodeLost
            | ProblemKind::Engine
            | ProblemKind::Disk
            | ProblemKind::Plugin
            | ProblemKind::Parent
            | ProblemKind::Withdrawn
    )
}

fn is_brief_engine_outage(ended: &EndedProblem) -> bool {
    ended.problem.kind == ProblemKind::Engine
        && ended.problem.since.is_some_and(|since| ended.ended_at.duration_since(since) < BRIEF_OUTAGE)
}

/// True if the attack began when a node or the quorum was lost or came back, which is then its probable cause.
fn is_side_effect(view: &ClusterView, attack: &Problem) -> bool {
    let is_absence =
        |problem: &Problem| matches!(problem.kind, ProblemKind::NodeLost | ProblemKind::NoQuorum);
    let Some(began) = attack.since.filter(|_| !is_absence(attack)) else { return false };
    let is_near = |at: WallMs| at.0.abs_diff(began.0) < AFTERMATH.0;
    let log = &view.problem_log;
    log.open.iter().any(|open| is_absence(open) && open.since.is_some_and(is_near))
        || log.ended.iter().any(|ended| {
            is_absence(&ended.problem)
                && (is_near(ended.ended_at) || ended.problem.since.is_some_and(is_near))
        })
}

/// Lists the problems that keep coming back, by the view's record.
pub(crate) fn list_recurring_problems(view: &ClusterView) -> Vec<Problem> {
    let mut by_problem: BTreeMap<(&str, &str), Vec<&EndedProblem>> = BTreeMap::new();
    for ended in
        view.problem_log.ended.iter().filter(|ended| is_counted(&ended.problem.kind) && !ended.problem.quiet)
    {
        by_problem.entry((&ended.problem.key, ended.problem.kind.as_str())).or_default().push(ended);
    }
    let recurring = by_problem.values().filter_map(|all| {
        let last = &all.last()?.problem;
        // Draining a node or deploying a service is how an operator deals with it.
        let start = match &last.subject {
            ProblemSubject::Node(node) if view.nodes.get(node)?.drained => return None,
            ProblemSubject::Service(name) => view
                .services
                .get(name)
                .filter(|service| !service.stopped)?
                .versions
                .first()
                .map(|newest| newest.at),
            _ => None,
        };
        let own =
            all.iter().filter(|ended| ended.problem.since >= start && !is_side_effect(view, &ended.problem));
        let attacks: Vec<(WallMs, u32)> = own.map(|ended| (ended.ended_at, 1)).collect();
        let series = Series::find_ongoing(&attacks, view.at)?;
        let recent = attacks.iter().filter(|(at, _)| series.last.duration_since(*at) < LONGEST_GAP);
        if view.at.duration_since(series.last) >= AFTERMATH && recent.count() < MIN_CHRONIC_ATTACKS {
            return None;
        }
        let serious =
            all.iter().filter(|ended| ended.ended_at >= series.first && !is_brief_engine_outage(ended));
        if series.count < MIN_BRIEF_OUTAGES && serious.count() < MIN_ATTACKS as usize {
            return None;
        }
        let cause = match (&last.kind, &last.subject) {
            (ProblemKind::NodeLost, ProblemSubject::Node(node)) => {
                format!("{node} was lost and came back {series}")
            }
            _ => format!("This has come and gone {series}: {}", last.cause),
        };
        let problem = Problem::new(&last.key, last.subject.clone(), ProblemKind::Recurring, cause);
        // A remedy ends an attack. Between attacks it is useless or harmful, such as keeping a live node off.
        let ongoing =
            view.problem_log.open.iter().find(|open| open.key == last.key && open.kind == last.kind);
        Some(
            Problem { remedy: ongoing.and_then(|open| open.remedy.clone()), ..problem }
                .with_count(series.count)
                .with_start(series.first),
        )
    });
    recurring.collect()
}
