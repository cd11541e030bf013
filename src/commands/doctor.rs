//! `quorate doctor`: checks this host and its node for problems, and suggests remedies. Changes nothing.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use quorate_cli::client::{ApiClient, write_call};
use quorate_cli::discovery::{resolve_access, sudo_prefix, unreadable_dir_error};
use quorate_cli::fetch::fetch_view;
use quorate_cli::output_format::{OutputFormat, print, print_json};
use quorate_cli::table::{format_duration, indent_lines};
use quorate_cli::{
    GlobalArgs, RECEIVER_REMEDY, RESTRICT_REMEDY, block_on, describe_unrestricted, is_anybody_notified,
};
use quorate_copies::tracking::{Untraced, WriteTracker};
use quorate_formats::peer_errors::names_unwritable_disk;
use quorate_host::beneath::OpenFolder;
use quorate_host::closed_folders::{describe_opening, find_closed_folder};
use quorate_host::disk_check::find_disk_trouble;
use quorate_host::layout::DataLayout;
use quorate_host::local_discovery::is_node_dir;
use quorate_host::state_disk::{list_former_roots, list_misplaced_instances};
use quorate_host::system::wall_now;
use quorate_model::ids::NodeId;
use quorate_model::observation::NodeUsage;
use quorate_model::patience::IsolationDefault;
use quorate_model::settings::{ClusterSettings, SETTING_NAMES, SettingChange, normalize_setting};
use quorate_model::units::MemoryMib;
use quorate_names::{NameStatus, NameTrouble, PortClosure};
use quorate_node::background::find_running_node;
use quorate_node::{find_config_path, find_state_disk_trouble, read_config};
use quorate_proto::access_service_client::AccessServiceClient;
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_proto::{GetSettingsRequest, ListTokensRequest};
use quorate_view::{
    ClusterView, DiskCondition, FenceMethodView, NodeView, ProblemKind, describe_backup_gaps,
};
use rustix::process::{PidfdFlags, getpid, pidfd_open};
use serde::Serialize;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::init::{node_dir, own_client};
use super::install::own_unit::is_started_by_unit;
use super::install::{is_unit_active, is_unit_installed};
use super::public_ports::{PublicPorts, find_public_ports};
use super::remote_time::fetch_time;

/// How long a port of another node may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Clocks that are further apart than this make times in logs and events misleading.
const MAX_CLOCK_DIFFERENCE_MS: u64 = 1_000;
/// With less than this part of the disk free, a node may soon be unable to write.
const MIN_FREE_PERCENT: u64 = 10;
/// This release added pidfd_open(2), the newest system call for which the node has no fallback.
const LEAST_LINUX: &str = "5.3";
/// The packages are built on Debian 12. With an older library, the program does not start, so there is nothing to check.
const LEAST_GLIBC: &str = "2.34";

pub(super) const EXAMPLES: &str = "Exits with 0 if no check fails, and with 1 otherwise.

Examples:
  quorate doctor
  quorate doctor -o json | jq '.items[] | select(.level == \"wrong\")'";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Ok,
    /// Acceptable, but possibly unintended.
    Note,
    Wrong,
}

/// The result of one check, with a remedy.
#[derive(Debug, Clone, Serialize)]
struct Finding {
    level: Level,
    about: &'static str,
    text: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    remedy: String,
}

fn found(level: Level, about: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Finding {
    Finding { level, about, text: text.into(), remedy: remedy.into() }
}

/// Runs all checks and prints the findings. Returns exit code 1 if something is wrong.
pub(super) fn examine_host(global: &GlobalArgs) -> Result<u8, ApiError> {
    let dir = node_dir(global);
    let running = find_running_node(&dir).map_err(|error| unreadable_dir_error(&error))?;
    let has_node = running.is_some() || is_node_dir(&dir);
    if !has_node && resolve_access(global).is_ok_and(|(endpoints, _)| !endpoints.is_empty()) {
        let findings = block_on(async { Ok(examine_cluster(&mut ApiClient::from_options(global)?).await) })?;
        return print_findings(&findings, global.output);
    }
    let mut findings = Vec::new();
    match &running {
        None => findings.push(explain_missing_node(&dir)),
        Some(node) => {
            let text = format!("{} runs (pid {}), with its data in {}", node.node, node.pid, dir.display());
            findings.push(found(Level::Ok, "node", text, ""));
            findings.extend(check_start_at_boot(&dir));
            findings.extend(check_accounts(&dir));
            // The file counts only if this process of the node looks after the host.
            let closure = NameStatus::read(&dir, node.pid).and_then(|_| PortClosure::read(&dir));
            findings.extend(block_on(async { examine_node(&mut own_client(global, &dir)?, closure).await })?);
            if findings.iter().all(|finding| finding.about != "names") {
                findings.push(check_names(NameStatus::read(&dir, node.pid).as_ref()));
            }
        }
    }
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    findings.push(check_kernel(&release, pidfd_open(getpid(), PidfdFlags::empty()).err()));
    // The node's own finding says more, but a node that cannot write may not run or answer.
    if is_node_dir(&dir)
        && findings.iter().all(|finding| finding.about != "disk" || finding.level == Level::Ok)
        && let Some(trouble) = find_disk_trouble(&dir)
    {
        findings.retain(|finding| finding.about != "disk");
        findings.push(found(Level::Wrong, "disk", format!("this node: {}", trouble.cause), trouble.remedy));
    }
    if is_node_dir(&dir) {
        findings.extend(check_state_disks(&DataLayout::new(&dir)));
        findings.extend(check_write_trace(&dir));
    }
    print_findings(&findings, global.output)
}

fn check_names(status: Option<&NameStatus>) -> Finding {
    let (text, remedy) = super::host_names::describe_names(status);
    let level = match status {
        Some(NameStatus { trouble: Some(trouble), .. })
            if trouble.breaks_names() || matches!(trouble, NameTrouble::Failed(_)) =>
        {
            Level::Wrong
        }
        Some(NameStatus { trouble: None, range: Some(_), .. }) => Level::Ok,
        _ => Level::Note,
    };
    found(level, "names", text, remedy)
}

fn print_findings(findings: &[Finding], output: OutputFormat) -> Result<u8, ApiError> {
    match output {
        OutputFormat::Json => print_json(&json!({ "items": findings }))?,
        OutputFormat::Table => print(&findings.iter().map(format_finding).collect::<String>())?,
    }
    Ok(u8::from(findings.iter().any(|finding| finding.level == Level::Wrong)))
}

fn format_finding(finding: &Finding) -> String {
    let mark = match finding.level {
        Level::Ok => "ok",
        Level::Note => "--",
        Level::Wrong => "!!",
    };
    let remedy =
        if finding.remedy.is_empty() { String::new() } else { format!("\n{:13}{}", "", finding.remedy) };
    format!("{mark:<3}{:<10}{}{remedy}\n", finding.about, indent_lines(&finding.text, 13))
}

fn explain_missing_node(dir: &Path) -> Finding {
    if is_node_dir(dir) {
        let remedy = format!("start it: {}", super::rejoin::start_command(dir));
        return found(Level::Wrong, "node", format!("the node of {} does not run", dir.display()), remedy);
    }
    let remedy = if quorate_cli::discovery::is_beside_root_node() {
        quorate_cli::discovery::USE_SUDO
    } else {
        "create a cluster with `quorate init`, or join one with `quorate join TOKEN`"
    };
    found(Level::Wrong, "node", format!("there is no node in {}", dir.display()), remedy)
}

/// Judges the kernel by whether it refused pidfd_open(2). Its version would mislead, because distributions add system
/// calls to old kernels, and a container's filter may forbid them on a new one.
fn check_kernel(release: &str, refusal: Option<rustix::io::Errno>) -> Finding {
    let Some(error) = refusal else {
        let text = format!(
            "Linux {release}; Quorate needs {LEAST_LINUX} or later, and its packages glibc {LEAST_GLIBC}"
        );
        return found(Level::Ok, "kernel", text, "");
    };
    let text = format!(
        "Linux {release} refuses pidfd_open, so no primary can be elected and no guard replaced: {error}"
    );
    let remedy = format!("use Linux {LEAST_LINUX} or later; in a container, allow that system call");
    found(Level::Wrong, "kernel", text, remedy)
}

fn check_accounts(dir: &Path) -> Option<Finding> {
    // Only a node that runs as root starts services under other accounts.
    let is_of_root = std::os::unix::fs::MetadataExt::uid(&dir.metadata().ok()?) == 0;
    let closed = find_closed_folder(dir, None).filter(|_| is_of_root)?;
    Some(describe_closed_folder(&closed))
}

/// Probes the disk with the state folders as the node does before it copies a large file.
fn check_write_trace(dir: &Path) -> Option<Finding> {
    let config = find_config_path(dir).and_then(|path| read_config(&path).ok());
    let is_allowed = config.is_none_or(|config| config.trace_writes);
    let tracker = WriteTracker::new(dir, is_allowed);
    let folder = OpenFolder::open(&DataLayout::new(dir).state_root()).ok()?;
    let is_of_root = rustix::fs::stat(dir).ok()?.st_uid == 0;
    let checked = if is_of_root || tracker.missed_write().is_some() {
        tracker.check_folder(&folder)
    } else {
        Err(Untraced::NotRoot)
    };
    let Err(why) = checked else {
        return Some(found(Level::Ok, "copies", "a copy reads only the changed parts of large files", ""));
    };
    let text = format!("a copy reads each changed file in full, because {why}");
    Some(if why == Untraced::MissedWrite {
        let remedy = format!(
            "check the data that {} names, then remove that file",
            tracker.missed_write_path().display()
        );
        found(Level::Wrong, "copies", text, remedy)
    } else {
        found(Level::Note, "copies", text, "for large, busy files, raise state.pause or use state.snapshot")
    })
}

/// Checks the separate disk for state folders, and names the data that are not on it yet.
fn check_state_disks(layout: &DataLayout) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(trouble) = find_state_disk_trouble(layout) {
        findings.push(found(Level::Wrong, "state", trouble.cause, trouble.remedy));
    } else if let Ok(root) = layout.state_root().read_link() {
        let root = layout.root().join(root);
        let text = format!("state folders and their copies are kept in {}", root.display());
        findings.push(found(Level::Ok, "state", text, ""));
        let closed = find_closed_folder(&root, None).filter(|_| rustix::process::geteuid().is_root());
        findings.extend(closed.map(|closed| describe_closed_folder(&closed)));
    }
    // A caller that may not read the data directory has been told so by the first check.
    for slot in list_misplaced_instances(layout).unwrap_or_default() {
        let text = format!("the data of {slot} are not on the disk that the node's file names");
        let name = &slot.service;
        // The restart of a stack leaves the owner of its volumes running.
        let commands = if name.stack_name() == name.as_str() {
            format!("quorate restart {name}")
        } else {
            format!("`quorate stop {name} --wait`, then `quorate start {name}`")
        };
        let remedy = format!("they move before its next start on this node: {commands}");
        findings.push(found(Level::Note, "state", text, remedy));
    }
    for (link, root) in list_former_roots(layout).unwrap_or_default() {
        findings.push(if root.is_dir() {
            let text = format!("the former state disk still has data in {}", root.display());
            found(Level::Note, "state", text, "keep it mounted until they have moved or expired")
        } else {
            let text = format!("the former state disk with {} is missing, and may have data", root.display());
            let remedy =
                format!("mount the disk; if it is no longer needed, remove the link {}", link.display());
            found(Level::Note, "state", text, remedy)
        });
    }
    findings
}

fn describe_closed_folder(closed: &Path) -> Finding {
    let text = format!("a service with spec.user cannot reach its folder: {} is closed", closed.display());
    found(Level::Note, "accounts", text, describe_opening(closed))
}

fn check_start_at_boot(dir: &Path) -> Option<Finding> {
    // Without systemd, there is no way to ask whether the node starts at boot.
    Some(if is_unit_installed()? {
        found(Level::Ok, "boot", "systemd starts the node with this host", "")
    } else if find_config_path(dir).is_some_and(|file| is_started_by_unit(&file)) && is_unit_active() {
        let text = "quorate.service is disabled, so the node will not start after a reboot";
        found(Level::Wrong, "boot", text, format!("enable it: {}systemctl enable quorate", sudo_prefix()))
    } else {
        let remedy = super::rejoin::start_at_boot_advice(dir);
        found(Level::Note, "boot", "no systemd unit starts the node at boot", remedy)
    })
}

/// Runs the checks that make sense on a host without a node, such as a laptop with a login or a demo.
async fn examine_cluster(client: &mut ApiClient) -> Vec<Finding> {
    let text = "this account has no node on this host, so only the cluster is checked";
    let remedy = "to check a node's host, run `sudo quorate doctor` there";
    let mut findings = vec![found(Level::Note, "node", text, remedy)];
    let view = match fetch_view(client, true).await {
        Ok(seen) => seen.view,
        Err(error) => {
            findings.push(found(Level::Wrong, "cluster", error.message, error.remedy));
            return findings;
        }
    };
    findings.push(check_quorum(&view));
    findings.extend(check_data(&view));
    findings.push(check_receivers(&view));
    findings.extend(view.nodes.values().filter_map(|node| check_reported_disk(node)));
    if view.standing.quorum {
        findings.extend(check_settings(client).await);
    }
    findings
}

async fn check_settings(client: &mut ApiClient) -> Vec<Finding> {
    let findings =
        [check_timings(client).await, check_operators(client).await, check_isolation(client).await];
    findings.into_iter().flatten().collect()
}

async fn examine_node(
    client: &mut ApiClient,
    closure: Option<PortClosure>,
) -> Result<Vec<Finding>, ApiError> {
    let seen = match fetch_view(client, true).await {
        // A node that waits for its disk has no view.
        Err(error) if error.code == ErrorCode::NoQuorum && names_unwritable_disk(&error.message) => {
            return Ok(vec![found(Level::Wrong, "disk", error.message, error.remedy)]);
        }
        // An agent has no view of its own.
        Err(error) if error.code == ErrorCode::NoQuorum => {
            let remedy = "see that this host reaches the nodes with a log, and run `quorate status` there";
            return Ok(vec![found(Level::Wrong, "quorum", error.message, remedy)]);
        }
        seen => seen?,
    };
    let view = &seen.view;
    let own_name = seen.asked_node();
    let mut findings = vec![check_quorum(view)];
    findings.extend(check_data(view));
    findings.push(check_receivers(view));
    if let Some(node) = view.nodes.get(own_name) {
        findings.push(check_deadlines(node));
        let lacks = super::host_lacks::list_lacks(view, node).into_iter();
        findings.extend(lacks.map(|(text, remedy)| found(Level::Wrong, "software", text, remedy)));
        for (about, problem) in super::host_names::list_host_problems(node) {
            findings.push(found(Level::Wrong, about, &*problem.cause, problem.remedy.unwrap_or_default()));
        }
        findings.extend(node.executors.iter().map(|executor| match &executor.unavailable {
            None if executor.is_emulating() => {
                let text = format!("libvirt {} emulates virtual machines, which is slow", executor.version);
                found(Level::Note, "executor", text, "run them on a host with working KVM")
            }
            None => found(Level::Ok, "executor", format!("{} {}", executor.kind, executor.version), ""),
            Some(why) => {
                found(Level::Note, "executor", format!("{}: {}", executor.kind, why.why), &*why.remedy)
            }
        }));
        // This host's state disk has its own check.
        let is_of_log =
            node.disk.as_ref().is_none_or(|trouble| trouble.condition != DiskCondition::NoStateDisk);
        let reported = if is_of_log { check_reported_disk(node) } else { None };
        findings.extend(reported.or_else(|| check_disk(&node.resources.usage)));
        findings.extend(check_fencing(view, node));
        findings
            .extend(find_public_ports(view, node, closure).await.into_iter().flat_map(describe_public_ports));
    }
    findings.extend(
        view.nodes
            .values()
            .filter(|node| node.name != *own_name)
            .filter_map(|node| check_reported_disk(node)),
    );
    if view.standing.quorum {
        findings.extend(check_settings(client).await);
    }
    let others = view.nodes.values().filter(|node| node.name != *own_name && !node.agent);
    let (left_behind, members): (Vec<_>, Vec<_>) = others.partition(|node| view.awaits_rejoin(&node.name));
    findings.extend(left_behind.iter().map(|node| {
        let remedy = view.advise_rejoin(&node.name).to_string();
        found(Level::Wrong, "recovery", format!("the recovery left {} behind", node.name), remedy)
    }));
    let checks = members.into_iter().map(|node| examine_other(node));
    findings.extend(join_all(checks).await.into_iter().flatten());
    Ok(findings)
}

fn describe_public_ports(all: Vec<PublicPorts>) -> Vec<Finding> {
    if all.is_empty() {
        return vec![found(
            Level::Ok,
            "public",
            "neither the node nor a service answers on the public side",
            "",
        )];
    }
    let describe = |PublicPorts { owner, open, remedy }| {
        let open = Vec::from_iter(open.iter().map(ToString::to_string)).join(", ");
        found(Level::Note, "public", format!("{owner} listens on the public side, at {open}"), remedy)
    };
    all.into_iter().map(describe).collect()
}

async fn check_isolation(client: &mut ApiClient) -> Option<Finding> {
    let settings = write_call!(client, ClusterServiceClient::get_settings, GetSettingsRequest {}).ok()?;
    let value: IsolationDefault = settings.values.get(IsolationDefault::SETTING)?.parse().ok()?;
    (value == IsolationDefault::ByPriority).then(|| {
        let text = "a node that is cut off stops even the services that could safely keep running";
        let remedy = format!(
            "stop only what could run twice: quorate settings set {}=auto",
            IsolationDefault::SETTING
        );
        found(Level::Note, "isolation", text, remedy)
    })
}

/// Says nothing while no operator has a token.
async fn check_operators(client: &mut ApiClient) -> Option<Finding> {
    let listed = write_call!(client, AccessServiceClient::list_tokens, ListTokensRequest {}).ok()?;
    listed.tokens.iter().find(|token| token.role == "operator" && !token.ended)?;
    Some(match listed.unrestricted_nodes.as_slice() {
        [] => found(Level::Ok, "operators", "every node restricts what operators may run", ""),
        nodes => found(Level::Note, "operators", describe_unrestricted(nodes), RESTRICT_REMEDY),
    })
}

async fn check_timings(client: &mut ApiClient) -> Option<Finding> {
    let listed = write_call!(client, ClusterServiceClient::get_settings, GetSettingsRequest {}).ok()?;
    let known = listed.values.into_iter().filter(|(name, _)| SETTING_NAMES.contains(&name.as_str()));
    let changes: Vec<_> =
        known.map(|(name, value)| SettingChange { value: normalize_setting(&name, &value), name }).collect();
    let settings = ClusterSettings::default().with_changes(&changes).ok()?;
    let lease = settings.terms.lease;
    let needed = settings.lease_for_leader_change();
    if lease < needed {
        let text = format!("the lease of {lease} may expire on every node when the leader's host dies");
        return Some(found(
            Level::Note,
            "timings",
            text,
            format!("quorate settings set heartbeat.timeout={needed}"),
        ));
    }
    (settings.raft == ClusterSettings::default().raft).then(|| {
        let text = "the election timeouts of an earlier release are too short for distant or busy hosts";
        found(Level::Note, "timings", text, "quorate settings set timing.profile=default")
    })
}

fn check_quorum(view: &ClusterView) -> Finding {
    if view.standing.quorum {
        return found(Level::Ok, "quorum", &*view.standing.sentence, "");
    }
    found(Level::Wrong, "quorum", &*view.standing.sentence, "`quorate status` says how to get it back")
}

fn check_data(view: &ClusterView) -> Option<Finding> {
    let mut problems = view.cluster_problems.iter();
    if let Some(problem) = problems.find(|problem| problem.kind == ProblemKind::UnprotectedData) {
        return Some(found(
            Level::Wrong,
            "backups",
            &*problem.cause,
            problem.remedy.clone().unwrap_or_default(),
        ));
    }
    let gaps = describe_backup_gaps(&view.list_data())?;
    Some(found(Level::Note, "backups", gaps, "`quorate backups` says why, and what to do"))
}

fn check_receivers(view: &ClusterView) -> Finding {
    let failure = view.cluster.incident.as_ref().and_then(|incident| incident.list_failures().next());
    if let Some(problem) = view.cluster_problems.iter().find(|problem| problem.kind == ProblemKind::Notify) {
        found(Level::Note, "notify", &*problem.cause, problem.remedy.clone().unwrap_or_default())
    } else if !is_anybody_notified(view) {
        found(Level::Note, "notify", "nobody is notified when something fails", RECEIVER_REMEDY)
    } else if let Some(why) = failure {
        found(Level::Note, "notify", why, "try each receiver with `quorate alerts --test`")
    } else {
        found(Level::Ok, "notify", "the cluster has receivers for its alerts", "")
    }
}

fn check_deadlines(node: &NodeView) -> Finding {
    match &node.unarmed {
        _ if node.armed => found(
            Level::Ok,
            "deadlines",
            "the guard will stop instances in time if this node's lease expires",
            "",
        ),
        Some(why) => found(Level::Wrong, "deadlines", &*why.why, &*why.remedy),
        None => found(Level::Note, "deadlines", "the guard has not reported yet", "ask again in a moment"),
    }
}

fn check_reported_disk(node: &NodeView) -> Option<Finding> {
    node.disk
        .as_ref()
        .map(|trouble| found(Level::Wrong, "disk", trouble.describe(&node.name), &*trouble.remedy))
}

fn check_disk(usage: &NodeUsage) -> Option<Finding> {
    let total = usage.disk_total.0;
    let free = total.saturating_sub(usage.disk_used.0);
    let text = format!("{} of {} are free in the data directory", MemoryMib(free), usage.disk_total);
    (total > 0).then(|| match free * 100 < total * MIN_FREE_PERCENT {
        true => found(Level::Wrong, "disk", text, "make room: a node that cannot write starts nothing"),
        false => found(Level::Ok, "disk", text, ""),
    })
}

fn check_fencing(view: &ClusterView, node: &NodeView) -> Vec<Finding> {
    let methods: Vec<&FenceMethodView> = node.fencing.levels.iter().flatten().collect();
    if methods.is_empty() {
        // A single node has no peer that could fence it.
        let text = "no other node can switch this host off: if it is lost, its critical services will wait for an operator";
        let remedy = "name its power switch or BMC under fencing in the node's file";
        return (view.nodes.len() > 1)
            .then(|| found(Level::Note, "fencing", text, remedy))
            .into_iter()
            .collect();
    }
    let check = |method: &&FenceMethodView| {
        let missing: Vec<String> = method
            .missing
            .iter()
            .map(|tool| format!("{}: {}; {}", tool.node, tool.why, tool.remedy))
            .collect();
        match method.able.is_empty() && !missing.is_empty() {
            true => {
                found(Level::Wrong, "fencing", format!("{} cannot be used", method.name), missing.join("; "))
            }
            false => found(Level::Ok, "fencing", format!("{} can switch this host off", method.name), ""),
        }
    };
    methods.iter().map(check).collect()
}

/// Checks that another node is reachable at all its addresses, and compares its clock.
async fn examine_other(node: &NodeView) -> Vec<Finding> {
    let peers = node.segments.iter().map(|endpoint| ("node-to-node", endpoint.address()));
    let api = node.endpoints.get("grpc").map(|address| ("API", address.clone()));
    let mut findings =
        join_all(peers.chain(api).map(|(what, address)| check_port(&node.name, what, address))).await;
    findings.extend(check_clock(node).await);
    findings
}

async fn check_port(node: &NodeId, what: &str, address: String) -> Finding {
    let problem = match timeout(CONNECT_TIMEOUT, TcpStream::connect(&address)).await {
        Ok(Ok(_)) => return found(Level::Ok, "port", format!("{node} is reached at {address} ({what})"), ""),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer".to_owned(),
    };
    found(
        Level::Wrong,
        "port",
        format!("{node} is not reached at {address} ({what}): {problem}"),
        format!("check that {node} runs, and that no firewall closes the port"),
    )
}

/// Compares another node's wall clock with this one. Leases do not depend on it, but people compare timestamps.
async fn check_clock(node: &NodeView) -> Option<Finding> {
    let address = node.endpoints.get("http")?;
    let before = wall_now().0;
    let remote = timeout(CONNECT_TIMEOUT, fetch_time(address)).await.ok()??;
    let after = wall_now().0;
    // The remote time was taken between `before` and `after`, and is truncated to whole seconds.
    let difference = before.saturating_sub(remote + 999).max(remote.saturating_sub(after));
    let name = &node.name;
    Some(match difference > MAX_CLOCK_DIFFERENCE_MS {
        true => found(
            Level::Wrong,
            "clock",
            format!("the clock of {name} is {} off this one's", format_duration(difference)),
            "synchronize both clocks with NTP; leases do not depend on it, but times in logs and events do",
        ),
        false => found(Level::Ok, "clock", format!("{name} has the same time"), ""),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_is_judged_by_what_it_can_do() {
        assert_eq!(check_kernel("4.18.0-553.el8", None).level, Level::Ok);
        let old = check_kernel("4.19.0", Some(rustix::io::Errno::NOSYS));
        assert!(old.level == Level::Wrong && old.remedy.contains("Linux 5.3"), "{old:?}");
    }

    #[test]
    fn a_full_disk_is_wrong_and_one_with_room_is_not() {
        let usage = |used| NodeUsage {
            disk_total: MemoryMib(1_000),
            disk_used: MemoryMib(used),
            ..NodeUsage::default()
        };
        assert_eq!(check_disk(&usage(950)).map(|found| found.level), Some(Level::Wrong));
        assert_eq!(check_disk(&usage(500)).map(|found| found.level), Some(Level::Ok));
        assert!(check_disk(&NodeUsage::default()).is_none());
    }
}
