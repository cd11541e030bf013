//! Measures how the cost of the planner, the view and `reconcile` grows with the size of the cluster.
//!
//! The clusters exist only in memory; no node process, disk or network is involved.
//! A release build gave these figures with 50 instances on each node:
//!
//! | | 100 nodes | 300 nodes | 1,000 nodes |
//! | --- | --- | --- | --- |
//! | instances placed in a second | 43,000 | 66,000 | 55,000 |
//! | a pass with nothing to do | 0.05 ms | 0.14 ms | 0.44 ms |
//! | a pass after one service changed | 0.6 ms | 1.1 ms | 2.6 ms |
//! | a pass after one node was lost | 6 ms | 12 ms | 22 ms |
//! | the first view | 53 ms | 187 ms | 660 ms |
//! | the view of one change | 0.16 ms | 0.25 ms | 0.51 ms |

use std::collections::BTreeSet;
use std::fmt::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use quorate_detect::detect;
use quorate_formats::stored::Stored;
use quorate_host::progress::print_progress;
use quorate_model::lease::Lease;
use quorate_model::observation::Health;
use quorate_model::spec::ServiceSpec;
use quorate_model::units::{Millis, WallMs};
use quorate_plan::plan;
use quorate_reconcile::reconcile;
use quorate_state::command::Command;
use quorate_view::delta::diff_views;
use quorate_view::{ClusterKind, ClusterView, ViewBuilder, ViewInput};
use serde::Serialize;

use super::model_cluster::{ModelCluster, age_report, node_name, report_of};
use super::report::median;

/// The number of timed passes; their median is reported.
const PASSES: usize = 21;
/// The maximum number of planning passes for one change.
const MOST_PASSES: usize = 100;

#[derive(Debug, Clone, PartialEq, Serialize)]
struct ScaleRow {
    nodes: usize,
    instances: usize,
    /// Instances planned and applied per second, from an empty cluster to a full one.
    placed_s: f64,
    /// Instances per second, counting only the time in `apply`.
    applied_s: f64,
    /// An incremental planning pass with nothing to do.
    idle_pass_ms: f64,
    /// A full, non-incremental planning pass with nothing to do.
    full_pass_ms: f64,
    /// A pass after one heartbeat with new loads.
    heartbeat_ms: f64,
    /// All planning and applying after one service is scaled up by one instance.
    changed_service_ms: f64,
    /// All planning and applying from the loss of a node until the planner has nothing left to do.
    lost_node_ms: f64,
    /// The view after the health of one instance changed.
    view_ms: f64,
    /// The bytes sent to a watcher for that change.
    view_bytes: usize,
    /// Building the first view, without any cached rows.
    first_view_ms: f64,
    /// One pass of `reconcile` on one node.
    reconcile_ms: f64,
    /// The encoded size of one node's report.
    report_bytes: usize,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct ScaleReport {
    rows: Vec<ScaleRow>,
}

impl ScaleReport {
    pub(super) fn format_text(&self) -> String {
        let mut text = String::new();
        let mut add_line = |name: &str, decimals: usize, figure: fn(&ScaleRow) -> f64| {
            let figures: Vec<String> =
                self.rows.iter().map(|row| format!("{:>11.decimals$}", figure(row))).collect();
            let _ = writeln!(text, "{name:<30}{}", figures.concat());
        };
        add_line("nodes", 0, |row| row.nodes as f64);
        add_line("instances", 0, |row| row.instances as f64);
        add_line("placed a second", 0, |row| row.placed_s);
        add_line("  by apply alone", 0, |row| row.applied_s);
        add_line("idle pass, ms", 2, |row| row.idle_pass_ms);
        add_line("  by a look at everything", 2, |row| row.full_pass_ms);
        add_line("pass after a heartbeat, ms", 2, |row| row.heartbeat_ms);
        add_line("one service changed, ms", 2, |row| row.changed_service_ms);
        add_line("one node lost, ms", 2, |row| row.lost_node_ms);
        add_line("first view, ms", 2, |row| row.first_view_ms);
        add_line("view of one change, ms", 2, |row| row.view_ms);
        add_line("  bytes to a watcher", 0, |row| row.view_bytes as f64);
        add_line("reconcile, ms", 2, |row| row.reconcile_ms);
        add_line("report of a node, bytes", 0, |row| row.report_bytes as f64);
        text
    }
}

/// Measures one cluster of each size.
pub(super) fn measure_scale(
    sizes: &[usize],
    per_node: usize,
    has_relations: bool,
) -> anyhow::Result<ScaleReport> {
    let mut rows = Vec::new();
    for &nodes in sizes {
        print_progress(&format!("{nodes} nodes with {per_node} instances each"));
        rows.push(measure_size(nodes, per_node, has_relations)?);
    }
    Ok(ScaleReport { rows })
}

fn measure_size(nodes: usize, per_node: usize, has_relations: bool) -> anyhow::Result<ScaleRow> {
    let mut cluster = ModelCluster::new(nodes)?;
    let instances = nodes * per_node;
    cluster.report_all(None);
    cluster.deploy(instances)?;
    if has_relations {
        relate_services(&mut cluster)?;
    }
    let placement = settle_cluster(&mut cluster)?;
    let waiting = cluster.plan().waiting.len();
    if waiting > 0 {
        bail!("{waiting} of {instances} instances were not placed");
    }
    let (first_view_ms, view_ms, view_bytes) = measure_view(&mut cluster);
    Ok(ScaleRow {
        nodes,
        instances,
        placed_s: instances as f64 / (placement.planning + placement.applying).as_secs_f64(),
        applied_s: instances as f64 / placement.applying.as_secs_f64(),
        idle_pass_ms: median_ms(PASSES, || drop(cluster.plan())),
        full_pass_ms: median_ms(3, || {
            drop(plan(&cluster.state, &cluster.observed, &detect(&cluster.observed, &cluster.state)));
        }),
        heartbeat_ms: measure_heartbeat(&mut cluster),
        reconcile_ms: measure_reconcile(&cluster),
        report_bytes: postcard::to_vec(&Stored(&report_of(&cluster.state, &node_name(0))))?.len(),
        changed_service_ms: measure_scaling(&mut cluster)?,
        lost_node_ms: measure_loss(&mut cluster, nodes)?,
        first_view_ms,
        view_ms,
        view_bytes,
    })
}

/// Relates every tenth service to the one before it.
fn relate_services(cluster: &mut ModelCluster) -> anyhow::Result<()> {
    let specs: Vec<&ServiceSpec> = cluster.state.services.values().map(|service| &*service.spec).collect();
    let commands = specs.windows(2).step_by(10).enumerate().map(|(at, pair)| {
        let other = pair[0].name.clone();
        let mut spec = pair[1].clone();
        let relations = &mut spec.relations;
        match at % 4 {
            0 => relations.after.push(other),
            1 => relations.needs.push(other),
            2 => relations.with = Some(other),
            _ => relations.apart.push(other),
        }
        Command::Deploy { spec: spec.into() }
    });
    cluster.commit(commands.collect())
}

pub(super) fn to_ms(took: Duration) -> f64 {
    took.as_secs_f64() * 1_000.0
}

fn median_ms(times: usize, mut work: impl FnMut()) -> f64 {
    let took = (0..times).map(|_| {
        let started_at = Instant::now();
        work();
        to_ms(started_at.elapsed())
    });
    median(&took.collect::<Vec<_>>())
}

pub(super) fn view_of(
    cluster: &ModelCluster,
    builder: &mut ViewBuilder,
    previous: Option<&ClusterView>,
) -> ClusterView {
    let verdicts = detect(&cluster.observed, &cluster.state);
    builder.next_view(&ViewInput {
        state: &cluster.state,
        observed: &cluster.observed,
        verdicts: &verdicts,
        waiting: &Default::default(),
        waiting_age: Millis(0),
        decisions: &[],
        removed: false,
        lease: None,
        at: WallMs(0),
        kind: ClusterKind::Real,
        previous,
    })
}

/// Returns the milliseconds for the first view, the milliseconds for a view after one instance changed, and the bytes
/// sent to a watcher for that change.
fn measure_view(cluster: &mut ModelCluster) -> (f64, f64, usize) {
    let mut builder = ViewBuilder::default();
    let started_at = Instant::now();
    let mut seen = view_of(cluster, &mut builder, None);
    let first = to_ms(started_at.elapsed());
    let mut bytes = 0;
    let took = (0..PASSES).map(|pass| {
        let health = if pass % 2 == 0 { Health::Unhealthy } else { Health::Healthy };
        if let Some(heard) = cluster.observed.nodes.get_mut(&node_name(0))
            && let Some(known) = heard.report.slots.values_mut().next()
            && let Some(instance) = &mut known.instance
        {
            instance.health = health;
        }
        cluster.observed.now = cluster.observed.now + Millis(10);
        let started_at = Instant::now();
        let next = view_of(cluster, &mut builder, Some(&seen));
        let took = to_ms(started_at.elapsed());
        bytes = diff_views(Some(&seen), &next, false).values().map(Vec::len).sum();
        seen = next;
        took
    });
    let took = median(&took.collect::<Vec<_>>());
    cluster.report_all(None);
    (first, took, bytes)
}

fn measure_heartbeat(cluster: &mut ModelCluster) -> f64 {
    let report = report_of(&cluster.state, &node_name(1));
    median_ms(PASSES, || {
        cluster.observed.now = cluster.observed.now + Millis(1);
        cluster.receive_report(age_report(&report, cluster.observed.now));
        cluster.plan();
    })
}

fn measure_reconcile(cluster: &ModelCluster) -> f64 {
    let Some(heard) = cluster.observed.nodes.values().next() else { return 0.0 };
    let lease = Lease {
        epoch: heard.report.lease_epoch,
        valid_until: cluster.observed.now + Millis(5_000),
        revision: cluster.state.revision,
        terms: cluster.state.cluster.settings.terms,
        expired: false,
    };
    let now = cluster.observed.now;
    median_ms(PASSES, || drop(reconcile(&cluster.state, &heard.report, Some(&lease), now)))
}

/// The leader's time for one change.
#[derive(Default)]
pub(super) struct LeaderWork {
    planning: Duration,
    applying: Duration,
}

/// Plans and applies until nothing is left to do. Nodes report each instance as soon as it is granted.
pub(super) fn settle_cluster(cluster: &mut ModelCluster) -> anyhow::Result<LeaderWork> {
    let mut work = LeaderWork::default();
    for _ in 0..MOST_PASSES {
        let started_at = Instant::now();
        let commands = cluster.plan().commands;
        work.planning += started_at.elapsed();
        if commands.is_empty() {
            return Ok(work);
        }
        let granted = commands.iter().filter_map(|command| match command {
            Command::Grant { node, .. } => Some(node.clone()),
            _ => None,
        });
        let granted = granted.collect::<BTreeSet<_>>();
        let started_at = Instant::now();
        cluster.commit(commands)?;
        work.applying += started_at.elapsed();
        granted.iter().for_each(|node| cluster.receive_report(report_of(&cluster.state, node)));
    }
    bail!("the planner is not done after {MOST_PASSES} passes")
}

fn measure_scaling(cluster: &mut ModelCluster) -> anyhow::Result<f64> {
    let (service, record) = cluster.state.services.iter().next().context("there is no service")?;
    // A cluster at its limit takes no further instance.
    let more = u32::from(cluster.state.slots.len() < quorate_state::limits::SLOTS);
    cluster
        .commit(vec![Command::Scale { service: service.clone(), replicas: record.spec.replicas + more }])?;
    settle_cluster(cluster).map(|work| to_ms(work.planning + work.applying))
}

/// Silences the last node, and measures the leader's work until the planner has nothing left to do.
fn measure_loss(cluster: &mut ModelCluster, nodes: usize) -> anyhow::Result<f64> {
    cluster.observed.now = cluster.observed.now + cluster.state.cluster.settings.terms.lease;
    cluster.report_all(Some(&node_name(nodes - 1)));
    settle_cluster(cluster).map(|work| to_ms(work.planning + work.applying))
}
