//! Benchmarks the cockpit.
//!
//! Measures the frame time of each screen for a large in-memory cluster. On a terminal attached to a demo, also
//! measures the first paint, the latency of a key press, and the output while nobody types.

use std::fmt::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use crossterm::event::KeyCode;
use quorate_detect::detect;
use quorate_host::progress::print_progress;
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_paint::terminal::Painter;
use quorate_paint::theme::TerminalEnv;
use quorate_plan::Planner;
use quorate_trends::{HostPoint, ServicePoint, TrendQuery, Trends};
use quorate_tui::{App, CockpitRequest, CockpitSettings, Msg, paint_app, update};
use quorate_view::{ClusterHistory, MorningFacts, SAMPLE_INTERVAL, ViewBuilder};
use serde::Serialize;

use super::cockpit_terminal::{SCREEN_SIZE, TerminalFigures, measure_terminals};
use super::model_cluster::{ModelCluster, age_report, node_name, report_of};
use super::report::percentiles;
use super::scale::{settle_cluster, to_ms, view_of};
use super::trend_week::{TrendWeekFigures, measure_trend_week};

const INSTANCES_PER_NODE: usize = 50;
const FRAMES: usize = 300;

/// Arguments of `quorate bench cockpit`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate bench cockpit")]
pub struct BenchCockpitArgs {
    /// Number of nodes in the in-memory cluster, with 50 instances each
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(1..=2_000))]
    nodes: u16,
    /// How long to count the output of an idle cockpit; 0s measures only frames
    #[arg(long, default_value = "60s", value_name = "TIME")]
    time: Millis,
    /// The build of Quorate to run on the terminal [default: this one]
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
struct FrameFigures {
    screen: &'static str,
    /// From a key to the encoded bytes: median and 99th percentile.
    frame_ms: [f64; 2],
    /// The time to process a view in which one node's load changed: median and 99th percentile.
    view_ms: [f64; 2],
}

#[derive(Debug, Serialize)]
pub(super) struct CockpitReport {
    nodes: u16,
    frames: Vec<FrameFigures>,
    /// The time to forecast the loss of one node.
    forecast_ms: f64,
    graphs: Option<TrendWeekFigures>,
    terminals: Vec<TerminalFigures>,
}

impl CockpitReport {
    pub(super) fn format_text(&self) -> String {
        let mut text =
            format!("{:<18}  frame p50   p99   new view p50   p99 (ms)\n", format!("{} nodes", self.nodes));
        for FrameFigures { screen, frame_ms: [frame, slow_frame], view_ms: [view, slow_view] } in &self.frames
        {
            let _ = writeln!(text, "{screen:<18}{frame:>11.2}{slow_frame:>6.2}{view:>15.2}{slow_view:>6.2}");
        }
        let slowest = self.frames.iter().max_by(|one, other| one.frame_ms[1].total_cmp(&other.frame_ms[1]));
        if let Some(FrameFigures { screen, frame_ms: [_, slow_frame], .. }) = slowest {
            let _ = writeln!(text, "the slowest screen: {screen}, with {slow_frame:.2} ms a frame at p99");
        }
        let _ = writeln!(text, "the forecast of one node's death: {:.1} ms", self.forecast_ms);
        text.extend(self.graphs.as_ref().map(TrendWeekFigures::format_line));
        if !self.terminals.is_empty() {
            text.push_str(
                "\non a terminal          first paint  first data  key p50   p99 (ms)  idle bytes a second\n",
            );
        }
        for TerminalFigures { name, first_paint_ms, first_data_ms, key_ms: [key, slow_key], idle_bytes_s } in
            &self.terminals
        {
            let _ = writeln!(
                text,
                "{name:<23}{first_paint_ms:>11.0}{first_data_ms:>12.0}{key:>9.2}{slow_key:>6.2}{idle_bytes_s:>26.1}"
            );
        }
        text
    }
}

pub(super) fn measure_cockpit(args: &BenchCockpitArgs) -> anyhow::Result<CockpitReport> {
    print_progress(&format!("{} nodes with {INSTANCES_PER_NODE} instances each", args.nodes));
    let mut cluster = ModelCluster::new(args.nodes.into())?;
    cluster.report_all(None);
    cluster.deploy(usize::from(args.nodes) * INSTANCES_PER_NODE)?;
    settle_cluster(&mut cluster)?;
    let (frames, forecast_ms) = measure_frames(cluster)?;
    let program = args.program.clone().map_or_else(std::env::current_exe, Ok)?;
    let terminals = if args.time.0 == 0 {
        Vec::new()
    } else {
        measure_terminals(&program, Duration::from_millis(args.time.0))?
    };
    let graphs = (args.time.0 > 0).then(measure_trend_week).transpose()?;
    Ok(CockpitReport { nodes: args.nodes, frames, forecast_ms, graphs, terminals })
}

fn time_work<T>(took: &mut Vec<f64>, work: impl FnOnce() -> T) -> T {
    let started_at = Instant::now();
    let done = work();
    took.push(to_ms(started_at.elapsed()));
    done
}

fn measure_frames(mut cluster: ModelCluster) -> anyhow::Result<(Vec<FrameFigures>, f64)> {
    let verdicts = detect(&cluster.observed, &cluster.state);
    let mut history = ClusterHistory::default();
    let mut planner = Planner::default();
    let mut forecasts = Vec::new();
    (0..150).for_each(|at| {
        history.record_sample(BootMs(at * SAMPLE_INTERVAL.0), &cluster.state, &cluster.observed, &verdicts);
    });
    let mut forecast = |node| {
        time_work(&mut forecasts, || {
            planner.forecast_loss(&cluster.state, &cluster.observed, &verdicts, node)
        })
    };
    // All nodes are alike, so the forecasts of a few stand in for the others.
    let some: Vec<_> =
        cluster.state.nodes.keys().take(11).filter_map(|node| forecast(node).map(Arc::new)).collect();

    let terminal_env =
        TerminalEnv { colorterm: "truecolor".into(), locale: "C.UTF-8".into(), ..TerminalEnv::default() };
    let mut app = App::new(CockpitSettings { terminal_env, ..CockpitSettings::default() })?;
    let mut painter = Painter::new(std::io::sink(), SCREEN_SIZE.0, SCREEN_SIZE.1);
    let mut builder = ViewBuilder::default();
    update(&mut app, Msg::Resize(SCREEN_SIZE.0, SCREEN_SIZE.1));
    let mut figures = Vec::new();
    let mut view = Arc::new(view_of(&cluster, &mut builder, None));
    let mut now_ms = 0;
    update(&mut app, Msg::View(view.clone()));
    for (screen, key) in [("home", '1'), ("nodes", '2'), ("services", '3'), ("events", '5')] {
        update(&mut app, Msg::Key(KeyCode::Char(key).into()));
        let mut frames = Vec::new();
        let mut views = Vec::new();
        for frame in 0..FRAMES {
            now_ms += 100;
            app.set_now(now_ms);
            let report = report_of(&cluster.state, &node_name(frame % cluster.state.nodes.len()));
            cluster.receive_report(age_report(&report, BootMs(now_ms)));
            view = Arc::new(view_of(&cluster, &mut builder, Some(&view)));
            time_work(&mut views, || update(&mut app, Msg::View(view.clone())));
            for request in app.take_queries() {
                if let CockpitRequest::Outlook(query) = request {
                    let mut outlook = history.look_back(&query);
                    outlook.losses =
                        cluster.state.nodes.keys().cloned().zip(some.iter().cloned().cycle()).collect();
                    outlook.morning = MorningFacts::gather(
                        &cluster.state,
                        &cluster.observed,
                        &query.services,
                        &query.nodes,
                        view.at,
                    );
                    update(&mut app, Msg::Outlook(Ok(Arc::new(outlook))));
                } else if let CockpitRequest::Trends { id, query } = request {
                    update(
                        &mut app,
                        Msg::Trends { id, outcome: Ok(Arc::new(make_up_trends(query, view.at))) },
                    );
                }
            }
            time_work(&mut frames, || {
                update(&mut app, Msg::Key(KeyCode::Down.into()));
                paint_app(&mut painter, &app)
            })?;
        }
        figures.push(FrameFigures { screen, frame_ms: percentiles(frames), view_ms: percentiles(views) });
    }
    Ok((figures, percentiles(forecasts)[0]))
}

/// Fills every point, so that the frames include the cost of full graphs.
fn make_up_trends(query: TrendQuery, now: WallMs) -> Trends {
    let length = query.span.length().0;
    let step_ms = length.checked_div(u64::from(query.points)).unwrap_or(0).max(query.span.step().0);
    let levels = || (0..length / step_ms).map(|index| (index * 7 % 100) as u8);
    let service = Vec::from_iter(levels().map(u32::from).map(|level| {
        let requests = u64::from(level) * 100;
        Some(ServicePoint {
            seconds: 60,
            requests,
            errors: requests / 1_000,
            p95_ms: Some(level),
            cpu: Some(level),
            memory: Some(level),
        })
    }));
    let host = Vec::from_iter(levels().map(|level| {
        Some(HostPoint {
            cpu_percent: level,
            memory_percent: level,
            disk_used_mib: 500,
            disk_size_mib: 1_000,
        })
    }));
    Trends {
        from: WallMs(now.0.saturating_sub(length)),
        step_ms,
        subjects: query.subjects.into_iter().map(|subject| (subject.name, service.clone())).collect(),
        nodes: query.nodes.into_iter().map(|node| (node, host.clone())).collect(),
        marks: Vec::new(),
    }
}
