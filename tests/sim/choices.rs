//! Judges advice and forecasts over a range of seeds, as `quorate sim --choices` does, without the need to build the
//! program. `QUORATE_SEED` is the first seed, and `QUORATE_COUNT` their number.

use quorate_sim::{ChoicesReport, try_choices};

pub(crate) fn read_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

#[test]
fn offered_choices_come_true() {
    let first = read_number("QUORATE_SEED", 1_000);
    let mut report = ChoicesReport::default();
    let mut panicked = Vec::new();
    for seed in first..first + read_number("QUORATE_COUNT", 13) {
        // One failed assertion of the planner must not cost the results of a long range.
        match std::panic::catch_unwind(|| try_choices(seed)) {
            Ok(of_seed) => report.add_report(of_seed),
            Err(_) => panicked.push(seed),
        }
    }
    println!("{}", report.format_text());
    assert!(panicked.is_empty(), "these seeds panicked: {panicked:?}");
    assert_eq!(report.violations.len(), 0, "the finds are printed above");
}
