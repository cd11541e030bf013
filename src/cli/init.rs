//! `quorate init` and `quorate join`: a cluster over several hosts with no file to write.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_core::ids::NodeId;
use quorate_core::view::{clean_line, format_count};
use serde_json::json;

use crate::api::error::{ApiError, ErrorCode};
use crate::cli::client::ApiClient;
use crate::cli::cluster::JoinTokenArgs;
use crate::cli::install::is_unit_active;
use crate::cli::{GlobalArgs, block_on, cluster, show, start_error};
use crate::local_discovery::{NodeLockFile, default_data_dir, is_node_dir, unreadable_dir_error};
use crate::node::background::{NewNode, change_bind_host, config_file, find_running_node, stop_node};
use crate::node::{JoinToken, TokenSource, read_config, read_identity, set_membership_aside};
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::own_address::{address_towards, find_own_address, interface_address};

/// What a new node is called and how others reach it.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct NewNodeArgs {
    /// The address by which the other hosts reach this one; found by itself if not given
    #[arg(long, value_name = "ADDRESS", conflicts_with = "interface")]
    address: Option<IpAddr>,
    /// Listen at the address of this network interface
    #[arg(long, value_name = "NAME")]
    interface: Option<String>,
    /// The node's name; this host's if not given
    #[arg(long, value_name = "NAME")]
    name: Option<NodeId>,
}

/// Arguments of `quorate init`.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  quorate init
  quorate init --interface eth1 --name n1")]
pub(super) struct InitArgs {
    #[command(flatten)]
    node: NewNodeArgs,
}

/// Arguments of `quorate join`.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  quorate join q2/6f1d../..
  quorate join                    asks for the token, so that it is in no shell history
  quorate join --token-file /run/token --interface eth1")]
pub(super) struct JoinArgs {
    /// What `quorate init` or `quorate join-token` printed on another host
    #[arg(value_name = "TOKEN", conflicts_with_all = ["token", "token_file"])]
    text: Option<String>,
    #[command(flatten)]
    token: TokenSource,
    /// Run instances without a log or a vote: for clusters of more than 50 nodes
    #[arg(long)]
    agent: bool,
    #[command(flatten)]
    node: NewNodeArgs,
}

impl NewNodeArgs {
    fn choose_host(&self, found: impl FnOnce() -> anyhow::Result<IpAddr>) -> anyhow::Result<IpAddr> {
        match (self.address, &self.interface) {
            (Some(address), _) => Ok(address),
            (None, Some(interface)) => interface_address(interface),
            (None, None) => found(),
        }
    }

    fn new_node(&self, host: IpAddr, token: Option<String>) -> NewNode {
        NewNode { name: self.name.clone(), host, token, is_agent: false }
    }

    /// Was it said how others are to reach the node?
    fn names_host(&self) -> bool {
        self.address.is_some() || self.interface.is_some()
    }
}

/// Begins a cluster that other hosts can join, or opens the one of this host to them; says how they do it.
pub(super) fn init_cluster(args: &InitArgs, global: &GlobalArgs) -> Result<(), ApiError> {
    let dir = node_dir(global);
    let running = find_running_node(&dir).map_err(|error| unreadable_dir_error(&error))?;
    let started = (|| {
        let host = args.node.choose_host(find_own_address)?;
        let file = config_file(&dir);
        if !is_node_dir(&dir) {
            return args.node.new_node(host, None).start(&dir);
        }
        anyhow::ensure!(
            file.exists(),
            "the node of {} has a file of its own elsewhere; set its bind_addr to {host} there and start it again",
            dir.display()
        );
        let config = read_config(&file)?;
        if let Some(name) = args.node.name.as_ref().filter(|name| **name != config.node) {
            anyhow::bail!("the node here is {}, and keeps its name; leave out --name {name}", config.node);
        }
        let bind = config.bind;
        let old = bind.host.parse::<IpAddr>().ok();
        let opens = old.is_some_and(|old| old.is_loopback()) && !host.is_loopback();
        if opens || (args.node.names_host() && old != Some(host)) {
            // What it runs goes on under its guard.
            running.iter().try_for_each(|node| stop_node(&dir, node.pid))?;
            change_bind_host(&file, host, bind.port)?;
        } else if let Some(running) = running {
            return Ok(running);
        }
        args.node.new_node(host, None).start(&dir)
    })()
    .map_err(|error| ApiError::from_error(&error))?;
    tell_how_to_join(global, &dir, &started)
}

/// Starts a node here that joins the cluster of a token.
pub(super) fn join_cluster(
    mut args: JoinArgs,
    global: &GlobalArgs,
    variable: Option<OsString>,
) -> Result<(), ApiError> {
    let dir = node_dir(global);
    let running = find_running_node(&dir).map_err(|error| unreadable_dir_error(&error))?;
    let usage = |why: String| ApiError::new(ErrorCode::Usage, why, "give what `quorate join-token` printed");
    args.token.take_argument(args.text.take());
    args.token.take_variable(variable).map_err(usage)?;
    if let Some(running) = running.as_ref().filter(|_| !args.token.is_given()) {
        return Err(already_runs(running, &dir, ""));
    }
    let text = args.token.read_or_ask(running.is_none() && is_node_dir(&dir));
    let text = text.map_err(|error| start_error(&error))?;
    let known = text.as_deref().map(JoinToken::parse).transpose();
    let known = known.map_err(|error| start_error(&error.into()))?;
    if let Some(running) = &running {
        leave_own_cluster(global, &dir, running, known.as_ref())?;
    }
    let started = (|| {
        let members: Vec<SocketAddr> = known
            .iter()
            .flat_map(|token| &token.addresses)
            .filter_map(|address| address.to_socket_addrs().ok()?.next())
            .collect();
        let towards = || members.iter().find_map(|member| address_towards(*member)).map_or_else(find_own_address, Ok);
        let node = args.node.new_node(args.node.choose_host(towards)?, text);
        let started = NewNode { is_agent: args.agent, ..node }.start(&dir);
        let is_closed = known.as_ref().is_some_and(JoinToken::is_for_one_host);
        started.with_context(|| match is_closed {
            true => "the token is of a cluster that listens on loopback alone; `quorate init` on its host opens it",
            false => "this host did not join",
        })
    })()
    .map_err(|error| start_error(&error))?;
    match global.output {
        OutputFormat::Json => print_json(&describe(&dir, &started)),
        OutputFormat::Table => print(&format!(
            "{}\n\n  {}    opens the cockpit\n",
            summarize(&dir, &started),
            cockpit_command(&dir)
        )),
    }
}

/// Whoever ran `quorate init` on every host has a cluster on each. One without a service and without another node is
/// given up for the one that is to be joined.
fn leave_own_cluster(
    global: &GlobalArgs,
    dir: &Path,
    running: &NodeLockFile,
    token: Option<&JoinToken>,
) -> Result<(), ApiError> {
    let failed = |error: anyhow::Error| ApiError::from_error(&error);
    let own = read_identity(dir).map_err(failed)?.map(|identity| identity.cluster);
    if own.is_none() || token.is_none_or(|token| Some(&token.cluster) == own.as_ref()) {
        return Err(already_runs(running, dir, ""));
    }
    let view = block_on(async { show::fetch_view(&mut own_client(global, dir)?, true).await })?.view;
    if view.nodes.len() > 1 || !view.services.is_empty() {
        let nodes = format!(
            "{} and {}",
            format_count(view.nodes.len(), "node", "nodes"),
            format_count(view.services.len(), "service", "services")
        );
        let mut error = already_runs(running, dir, &format!(", in another cluster of {nodes}"));
        "delete its services and have its other nodes leave, then join; or name another --data-dir for a second node"
            .clone_into(&mut error.remedy);
        return Err(error);
    }
    if is_unit_active() {
        let mut error = already_runs(running, dir, ", and systemd would start it again");
        "`quorate uninstall` takes it out of systemd's hands; then join".clone_into(&mut error.remedy);
        return Err(error);
    }
    stop_node(dir, running.pid).map_err(failed)?;
    let kept = set_membership_aside(dir).map_err(failed)?;
    print_note(&format!(
        "{} leaves the cluster that it had alone, without a service; what was stored of it is in {}",
        running.node,
        kept.display()
    ));
    Ok(())
}

fn already_runs(running: &NodeLockFile, dir: &Path, more: &str) -> ApiError {
    let message =
        format!("node {} runs here already, with its data in {}{more}", running.node, dir.display());
    ApiError::new(ErrorCode::Rejected, message, "for a second one name another --data-dir")
}

/// A client of the node of this host alone.
pub(super) fn own_client(global: &GlobalArgs, dir: &Path) -> Result<ApiClient, ApiError> {
    ApiClient::from_options(&GlobalArgs {
        data_dir: Some(dir.to_owned()),
        endpoint: Vec::new(),
        ..global.clone()
    })
}

/// Where the data of this host's node lie.
pub(super) fn node_dir(global: &GlobalArgs) -> PathBuf {
    global.data_dir.clone().unwrap_or_else(default_data_dir)
}

/// Without its folder, `quorate` would open another node, or begin one.
fn cockpit_command(dir: &Path) -> String {
    if dir == default_data_dir() {
        "quorate".to_owned()
    } else {
        format!("quorate --data-dir {}", dir.display())
    }
}

fn describe(dir: &Path, node: &NodeLockFile) -> serde_json::Value {
    json!({"node": node.node, "address": node.bind, "pid": node.pid, "file": config_file(dir), "data_dir": dir})
}

fn summarize(dir: &Path, node: &NodeLockFile) -> String {
    let file = config_file(dir);
    format!("node {} runs at {} (pid {}); its file is {}", node.node, node.bind, node.pid, file.display())
}

fn tell_how_to_join(global: &GlobalArgs, dir: &Path, node: &NodeLockFile) -> Result<(), ApiError> {
    let token = block_on(async {
        let client = &mut own_client(global, dir)?;
        let for_a_day = JoinTokenArgs { valid: Some(cluster::JOIN_TOKEN_TIME), nodes: None };
        match cluster::request_join_token(client, &for_a_day).await {
            // Some node runs a release that knows no such tokens.
            Err(error) if error.code == ErrorCode::Rejected => {
                cluster::request_join_token(client, &JoinTokenArgs::default()).await
            }
            made => made,
        }
    })?;
    let command = format!("quorate join {}", clean_line(&token.token));
    match global.output {
        OutputFormat::Json => {
            let mut all = describe(dir, node);
            all["token"] = json!(token.token);
            all["command"] = json!(command);
            print_json(&all)
        }
        OutputFormat::Table => print(&format!(
            "{}\n\non each other host:\n  {command}\n\nhere:\n  {}    opens the cockpit\n",
            summarize(dir, node),
            cockpit_command(dir)
        )),
    }
}
