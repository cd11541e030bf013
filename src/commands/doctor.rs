//! `quorate doctor`: looks at this host and its node for what keeps them from serving well, and says what to do. Changes
//! nothing.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use quorate_core::ids::NodeId;
use quorate_core::observation::NodeUsage;
use quorate_core::units::MemoryMib;
use quorate_core::view::{ClusterView, FenceMethodView, NodeView};
use serde::Serialize;
use serde_json::json;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::ApiClient;
use super::init::{node_dir, own_client};
use super::install::is_unit_installed;
use super::show::fetch_view;
use super::table::{format_duration, indent_lines};
use crate::api::error::{ApiError, ErrorCode};
use crate::cli::{GlobalArgs, block_on};
use crate::host::wall_now;
use crate::local_discovery::{is_node_dir, unreadable_dir_error};
use crate::node::background::find_running_node;
use crate::output_format::{OutputFormat, print, print_json};

/// How long a port of another node may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Clocks that are further apart than this make times in logs and events misleading.
const MAX_CLOCK_DIFFERENCE_MS: u64 = 1_000;
/// An answer without a body is shorter.
const MAX_ANSWER_BYTES: u64 = 16 * 1024;
/// With less than this part of the disk free, a node may soon be unable to write.
const MIN_FREE_PERCENT: u64 = 10;

pub(super) const EXAMPLES: &str = "Ends with 0 if nothing is wrong, and with 1 if something is.

Examples:
  quorate doctor
  quorate doctor -o json | jq '.items[] | select(.level == \"wrong\")'";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Ok,
    /// Can be so, but may not be meant.
    Note,
    Wrong,
}

/// What was looked at, and what to do about it.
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

/// Prints what was found; the exit code says whether something is wrong.
pub(super) fn examine_host(global: &GlobalArgs) -> Result<u8, ApiError> {
    let dir = node_dir(global);
    let running = find_running_node(&dir).map_err(|error| unreadable_dir_error(&error))?;
    let mut findings = Vec::new();
    match &running {
        None => findings.push(explain_missing_node(&dir)),
        Some(node) => {
            let text = format!("{} runs (pid {}), with its data in {}", node.node, node.pid, dir.display());
            findings.push(found(Level::Ok, "node", text, ""));
            findings.extend(check_start_at_boot());
            findings.extend(block_on(async { examine_node(&mut own_client(global, &dir)?).await })?);
        }
    }
    match global.output {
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
        let remedy = "start it: `systemctl start quorate`, or `quorate` where it was started by that";
        return found(Level::Wrong, "node", format!("the node of {} does not run", dir.display()), remedy);
    }
    let remedy = "begin a cluster by `quorate init`, or join one by `quorate join TOKEN`";
    found(Level::Wrong, "node", format!("there is no node in {}", dir.display()), remedy)
}

fn check_start_at_boot() -> Option<Finding> {
    // Elsewhere something else starts programs, and there is no way to ask it.
    let installed = is_unit_installed()?;
    Some(match installed {
        true => found(Level::Ok, "boot", "systemd starts the node with this host", ""),
        false => {
            found(Level::Note, "boot", "nothing of systemd starts the node with this host", "quorate install")
        }
    })
}

async fn examine_node(own: &mut ApiClient) -> Result<Vec<Finding>, ApiError> {
    let seen = match fetch_view(own, true).await {
        // An agent has no view of its own.
        Err(error) if error.code == ErrorCode::NoQuorum => {
            let remedy = "see that this host reaches the nodes with a log, and run `quorate status` there";
            return Ok(vec![found(Level::Wrong, "quorum", error.message, remedy)]);
        }
        seen => seen?,
    };
    let (view, me) = (&seen.view, seen.asked_node());
    let mut findings = vec![check_quorum(view)];
    if let Some(node) = view.nodes.get(me) {
        findings.push(check_deadlines(node));
        findings.extend(node.executors.iter().map(|executor| match &executor.unavailable {
            None => found(Level::Ok, "executor", format!("{} {}", executor.kind, executor.version), ""),
            Some(why) => {
                found(Level::Note, "executor", format!("{}: {}", executor.kind, why.why), &*why.remedy)
            }
        }));
        findings.extend(check_disk(&node.resources.usage));
        findings.extend(check_fencing(view, node));
    }
    let others = view.nodes.values().filter(|node| node.name != *me && !node.agent);
    let checks = others.map(|node| examine_other(node));
    findings.extend(join_all(checks).await.into_iter().flatten());
    Ok(findings)
}

fn check_quorum(view: &ClusterView) -> Finding {
    if view.standing.quorum {
        return found(Level::Ok, "quorum", &*view.standing.sentence, "");
    }
    found(Level::Wrong, "quorum", &*view.standing.sentence, "`quorate status` says how to get it back")
}

fn check_deadlines(node: &NodeView) -> Finding {
    match &node.unarmed {
        _ if node.armed => found(
            Level::Ok,
            "deadlines",
            "what may not run without a lease is ended in time, whatever fails",
            "",
        ),
        Some(why) => found(Level::Wrong, "deadlines", &*why.why, &*why.remedy),
        None => found(Level::Note, "deadlines", "not known yet who would hold them", "ask again in a moment"),
    }
}

fn check_disk(usage: &NodeUsage) -> Option<Finding> {
    let total = usage.disk_total.0;
    let free = total.saturating_sub(usage.disk_used.0);
    let text = format!("{} of {} are free where the data lie", MemoryMib(free), usage.disk_total);
    (total > 0).then(|| match free * 100 < total * MIN_FREE_PERCENT {
        true => found(Level::Wrong, "disk", text, "make room: a node that cannot write starts nothing"),
        false => found(Level::Ok, "disk", text, ""),
    })
}

fn check_fencing(view: &ClusterView, node: &NodeView) -> Vec<Finding> {
    let methods: Vec<&FenceMethodView> = node.fencing.levels.iter().flatten().collect();
    if methods.is_empty() {
        // Alone, there is nobody who could fence it.
        let text =
            "no other node can switch this host off: what is critical waits for a person if it is lost";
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

/// Is another node reached at all its addresses, and what does its clock say?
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

/// Nothing here depends on clocks, but people compare times.
async fn check_clock(node: &NodeView) -> Option<Finding> {
    let address = node.endpoints.get("http")?;
    let before = wall_now().0;
    let theirs = timeout(CONNECT_TIMEOUT, fetch_time(address)).await.ok()??;
    let after = wall_now().0;
    // It was told at some time between the question and the answer, without the part of the second.
    let apart = before.saturating_sub(theirs + 999).max(theirs.saturating_sub(after));
    let name = &node.name;
    Some(match apart > MAX_CLOCK_DIFFERENCE_MS {
        true => found(
            Level::Wrong,
            "clock",
            format!("the clock of {name} is {} off this one's", format_duration(apart)),
            "have both set by NTP; leases do not depend on it, but times in logs and events do",
        ),
        false => found(Level::Ok, "clock", format!("{name} has the same time"), ""),
    })
}

/// The time in milliseconds since 1970, as the HTTP port of a node dates its answers.
async fn fetch_time(address: &str) -> Option<u64> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    let request = format!("GET /healthz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut answer = Vec::new();
    stream.take(MAX_ANSWER_BYTES).read_to_end(&mut answer).await.ok()?;
    read_date(&String::from_utf8_lossy(&answer))
}

fn read_date(answer: &str) -> Option<u64> {
    let fields = answer.lines().take_while(|line| !line.is_empty()).filter_map(|line| line.split_once(':'));
    let (_, date) = fields.into_iter().find(|(name, _)| name.eq_ignore_ascii_case("date"))?;
    // HTTP says GMT, where the format for mails has an offset.
    let date = date.trim().replace("GMT", "+0000");
    let date = OffsetDateTime::parse(&date, &Rfc2822).ok()?;
    u64::try_from(date.unix_timestamp()).ok().map(|seconds| seconds * 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_tells_the_time() {
        let answer = "HTTP/1.1 200 OK\r\nDate: Tue, 29 Feb 2000 00:00:07 GMT\r\n\r\ndate: no";
        assert_eq!(read_date(answer), Some(951_782_407_000));
        assert_eq!(read_date("HTTP/1.1 200 OK\r\n\r\n"), None);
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
