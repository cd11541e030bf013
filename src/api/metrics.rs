//! Prometheus metrics, computed from the view at each scrape, so deleted objects leave no series. Each node reports
//! itself and its instances. Only the leader reports the whole cluster, which keeps the number of series linear in the
//! number of nodes.

use std::collections::{BTreeMap, BTreeSet};

use prometheus::TextEncoder;
use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};
use quorate_host::ports::RaftRole;
use quorate_host::system::{ProcessStat, resident_kib};
use quorate_model::front::{RESPONSE_BOUNDS_MS, RequestCounts};
use quorate_proto::error::ApiError;
use quorate_view::{
    ClusterView, InstanceState, NodeState, OperationKindView, Outlook, OutlookQuery, PrimaryView, SiteState,
    find_alerts,
};

use super::read::{enum_name, load_view};
use crate::ports::{NodeApi, QuotaUse, RaftView};

#[derive(Default)]
struct MetricFamilies(BTreeMap<&'static str, MetricFamily>);

impl MetricFamilies {
    /// Adds a sample. A name that ends in `_total` is a counter, and any other is a gauge.
    fn add(&mut self, name: &'static str, labels: &[(&str, &str)], value: impl Into<f64>, help: &str) {
        let mut metric = label_metric(labels);
        if name.ends_with("_total") {
            let mut counter = Counter::default();
            counter.set_value(value.into());
            metric.set_counter(counter);
            self.push(name, MetricType::COUNTER, metric, help);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value.into());
            metric.set_gauge(gauge);
            self.push(name, MetricType::GAUGE, metric, help);
        }
    }

    fn push(&mut self, name: &'static str, kind: MetricType, metric: Metric, help: &str) {
        let family = self.0.entry(name).or_default();
        family.set_name(format!("quorate_{name}"));
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        family.mut_metric().push(metric);
    }
}

fn label_metric(labels: &[(&str, &str)]) -> Metric {
    let to_pair = |(name, value): &(&str, &str)| {
        let mut pair = LabelPair::default();
        pair.set_name((*name).to_owned());
        pair.set_value((*value).to_owned());
        pair
    };
    Metric::from_label(labels.iter().map(to_pair).collect())
}

/// Converts milliseconds to seconds, or millicores to cores.
fn from_thousandths(value: impl Into<u64>) -> f64 {
    value.into() as f64 / 1_000.0
}

/// Renders the metrics from the local view, so no quorum is needed.
pub(super) async fn render_metrics(node_api: &dyn NodeApi) -> Result<String, ApiError> {
    let (view, _) = load_view(node_api, true).await?;
    let all = &mut MetricFamilies::default();
    add_own_node(all, &view, &node_api.raft_view());
    add_own_instances(all, &view);
    add_own_traffic(all, &view);
    add_quotas(all, &view, &node_api.measure_quotas());
    let is_leader = view.standing.quorum && view.standing.leader.as_ref() == Some(&view.me);
    if is_leader {
        add_nodes(all, &view, &node_api.build_outlook(OutlookQuery::default()).await?);
        add_work(all, &view);
    }
    if is_leader || !view.standing.quorum {
        for alert in find_alerts(&view) {
            let labels = [("key", &*alert.key), ("level", &enum_name(&alert.level))];
            all.add(
                "alert",
                &labels,
                alert.silenced_by.is_none() && !alert.quiet,
                "What is wrong now; 0 while it is silenced or quiet.",
            );
        }
    }
    let families: Vec<_> = std::mem::take(&mut all.0).into_values().collect();
    TextEncoder.encode_to_string(&families).map_err(|error| ApiError::from_error(&error.into()))
}

#[rustfmt::skip]
fn add_own_node(all: &mut MetricFamilies, view: &ClusterView, raft: &RaftView) {
    let me = &[("node", view.me.as_str())];
    let standing = &view.standing;
    all.add("build_info", &[me[0], ("version", env!("CARGO_PKG_VERSION"))], 1, "The release that runs.");
    all.add("has_quorum", me, standing.quorum, "Whether this node's side can decide.");
    all.add("is_leader", me, raft.role == RaftRole::Leader, "Whether this node leads.");
    all.add("voters", me, standing.voters, "Nodes that vote.");
    all.add("voters_heard", me, standing.voters_heard, "Voters that this node hears.");
    all.add("lease_left_seconds", me, from_thousandths(standing.lease_left_ms), "Until this node's lease ends.");
    all.add("raft_term", me, raft.term as f64, "Rises with every election.");
    all.add("raft_committed_entries_total", me, raft.committed as f64, "The last entry known to be committed.");
    all.add("raft_applied_entries_total", me, raft.applied as f64, "The last entry applied here.");
    let ticks = ProcessStat::read(std::process::id()).map_or(0, |stat| stat.cpu_ticks);
    all.add("process_cpu_seconds_total", me, ticks as f64 / 100.0, "Processor time of the node's process.");
    let resident = resident_kib(std::process::id()).unwrap_or(0) * 1_024;
    all.add("process_resident_bytes", me, resident as f64, "Memory of the node's process.");
    let down = view.links.rows.iter().filter(|row| row.from == view.me && !row.ok).count();
    all.add("links_down", me, down as f64, "Links from this node that do not work.");
    let Some(usage) = view.nodes.get(&view.me).map(|node| node.resources.usage) else { return };
    all.add("host_cpu_used_cores", me, from_thousandths(usage.cpu_used.0), "Processors in use on the host.");
    all.add("host_memory_used_bytes", me, usage.memory_used.to_bytes() as f64, "Memory in use on the host.");
    all.add("host_disk_used_bytes", me, usage.disk_used.to_bytes() as f64, "In use on the disk of the data directory.");
    all.add("host_disk_size_bytes", me, usage.disk_total.to_bytes() as f64, "The size of that disk.");
    for disk in view.nodes.get(&view.me).into_iter().flat_map(|node| &node.file_systems) {
        let labels = &[me[0], ("path", disk.path.as_str())];
        all.add("host_disk_used_ratio", labels, f64::from(disk.used_percent) / 100.0, "The used share of a disk, as df shows it.");
        all.add("host_disk_inodes_used_ratio", labels, f64::from(disk.inodes_percent) / 100.0, "The used share of its inodes.");
        if let Some(ms) = disk.full_in_ms {
            all.add("host_disk_full_in_seconds", labels, from_thousandths(ms), "Until it is full; absent without a trend.");
        }
    }
}

#[rustfmt::skip]
fn add_quotas(all: &mut MetricFamilies, view: &ClusterView, quotas: &[QuotaUse]) {
    for quota in quotas {
        let labels = &[("node", view.me.as_str()), ("quota", quota.name)];
        all.add("quota_used_bytes", labels, quota.used as f64, "The memory that counts against a quota.");
        all.add("quota_limit_bytes", labels, quota.limit as f64, "The quota, beyond which writes are refused.");
    }
}

#[rustfmt::skip]
fn add_own_instances(all: &mut MetricFamilies, view: &ClusterView) {
    // A slot may have two rows while one instance replaces another.
    let here = view.instances.values().filter(|it| it.node.as_ref() == Some(&view.me));
    for (slot, it) in here.map(|it| (it.slot.as_str(), it)).collect::<BTreeMap<_, _>>() {
        let labels = &[("node", view.me.as_str()), ("service", it.service.as_str()), ("slot", slot)];
        let is_healthy = it.state == InstanceState::Running && it.health.is_good();
        all.add("instance_healthy", labels, is_healthy, "Whether it runs and is healthy.");
        all.add("instance_restarts_total", labels, it.restarts, "Restarts in place since it was placed here.");
        all.add("instance_cpu_cores", labels, from_thousandths(it.usage.cpu.0), "Processors that it uses.");
        all.add("instance_memory_bytes", labels, it.usage.memory.to_bytes() as f64, "Memory that it uses.");
    }
}

#[rustfmt::skip]
fn add_nodes(all: &mut MetricFamilies, view: &ClusterView, outlook: &Outlook) {
    for (name, node) in &view.nodes {
        let labels = &[("node", name.as_str())];
        all.add("node_alive", labels, node.state == NodeState::Alive, "Whether the leader hears it.");
        all.add("node_schedulable", labels, node.schedulable, "Whether anything new is placed there.");
        all.add("node_drained", labels, node.drained, "Whether it is cordoned, and nothing is left to move.");
        all.add("node_instances", labels, node.instances, "Instances there.");
        for (part, it) in [("capacity", node.resources.capacity), ("reserved", node.resources.reserved)] {
            let labels = &[labels[0], ("part", part)];
            all.add("node_cpu_cores", labels, from_thousandths(it.cpu.0), "Processors for placement.");
            all.add("node_memory_bytes", labels, it.memory.to_bytes() as f64, "Memory for placement.");
        }
        if let Some(lag) = outlook.log.lag.get(name) {
            all.add("node_raft_lag_entries", labels, *lag as f64, "Entries of the log that it lacks.");
        }
        if let Some(loss) = outlook.losses.get(name).filter(|_| !outlook.outdated_losses.contains(name)) {
            all.add("node_may_die", labels, loss.is_survived(), "Whether quorum and all services would outlive it.");
        }
        if let Some(saved) = view.cluster.backups.get(name).and_then(|it| it.newest.as_ref()) {
            all.add("backup_timestamp_seconds", labels, from_thousandths(saved.at.0), "Of its newest verified backup.");
        }
    }
}

#[rustfmt::skip]
fn add_members(all: &mut MetricFamilies, service: &str, primary: &PrimaryView) {
    let labels = &[("service", service)];
    all.add("primary_term", labels, primary.term as f64, "Rises with each promotion.");
    all.add("primary_serving", labels, primary.waiting.is_none(), "Whether it has a primary with enough replicas for writes.");
    for member in &primary.members {
        let labels = &[labels[0], ("slot", member.instance.as_str())];
        all.add("member_is_primary", labels, primary.instance.as_ref() == Some(&member.instance), "Whether it has the role.");
        all.add("member_ready", labels, member.ready, "Whether it serves as the primary, or follows it.");
        if let Some(lag) = member.lag {
            all.add("member_lag", labels, lag as f64, "How far it is behind the primary; for PostgreSQL, bytes of WAL to replay.");
        }
        for kind in member.problems.iter().map(|problem| problem.kind).collect::<BTreeSet<_>>() {
            all.add("member_problem", &[labels[0], labels[1], ("kind", &enum_name(&kind))], 1, "A problem that it has now.");
        }
    }
}

#[rustfmt::skip]
fn add_work(all: &mut MetricFamilies, view: &ClusterView) {
    use OperationKindView::{Drain, Fence, Migration, Rollout};
    for (name, service) in &view.services {
        let labels = &[("service", name.as_str())];
        all.add("service_wanted_instances", labels, service.replicas.wanted, "Instances that are to run.");
        all.add("service_healthy_instances", labels, service.replicas.healthy, "Those of them that are healthy.");
        all.add("service_version", labels, service.version.0 as f64, "Its newest deployment.");
        for site in service.sites.iter().filter(|site| site.state != SiteState::Unknown) {
            let labels = &[("service", name.as_str()), ("site", site.name.as_str())];
            all.add("site_serving", labels, site.state == SiteState::Serving, "Whether the host name serves its visitors.");
            all.add("site_down", labels, site.state == SiteState::Down, "Whether it serves none of them.");
        }
        if let Some(primary) = &service.primary {
            add_members(all, name.as_str(), primary);
        }
    }
    for (name, job) in &view.jobs {
        // The label is not called `job`, because Prometheus adds its own `job` label to every series.
        let labels = &[("name", name.as_str())];
        all.add("job_succeeded_runs", labels, job.succeeded as f64, "Its runs that have succeeded.");
        all.add("job_failed_runs", labels, job.failed as f64, "Those that failed, timed out, were lost or missed.");
        if let Some(next) = job.next {
            all.add("job_next_timestamp_seconds", labels, from_thousandths(next.0), "Of its next tick.");
        }
    }
    for kind in [Drain, Migration, Rollout, Fence] {
        let count = view.operations.values().filter(|it| it.kind == kind && it.result.is_none()).count();
        all.add("operations_running", &[("kind", &enum_name(&kind))], count as f64, "Operations under way.");
    }
    let is_failing = view.cluster.incident.as_ref().is_some_and(|it| it.list_failures().next().is_some());
    all.add("notification_failed", &[], is_failing, "Whether a receiver lacks the newest notification.");
}

/// A node reports only its own host's requests, because a sum over the hosts would fall when one of them is lost.
fn add_own_traffic(all: &mut MetricFamilies, view: &ClusterView) {
    for (name, service) in &view.services {
        if let Some(own) = service.traffic.as_ref().and_then(|traffic| traffic.hosts.get(&view.me)) {
            add_requests(all, &[("node", view.me.as_str()), ("service", name.as_str())], &own.total);
        }
    }
}

#[rustfmt::skip]
fn add_requests(all: &mut MetricFamilies, labels: &[(&str, &str); 2], counts: &RequestCounts) {
    all.add("front_requests_total", labels, counts.requests as f64, "Requests that came in at this host's front.");
    all.add("front_abandoned_requests_total", labels, counts.abandoned as f64, "Those whose visitor left before any answer.");
    for (source, count) in [("application", counts.application_failures), ("front", counts.front_failures)] {
        let labels = &[labels[0], labels[1], ("source", source)];
        all.add("front_failed_requests_total", labels, count as f64, "Those with a status from 500 to 599, by who sent it.");
    }
    let mut metric = label_metric(labels);
    metric.set_histogram(build_histogram(counts));
    all.push("front_response_seconds", MetricType::HISTOGRAM, metric, "Response times, without WebSockets and event streams.");
}

/// The encoder adds the bucket `+Inf`.
fn build_histogram(counts: &RequestCounts) -> Histogram {
    let mut buckets = Vec::new();
    let mut within: u64 = 0;
    for (bound, count) in RESPONSE_BOUNDS_MS.into_iter().zip(counts.buckets) {
        within = within.saturating_add(count);
        let mut bucket = Bucket::default();
        bucket.set_upper_bound(from_thousandths(bound));
        bucket.set_cumulative_count(within);
        buckets.push(bucket);
    }
    let mut histogram = Histogram::default();
    histogram.set_bucket(buckets);
    histogram.set_sample_count(counts.count_timed());
    histogram.set_sample_sum(counts.time_us as f64 / 1e6);
    histogram
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_times_are_a_cumulative_histogram() {
        let mut counts = RequestCounts { requests: 4, front_failures: 1, ..RequestCounts::default() };
        for micros in [1_000, 499_000, 60_000_000] {
            counts.add_response_time(micros);
        }
        let mut all = MetricFamilies::default();
        add_requests(&mut all, &[("node", "n1"), ("service", "web")], &counts);
        let text = TextEncoder.encode_to_string(&Vec::from_iter(all.0.into_values())).unwrap();
        for expected in [
            r#"quorate_front_requests_total{node="n1",service="web"} 4"#,
            r#"quorate_front_failed_requests_total{node="n1",service="web",source="front"} 1"#,
            r#"quorate_front_response_seconds_bucket{node="n1",service="web",le="0.5"} 2"#,
            r#"quorate_front_response_seconds_bucket{node="n1",service="web",le="+Inf"} 3"#,
            r#"quorate_front_response_seconds_sum{node="n1",service="web"} 60.5"#,
        ] {
            assert!(text.lines().any(|line| line == expected), "{expected} is not in {text}");
        }
    }
}
