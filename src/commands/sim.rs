//! `quorate sim`: simulates clusters under faults in virtual time, generated from a seed. The same seed produces the
//! same run, byte for byte.

use std::fmt::Write;
use std::io::{IsTerminal, Read};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::{Args, ValueEnum};
use quorate_cli::output_format::{OutputFormat, print, print_json};
use quorate_host::standard_streams::{is_standard_stream, open_input};
use quorate_model::document;
use quorate_proto::error::ApiError;
use quorate_sim::report::SeedsReport;
use quorate_sim::{ChoicesReport, Scenario, ShrunkWorld, SimOptions, SimOutcome, Violation};
use serde_json::json;

use crate::commands::sim_cockpit;

/// The exit code for a violated invariant.
const VIOLATION_EXIT_CODE: u8 = 10;
/// The most violations that are printed in full. Further ones are only counted.
const MAX_PRINTED_VIOLATIONS: usize = 5;

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate sim --seeds 1..300            simulate 300 clusters
  quorate sim --seed 4711               play one simulation in the cockpit
  quorate sim --seed 4711 --transcript  print its full log
  quorate sim --seed 4711 --shrink      reduce a failure to a minimal scenario
  quorate sim --scenario split.yaml     run a scenario from a file
  quorate sim --choices --seeds 1..300  check the advice and forecasts of 300 incidents
  quorate sim --seeds 1..300 -o json

Exits with 10 if an invariant was violated or a scenario did not have its expected result.")]
pub(super) struct SimArgs {
    /// Simulate the cluster generated from this seed
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Simulate every seed from A to B, inclusive
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    seeds: Option<RangeInclusive<u64>>,
    /// Draw only this kind of cluster; by default, even seeds draw a site
    #[arg(long, conflicts_with_all = ["scenario", "previews", "cells", "choices"])]
    kind: Option<WorldKind>,
    /// Print the full log of the simulation
    #[arg(long, requires = "seed")]
    transcript: bool,
    /// Run a scenario: a file, a folder with a scenario.yaml, or `-` for stdin
    #[arg(long, value_name = "PATH", conflicts_with_all = ["seed", "seeds", "faults"])]
    scenario: Option<PathBuf>,
    /// Find a minimal set of faults that reproduces the violation, and print it as a scenario
    #[arg(long, requires = "seed", conflicts_with = "transcript")]
    shrink: bool,
    /// Print the outcome instead of playing it in the cockpit
    #[arg(long)]
    headless: bool,
    /// How many faults each run has
    #[arg(long, value_name = "N")]
    faults: Option<u32>,
    /// Check that --dry-run predicts what each command does; no faults are injected
    #[arg(long, conflicts_with_all = ["faults", "shrink", "scenario"])]
    previews: bool,
    /// Simulate a partition between a child cluster (a cell) and its parent cluster
    #[arg(long, conflicts_with_all = ["previews", "shrink", "scenario"])]
    cells: bool,
    /// Take each choice that is offered during an incident, and check that its forecast comes true
    #[arg(long, conflicts_with_all = ["previews", "cells", "faults", "shrink", "scenario", "transcript"])]
    choices: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum WorldKind {
    /// One to three hosts with Compose stacks, and every command of an operator
    Site,
    /// Three to five hosts with plain services, agents and upgrades
    Cluster,
}

fn parse_seeds(text: &str) -> Result<RangeInclusive<u64>, String> {
    let invalid = || format!("{text:?} is not two numbers such as 1..300");
    let (first, last) = text.split_once("..").ok_or_else(invalid)?;
    let first: u64 = first.parse().map_err(|_| invalid())?;
    let last: u64 = last.trim_start_matches('=').parse().map_err(|_| invalid())?;
    if first > last {
        return Err(format!("{first}..{last} is empty; the smaller seed comes first"));
    }
    Ok(first..=last)
}

pub(super) fn run_sim(args: &SimArgs, output: OutputFormat) -> Result<u8, ApiError> {
    if let Some(path) = &args.scenario {
        return run_scenario(path, args, output);
    }
    let seeds = match (&args.seed, &args.seeds) {
        (Some(seed), _) => *seed..=*seed,
        (None, Some(seeds)) => seeds.clone(),
        (None, None) => {
            return Err(ApiError::usage(
                "no seed given",
                "use --seed N for one run, --seeds A..B for many, or --scenario PATH",
            ));
        }
    };
    if args.choices {
        return run_choices(seeds, output);
    }
    let mut options = SimOptions { keep_transcript: args.transcript, ..SimOptions::default() };
    options.faults = args.faults.unwrap_or(options.faults);
    let options_of = |seed: u64| SimOptions {
        site: args.kind.map_or(seed.is_multiple_of(2), |kind| kind == WorldKind::Site),
        ..options.clone()
    };
    if let Some(seed) = args.seed.filter(|_| !args.previews && !args.cells) {
        let options = options_of(seed);
        if args.shrink {
            return shrink_seed(seed, &options, output);
        }
        if !args.transcript && should_play(args, output) {
            return report_outcome(sim_cockpit::play_simulation(seed, &options, &format!("seed {seed}"))?);
        }
    }
    let run = |seed| match (args.previews, args.cells) {
        (true, _) => quorate_sim::try_previews(seed, args.transcript),
        (_, true) => quorate_sim::run_cell(seed, &options),
        _ => quorate_sim::run(seed, &options_of(seed)),
    };
    let modes = [
        (args.previews, "--previews "),
        (args.cells, "--cells "),
        (args.kind == Some(WorldKind::Site), "--kind site "),
        (args.kind == Some(WorldKind::Cluster), "--kind cluster "),
    ];
    let mode = modes.into_iter().find(|(is_on, _)| *is_on);
    let again = format!("sim {}--seed", mode.map_or("", |(_, flag)| flag));
    let outcomes = run_seeds(seeds, run, output);
    let mut report = SeedsReport::default();
    let mut transcript = String::new();
    for outcome in outcomes {
        for line in &outcome.transcript {
            let _ = writeln!(transcript, "{line}");
        }
        report.add_outcome(outcome);
    }
    let violated = !report.violations.is_empty();
    match output {
        OutputFormat::Json => print_json(&report)?,
        OutputFormat::Table => print(&(transcript + &format_report(&report).replace("sim --seed", &again)))?,
    }
    Ok(if violated { VIOLATION_EXIT_CODE } else { 0 })
}

fn run_choices(seeds: RangeInclusive<u64>, output: OutputFormat) -> Result<u8, ApiError> {
    let mut report = ChoicesReport::default();
    for of_seed in run_seeds(seeds, quorate_sim::try_choices, output) {
        report.add_report(of_seed);
    }
    match output {
        OutputFormat::Json => print_json(&report)?,
        OutputFormat::Table => print(&report.format_text())?,
    }
    Ok(if report.violations.is_empty() { 0 } else { VIOLATION_EXIT_CODE })
}

/// True if the simulation should be played in the cockpit, which needs a terminal.
fn should_play(args: &SimArgs, output: OutputFormat) -> bool {
    let terminal = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    !args.headless && output == OutputFormat::Table && terminal
}

/// Returns a scenario's short name: its folder's name for a `scenario.yaml`, and otherwise the file's stem.
fn scenario_name(file: &Path) -> String {
    let usual = file.file_name().is_some_and(|name| name == "scenario.yaml");
    let folder = file.parent().and_then(Path::file_name).filter(|_| usual);
    let name = folder.or_else(|| file.file_stem()).unwrap_or(file.as_os_str());
    name.to_string_lossy().into_owned()
}

/// Prints the outcome of a simulation that was played to its end, and returns the exit code.
fn report_outcome(outcome: Option<SimOutcome>) -> Result<u8, ApiError> {
    let Some(SimOutcome { violations, unmet, .. }) = outcome else { return Ok(0) };
    for violation in &violations {
        let Violation { invariant, at_ms, detail, .. } = violation;
        print(&format!("VIOLATION of {invariant} at {at_ms} ms: {detail}\n"))?;
    }
    for unmet in &unmet {
        print(&format!("NOT AS EXPECTED {unmet}\n"))?;
    }
    Ok(if violations.is_empty() && unmet.is_empty() { 0 } else { VIOLATION_EXIT_CODE })
}

fn run_scenario(path: &Path, args: &SimArgs, output: OutputFormat) -> Result<u8, ApiError> {
    let file =
        if !is_standard_stream(path) && path.is_dir() { path.join("scenario.yaml") } else { path.to_owned() };
    let shown = file.display();
    let usage_error = |message: String, remedy: &str| ApiError::usage(message, remedy);
    let mut bytes = Vec::new();
    let read = open_input(&file)
        .and_then(|opened| opened.take(document::MAX_DOCUMENT_BYTES as u64 + 1).read_to_end(&mut bytes));
    read.map_err(|error| {
        usage_error(format!("{shown} cannot be read: {error}"), "name a scenario's file or folder")
    })?;
    let refused = |errors: String| usage_error(format!("{shown}: {errors}"), "fix the file; nothing was run");
    let text = document::decode_text(&bytes).map_err(|error| refused(error.to_string()))?;
    let scenario = Scenario::parse(&text).map_err(|errors| refused(errors.to_string()))?;
    if should_play(args, output) {
        return report_outcome(sim_cockpit::play_simulation(
            scenario.seed,
            &scenario.to_options(),
            &scenario_name(&file),
        )?);
    }
    let outcome = quorate_sim::run(scenario.seed, &scenario.to_options());
    let passed = outcome.violations.is_empty() && outcome.unmet.is_empty();
    match output {
        OutputFormat::Json => print_json(&json!({
            "about": scenario.about,
            "seed": scenario.seed,
            "violations": outcome.violations,
            "unmet": outcome.unmet,
            "story": outcome.story,
        }))?,
        OutputFormat::Table => print(&scenario.format_log(&outcome))?,
    }
    Ok(if passed { 0 } else { VIOLATION_EXIT_CODE })
}

/// Finds the smallest scenario that reproduces this seed's violation.
fn shrink_seed(seed: u64, options: &SimOptions, output: OutputFormat) -> Result<u8, ApiError> {
    let Some(ShrunkWorld { scenario, violation, drawn, runs }) = quorate_sim::shrink_world(seed, options)
    else {
        match output {
            OutputFormat::Json => print_json(&json!({ "seed": seed, "scenario": null, "violations": [] }))?,
            OutputFormat::Table => {
                print(&format!("seed {seed} breaks no invariant: there is nothing to shrink\n"))?;
            }
        }
        return Ok(0);
    };
    let left = scenario.steps.len();
    match output {
        OutputFormat::Json => print_json(&json!({
            "seed": seed, "drawn": drawn, "left": left, "runs": runs,
            "scenario": scenario.to_yaml(), "violations": [violation],
        }))?,
        OutputFormat::Table => print(&format!(
            "# {left} of {drawn} faults are left, after {runs} worlds. Save this and play it: quorate sim --scenario FILE\n\
             # {} at {} ms: {}\n{}",
            violation.invariant,
            violation.at_ms,
            violation.detail,
            scenario.to_yaml()
        ))?,
    }
    Ok(VIOLATION_EXIT_CODE)
}

/// Runs every seed, on all processors; the outcomes come in the order of the seeds.
fn run_seeds<T: Send>(
    seeds: RangeInclusive<u64>,
    run: impl Fn(u64) -> T + Sync,
    output: OutputFormat,
) -> Vec<T> {
    let (first, last) = seeds.into_inner();
    let next = AtomicU64::new(first);
    let outcomes = Mutex::new(Vec::new());
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let shows_progress = output == OutputFormat::Table && std::io::stderr().is_terminal();
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed > last || seed < first {
                        break;
                    }
                    let outcome = run(seed);
                    // If a worker panics, the others still finish their seeds.
                    let mut outcomes = outcomes.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                    outcomes.push((seed, outcome));
                    if shows_progress && outcomes.len() % 10 == 0 {
                        show_progress(&format!("\r{} of {} seeds", outcomes.len(), last - first + 1));
                    }
                }
            });
        }
    });
    if shows_progress {
        show_progress("\r\x1b[K");
    }
    let mut outcomes = outcomes.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    outcomes.sort_by_key(|(seed, _)| *seed);
    outcomes.into_iter().map(|(_, outcome)| outcome).collect()
}

fn format_report(report: &SeedsReport) -> String {
    let SeedsReport { seeds, steps, virtual_ms, violations, .. } = report;
    let mut text = format!(
        "{seeds} seeds, {steps} steps, {} of virtual time, {} violations\n",
        quorate_cli::table::format_duration(*virtual_ms),
        violations.len()
    );
    text.push_str(&report.format_counts());
    for violation in violations.iter().take(MAX_PRINTED_VIOLATIONS) {
        let _ = writeln!(
            text,
            "\nVIOLATION of {} in seed {} at step {} ({} ms): {}",
            violation.invariant, violation.seed, violation.step, violation.at_ms, violation.detail
        );
        for line in &violation.last {
            let _ = writeln!(text, "    {line}");
        }
        let _ = writeln!(text, "  again: quorate sim --seed {} --transcript", violation.seed);
    }
    text
}

/// Overwrites the progress line.
fn show_progress(text: &str) {
    let _ = std::io::Write::write_all(&mut std::io::stderr(), text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_of_seeds_includes_both_ends() {
        assert_eq!(parse_seeds("3..5"), Ok(3..=5));
        assert_eq!(parse_seeds("7..=7"), Ok(7..=7));
        for bad in ["", "3", "5..3", "a..b", "-1..2"] {
            assert!(parse_seeds(bad).is_err(), "{bad:?} was taken");
        }
    }

    #[test]
    fn outcomes_come_in_the_order_of_their_seeds() {
        let options = SimOptions { faults: 1, faults_ms: 1_000, ..SimOptions::default() };
        let outcomes = run_seeds(4..=9, |seed| quorate_sim::run(seed, &options), OutputFormat::Json);
        let order: Vec<u64> = outcomes.iter().map(|outcome| outcome.seed).collect();
        assert_eq!(order, [4, 5, 6, 7, 8, 9]);
    }
}
