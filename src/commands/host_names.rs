//! Says whether the names of services work on this host, for `doctor`, `init` and `join`.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_cli::output_format::print_note;
use quorate_model::names::{NAME_SUFFIX, RANGE_SETTING, USUAL_RANGES};
use quorate_names::{NameStatus, NameTrouble, choose_range};
use quorate_view::{NodeView, Problem, ProblemKind};

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a sentence and a remedy, which is empty if all is well.
pub(super) fn describe_names(status: Option<&NameStatus>) -> (String, String) {
    match status {
        None => (
            "this node does not give its host the names of services".to_owned(),
            "to have them, set service.names: true in its file".to_owned(),
        ),
        Some(NameStatus { trouble: Some(trouble), .. }) => trouble.explain(),
        Some(NameStatus { range: Some(range), .. }) => {
            (format!("services answer as NAME{NAME_SUFFIX}, at addresses in {range}"), String::new())
        }
        Some(_) => (
            "this cluster gives its services no names".to_owned(),
            format!(
                "to have them: quorate settings set {RANGE_SETTING}={}",
                choose_range().unwrap_or(USUAL_RANGES[0])
            ),
        ),
    }
}

/// Returns the cluster's problems with this node's host, each with its heading in `doctor`.
pub(super) fn list_host_problems(node: &NodeView) -> Vec<(&'static str, Problem)> {
    let headed = node.problems.iter().filter_map(|problem| match problem.kind {
        ProblemKind::BrokenNames => Some(("names", problem.clone())),
        ProblemKind::BrokenEgress => Some(("egress", problem.clone())),
        ProblemKind::LowDisk => Some(("room", problem.clone())),
        ProblemKind::LowMemory => Some(("memory", problem.clone())),
        _ => None,
    });
    headed.collect()
}

/// Waits for an installed node's first attempt, and prints what keeps the names from working.
pub(super) fn mention_name_trouble(dir: &Path, pid: u32) {
    let deadline = Instant::now() + STATUS_TIMEOUT;
    while NameStatus::read(dir, pid).is_none() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(50));
    }
    let trouble = NameStatus::read(dir, pid).and_then(|status| status.trouble);
    if let Some((text, remedy)) = trouble.as_ref().map(NameTrouble::explain) {
        print_note(&format!("note: {text}; {remedy}"));
    }
}
