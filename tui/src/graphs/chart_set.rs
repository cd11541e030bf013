//! Turns an answer of the cluster into the charts of one subject. This happens once for each answer, not for each frame.

use quorate_model::ids::{GroupName, NodeId, ServiceName};
use quorate_model::units::WallMs;
use quorate_paint::chart::{BarSeries, ChartUnit, WHOLE_SHARE};
use quorate_paint::theme::{Glyphs, TextRole};
use quorate_paint::time_axis::TimeAxis;
use quorate_trends::{HostPoint, ServicePoint, TrendMark, TrendMarkKind, TrendQuery, TrendSpan, Trends};
use quorate_view::incidents::IncidentReport;
use quorate_view::{ProblemSubject, ServiceView};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum GraphSubject {
    Project(GroupName),
    Service(ServiceName),
    /// All hosts, side by side.
    #[default]
    Hosts,
    Node(NodeId),
}

impl GraphSubject {
    /// The project of a service, or else the service itself.
    pub fn containing(service: &ServiceView) -> GraphSubject {
        service.group.clone().map_or_else(|| Self::Service(service.name.clone()), Self::Project)
    }

    pub fn name(&self) -> &str {
        match self {
            Self::Project(name) => name.as_str(),
            Self::Service(name) => name.as_str(),
            Self::Hosts => "all hosts",
            Self::Node(name) => name.as_str(),
        }
    }

    pub fn is_about_hosts(&self) -> bool {
        matches!(self, Self::Hosts | Self::Node(_))
    }

    pub fn includes(&self, service: &ServiceView) -> bool {
        match self {
            Self::Project(name) => service.group.as_ref() == Some(name),
            Self::Service(name) => service.name == *name,
            Self::Hosts => true,
            Self::Node(name) => service.nodes.contains(name),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChartWindow {
    pub subject: GraphSubject,
    pub span: TrendSpan,
    pub until: Option<WallMs>,
    /// True if the axis begins with the record, however short that is.
    pub is_fitted: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct NamedChart {
    pub label: &'static str,
    pub series: BarSeries,
}

#[derive(Debug)]
pub(crate) struct HostCharts {
    pub node: NodeId,
    /// Processor, memory and disk.
    pub charts: [NamedChart; 3],
    pub newest: Option<HostPoint>,
    pub disk_growth_mib: u64,
}

#[derive(Debug)]
pub(crate) struct ChartSet {
    pub window: ChartWindow,
    pub services: Vec<ServiceName>,
    /// Its columns are set where it is drawn.
    pub axis: TimeAxis,
    pub points: Vec<Option<ServicePoint>>,
    /// The charts that have data, the most important first.
    pub charts: Vec<NamedChart>,
    /// The fullest disk comes first.
    pub hosts: Vec<HostCharts>,
    /// Oldest first. Some may precede the axis.
    pub marks: Vec<TrendMark>,
}

/// Returns the index of the first point at which the subject of an answer has a record.
pub(crate) fn find_first_record(trends: &Trends) -> Option<usize> {
    match trends.subjects.values().next() {
        Some(points) => points.iter().position(Option::is_some),
        None => trends.nodes.values().filter_map(|points| points.iter().position(Option::is_some)).min(),
    }
}

/// Rounds up, so that a single error never reads as none.
pub(crate) fn share_of(part: u64, whole: u64) -> u64 {
    part.saturating_mul(WHOLE_SHARE).div_ceil(whole.max(1)).min(WHOLE_SHARE)
}

/// Returns the numbers of requests and of errors.
pub(crate) fn count_traffic(points: &[Option<ServicePoint>]) -> (u64, u64) {
    points.iter().flatten().fold((0_u64, 0_u64), |(requests, errors), point| {
        (requests.saturating_add(point.requests), errors.saturating_add(point.errors))
    })
}

pub(crate) fn has_failed(mark: &TrendMark) -> bool {
    matches!(mark.kind, TrendMarkKind::Release { has_failed: true, .. })
}

impl ChartSet {
    pub fn new(window: ChartWindow, query: &TrendQuery, trends: &Trends) -> ChartSet {
        let skipped = find_first_record(trends).filter(|_| window.is_fitted).unwrap_or(0);
        let lengths = trends.subjects.values().map(Vec::len).chain(trends.nodes.values().map(Vec::len));
        let length = lengths.max().unwrap_or(0);
        let whole = TimeAxis { from: trends.from, step_ms: trends.step_ms, points: length, columns: 0 };
        let axis = TimeAxis { from: whole.start_of(skipped), points: length - skipped, ..whole };
        let points: Vec<Option<ServicePoint>> =
            trends.subjects.values().take(1).flatten().skip(skipped).copied().collect();
        let hosts = chart_hosts(trends, skipped);
        let mut charts = if window.subject.is_about_hosts() {
            hosts.first().map(|host| host.charts.to_vec()).unwrap_or_default()
        } else {
            chart_services(&points, &hosts)
        };
        charts.retain(|chart| chart.series.values.iter().any(Option::is_some));
        let services: Vec<ServiceName> =
            query.subjects.iter().flat_map(|subject| &subject.services).cloned().collect();
        let mut marks = trends.marks.clone();
        marks.retain(|mark| {
            let is_own = mark.services.iter().any(|name| services.contains(name));
            (is_own || window.subject.is_about_hosts()) && window.until.is_none_or(|until| mark.at <= until)
        });
        marks.sort_by_key(|mark| mark.at);
        ChartSet { window, services, axis, points, charts, hosts, marks }
    }

    /// Keeps the marks that precede this answer, so that a short span still knows which release ran in it.
    pub fn keep_earlier_marks(&mut self, old: ChartSet) {
        if old.window.subject != self.window.subject || old.axis.end() < self.axis.from {
            return;
        }
        let known_from = self.marks.first().map_or(self.axis.from, |mark| mark.at.min(self.axis.from));
        let mut marks = old.marks;
        marks.retain(|mark| mark.at < known_from && known_from.0 - mark.at.0 < TrendSpan::Week.length().0);
        marks.append(&mut self.marks);
        self.marks = marks;
    }

    pub fn is_affected_by(&self, report: &IncidentReport) -> bool {
        let is_own = |subject: &ProblemSubject| match (subject, &self.window.subject) {
            (ProblemSubject::Cluster, _) | (_, GraphSubject::Hosts) => true,
            (ProblemSubject::Node(node), GraphSubject::Node(own)) => node == own,
            (ProblemSubject::Service(name), _) => self.services.contains(name),
            _ => false,
        };
        report.span.from < self.window.until.unwrap_or(self.axis.end())
            && (report.ongoing || report.span.until >= self.axis.from)
            && report.affected.iter().any(|affected| is_own(&affected.subject))
    }

    /// Such as `▲41`, or `▲shop 41` among the releases of several projects.
    pub fn label_mark(&self, mark: &TrendMark, glyphs: Glyphs) -> (String, TextRole) {
        let (name, number) = match &mark.kind {
            TrendMarkKind::Release { project, number, .. } => (project.as_str(), number),
            TrendMarkKind::Version { service, version } => (service.as_str(), version),
        };
        let owner = if self.window.subject.is_about_hosts() { format!("{name} ") } else { String::new() };
        if has_failed(mark) {
            (format!("{}{owner}{number}", glyphs.critical), TextRole::Critical)
        } else {
            (format!("{}{owner}{number}", glyphs.release), TextRole::Title)
        }
    }
}

fn chart_services(points: &[Option<ServicePoint>], hosts: &[HostCharts]) -> Vec<NamedChart> {
    let chart = |label: &'static str, unit, colour, read: fn(ServicePoint) -> Option<u64>| NamedChart {
        label,
        series: BarSeries::new(unit, colour, points.iter().map(|point| point.and_then(read)).collect()),
    };
    let mut charts = Vec::new();
    if count_traffic(points).0 > 0 {
        charts.extend([
            chart("requests", ChartUnit::Rate, TextRole::Accent, |point| {
                Some(point.requests.saturating_mul(1_000).div_ceil(u64::from(point.seconds.max(1))))
            }),
            chart("p95 time", ChartUnit::Milliseconds, TextRole::Key, |point| point.p95_ms.map(u64::from)),
            chart("errors", ChartUnit::Share, TextRole::Critical, |point| {
                Some(share_of(point.errors, point.requests))
            }),
        ]);
    }
    let fullest_at =
        |point: usize| hosts.iter().filter_map(|host| *host.charts[2].series.values.get(point)?).max();
    charts.extend([
        chart("cpu cores", ChartUnit::Cores, TextRole::Ok, |point| point.cpu.map(u64::from)),
        chart("memory", ChartUnit::Mebibytes, TextRole::Notice, |point| point.memory.map(u64::from)),
        chart_usage("host disk", TextRole::Accent, (0..points.len()).map(fullest_at).collect()),
    ]);
    charts
}

fn chart_usage(label: &'static str, colour: TextRole, values: Vec<Option<u64>>) -> NamedChart {
    NamedChart { label, series: BarSeries { unit: ChartUnit::Usage, colour, values, top: WHOLE_SHARE } }
}

fn chart_hosts(trends: &Trends, skipped: usize) -> Vec<HostCharts> {
    let mut hosts: Vec<HostCharts> = trends
        .nodes
        .iter()
        .map(|(node, points)| chart_host(node, points.get(skipped..).unwrap_or_default()))
        .collect();
    // Processors are mostly idle, so their scale shrinks. All hosts share it, so that they can be compared.
    let busiest = hosts.iter().flat_map(|host| &host.charts[0].series.values).flatten().copied().max();
    for host in &mut hosts {
        host.charts[0].series.top = ChartUnit::Usage.round_top(busiest.unwrap_or(0));
    }
    hosts.sort_by_key(|host| {
        std::cmp::Reverse(host.newest.map(|point| share_of(point.disk_used_mib, point.disk_size_mib) / 1_000))
    });
    hosts
}

fn chart_host(node: &NodeId, points: &[Option<HostPoint>]) -> HostCharts {
    let chart = |label: &'static str, colour, read: fn(HostPoint) -> Option<u64>| {
        chart_usage(label, colour, points.iter().map(|point| point.and_then(read)).collect())
    };
    let charts = [
        chart("cpu", TextRole::Ok, |point| Some(share_of(u64::from(point.cpu_percent), 100))),
        chart("memory", TextRole::Notice, |point| Some(share_of(u64::from(point.memory_percent), 100))),
        chart("disk", TextRole::Accent, |point| {
            (point.disk_size_mib > 0).then(|| share_of(point.disk_used_mib, point.disk_size_mib))
        }),
    ];
    let newest = points.iter().rev().find_map(|point| *point);
    // A point of another size is of another file system.
    let growth = newest.and_then(|last| {
        let first = points.iter().flatten().find(|point| point.disk_size_mib == last.disk_size_mib)?;
        last.disk_used_mib.checked_sub(first.disk_used_mib)
    });
    HostCharts { node: node.clone(), charts, newest, disk_growth_mib: growth.unwrap_or(0) }
}
