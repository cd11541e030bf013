//! Runs a range of sites, as `quorate sim --kind site` does, without the need to build the program. `QUORATE_SEED` is the
//! first seed, and `QUORATE_COUNT` their number. A single site also prints its story, or with `QUORATE_TRANSCRIPT=1` its full log.

use quorate_sim::report::SeedsReport;
use quorate_sim::{SimOptions, run};

use crate::choices::read_number;

#[test]
fn drawn_sites_break_no_invariant() {
    let first = read_number("QUORATE_SEED", 1_000);
    let count = read_number("QUORATE_COUNT", 2);
    let keep_transcript = read_number("QUORATE_TRANSCRIPT", 0) == 1;
    let story = count == 1 && !keep_transcript;
    let options = SimOptions { site: true, story, keep_transcript, ..SimOptions::default() };
    let mut report = SeedsReport::default();
    let mut panicked = Vec::new();
    for seed in first..first + count {
        // One failed assertion of the planner must not cost the results of a long range.
        let Ok(outcome) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run(seed, &options)))
        else {
            panicked.push(seed);
            continue;
        };
        for line in outcome.story.iter().map(ToString::to_string).chain(outcome.transcript.clone()) {
            println!("{line}");
        }
        for found in &outcome.violations {
            println!("seed {seed} breaks {} at {} ms: {}", found.invariant, found.at_ms, found.detail);
        }
        report.add_outcome(outcome);
    }
    println!("{} sites, {} violations\n{}", report.seeds, report.violations.len(), report.format_counts());
    assert!(panicked.is_empty(), "these seeds panicked: {panicked:?}");
    assert_eq!(report.violations.len(), 0, "the finds are printed above");
}
