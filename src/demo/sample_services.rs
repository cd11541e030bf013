//! Generates the service files of the demo's sample services.

use crate::node_configs::quote_path;

/// The name of the project that `db` and `web` form in the interactive demo.
pub(super) const SHOP: &str = "shop";

/// Lets the sample services become healthy quickly. Services that a user deploys get the default of a real cluster.
const MIN_UPTIME: &str = "min_uptime: 200ms";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShopRelease {
    /// It has no step, which would delay the start of the demo.
    Slow,
    /// It runs a step, and then replaces `web`.
    Fast,
}

pub(super) struct SampleFiles {
    /// `db`, `web`, and the step of their release.
    pub shop: String,
    pub others: String,
}

impl SampleFiles {
    pub(super) fn join(&self) -> String {
        format!("{}---\n{}", self.shop, self.others)
    }
}

/// How many ports [`build_sample_files`] uses.
pub(super) const SERVICE_PORT_COUNT: usize = 2;

/// With this many standby copies, every majority of the nodes has the data.
pub(super) fn count_standbys(nodes: u8) -> usize {
    usize::from(nodes / 2).min(4)
}

/// The demo's services as YAML documents, one service per priority. In a busy demo they generate load, a fifth
/// service keeps files, and a job runs every minute. Every service with data has standby copies, so any node may die.
/// Without a release, the services form no project.
pub(super) fn build_sample_files(
    ports: &[u16],
    nodes: u8,
    is_busy: bool,
    release: Option<ShopRelease>,
) -> anyhow::Result<SampleFiles> {
    let [db, worker, ..] = ports else {
        anyhow::bail!("the demo's services need {SERVICE_PORT_COUNT} ports")
    };
    let program = quote_path(&std::env::current_exe()?)?;
    let [db_wave, web_wave, worker_wave, batch_wave] =
        [70, 45, 100, 160].map(|seconds| if is_busy { format!(", --wave={seconds}") } else { String::new() });
    let copies = |every: &str| match count_standbys(nodes) {
        0 => String::new(),
        count => format!(", copies: {count}, every: {every}"),
    };
    let db_copies = copies("5s");
    // Some file systems make a copy read the whole folder while the instance is frozen.
    let files_copies = copies("10s, pause: 2s");
    // The cockpit's tour cuts off the node of db. The cockpit is attached to n1, which also leads.
    let db_placement = if is_busy && nodes > 1 { "placement: {affinity: [node == n2]}\n" } else { "" };
    let files = format!(
        r"---
name: files
priority: normal
replicas: 1
exclusive: true
spec: {{command: [{program}, workload, --state-size=16]}}
state: {{dir: data, max_loss: all{files_copies}}}
resources: {{cpu: 0.1, memory_mib: 64}}
health: {{{MIN_UPTIME}}}
stop: {{grace: 3s}}
---
job: report
priority: low
schedule: '* * * * *'
spec: {{command: [{program}, workload, --finish-after=2]}}
"
    );
    let files = if is_busy { files.as_str() } else { "" };
    let group = if release.is_some() { format!("group: {SHOP}\n") } else { String::new() };
    let linger = if release.is_some() { ", linger: 1s" } else { "" };
    let (web_delay, web_after) = match release {
        None => ("", ""),
        Some(ShopRelease::Slow) => (", --answer-after=0.3", ""),
        Some(ShopRelease::Fast) => (", --answer-after=0.06", "after: [migrate]\n"),
    };
    // The step avoids n2, which the tour may cut off at any moment.
    let step = format!(
        r"---
name: migrate
{group}restart: never
spec: {{command: [{program}, workload, --finish-after=4, --progress=sample migration]}}
placement: {{affinity: [node == n1]}}
"
    );
    let step = if release == Some(ShopRelease::Fast) { step.as_str() } else { "" };
    let shop = format!(
        r#"name: db
{group}priority: critical
replicas: 1
exclusive: true
spec: {{command: [{program}, workload, --http, "127.0.0.1:{db}"{db_wave}]}}
{db_placement}state: {{dir: data, max_loss: all{db_copies}}}
resources: {{cpu: 0.2, memory_mib: 64}}
health: {{http: {{port: {db}, path: /healthz}}, {MIN_UPTIME}}}
stop: {{grace: 3s}}
---
name: web
{group}{web_after}priority: high
replicas: 2
exclusive: false
spec: {{command: [{program}, workload, --http, "127.0.0.1:0"{web_wave}{web_delay}]}}
resources: {{cpu: 0.1, memory_mib: 32}}
placement: {{spread: prefer}}
health: {{exec: {{command: [{program}, workload, --check]}}, interval: 3s, timeout: 2s, {MIN_UPTIME}}}
stop: {{grace: 3s{linger}}}
{step}"#
    );
    let others = format!(
        r#"name: worker
priority: normal
replicas: 1
exclusive: true
spec: {{command: [{program}, workload, --http, "127.0.0.1:{worker}"{worker_wave}]}}
resources: {{cpu: 0.1, memory_mib: 32}}
health: {{http: {{port: {worker}, path: /healthz}}, {MIN_UPTIME}}}
stop: {{grace: 3s}}
---
name: batch
priority: low
replicas: 1
exclusive: false
spec: {{command: [{program}, workload{batch_wave}]}}
resources: {{cpu: 0.1, memory_mib: 32}}
health: {{{MIN_UPTIME}}}
stop: {{grace: 1s}}
{files}"#
    );
    Ok(SampleFiles { shop, others })
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_services};

    use super::*;

    #[test]
    fn the_second_release_adds_a_step_and_replaces_only_web() {
        let [first, second] = [ShopRelease::Slow, ShopRelease::Fast].map(|release| {
            let text = build_sample_files(&[1, 2], 3, true, Some(release)).unwrap().shop;
            parse_services(&text, &SpecDefaults::default()).unwrap_or_else(|errors| panic!("{errors}"))
        });
        assert!(first.iter().chain(&second).all(|spec| spec.group == SHOP.parse().ok()));
        assert_eq!(first[0], second[0]);
        assert_ne!(first[1].workload, second[1].workload);
        assert!(
            second[2].role() == quorate_model::spec::ServiceRole::Step
                && second[1].relations().after.contains(&second[2].name)
        );
    }

    #[test]
    fn the_services_are_one_of_each_priority() {
        let text = build_sample_files(&[1, 2], 3, false, None).unwrap().join();
        let specs =
            parse_services(&text, &SpecDefaults::default()).unwrap_or_else(|errors| panic!("{errors}"));
        let mut priorities: Vec<_> = specs.iter().map(|spec| spec.priority).collect();
        priorities.dedup();
        assert_eq!(priorities.len(), 4);
        assert!(build_sample_files(&[1], 3, false, None).is_err());
    }

    #[test]
    fn every_service_with_data_has_standby_copies_if_there_is_another_node() {
        for (nodes, copies) in [(1, None), (2, Some(1)), (3, Some(1)), (5, Some(2))] {
            let text = build_sample_files(&[1, 2], nodes, true, None).unwrap().join();
            let specs =
                parse_services(&text, &SpecDefaults::default()).unwrap_or_else(|errors| panic!("{errors}"));
            let with_data = specs.iter().filter(|spec| spec.state.dir.is_some());
            let found: Vec<_> = with_data
                .map(|spec| (spec.name.as_str(), spec.state.standby.as_ref().map(|standby| standby.copies)))
                .collect();
            assert_eq!(found, [("db", copies), ("files", copies)]);
        }
    }
}
