//! `quorate init` and `quorate join`: set up a cluster on several hosts without writing a configuration file.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_cli::client::ApiClient;
use quorate_cli::discovery::{is_beside_root_node, is_default_dir_chosen, sudo_prefix, unreadable_dir_error};
use quorate_cli::output_format::{OutputFormat, print, print_json, print_note};
use quorate_cli::{GlobalArgs, RECEIVER_REMEDY, block_on, fetch, is_anybody_notified};
use quorate_host::local_discovery::{NodeLockFile, default_data_dir, is_node_dir};
use quorate_host::own_address::{address_towards, find_own_address, find_private_address};
use quorate_identity::data_dir::{read_identity, set_membership_aside};
use quorate_model::ids::NodeId;
use quorate_model::text::clean_line;
use quorate_node::background::{
    NewNode, config_file, default_node_name, find_running_node, write_config_file,
};
use quorate_node::{TokenSource, find_config_path, read_config};
use quorate_proto::error::ApiError;
use quorate_transport::join_token::{JoinToken, TokenError};
use quorate_view::format_count;
use serde_json::json;

use crate::commands::init_token::make_join_token;
use crate::commands::install::own_unit::{
    NodeAtBoot, await_ready, can_use_unit, is_installed, is_started_by_unit, is_supervised, set_up_unit,
    start_own_node, stop_own_node,
};
use crate::commands::install::{find_node_of_sudo_user, is_unit_active};
use crate::commands::node_address::{
    HostArgs, await_reached, change_address, explain_address, read_own_config,
};
use crate::commands::node_settings::NodeSettingArgs;
use crate::commands::rebuild::RebuildArgs;
use crate::commands::rejoin::{self, RejoinOutcome, RejoinRequest};

/// The options that `quorate init` and `quorate join` share.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct NewNodeArgs {
    #[command(flatten)]
    host: HostArgs,
    /// The node's name [default: this host's name]
    #[arg(long, value_name = "NAME")]
    name: Option<NodeId>,
    #[command(flatten)]
    settings: NodeSettingArgs,
    /// Do not set up the systemd unit that starts root's node at boot
    #[arg(long)]
    no_install: bool,
}

/// Arguments of `quorate init`.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  sudo quorate init               also starts the node at every boot
  sudo quorate init --interface eth1 --name n1
  sudo quorate init --label zone=a --allow-exec admin
  sudo quorate init --backup /mnt/backup --env-file backup.env
  sudo quorate init --restore /mnt/backup --env-file backup.env

On a host that has a node, this applies the options to that node and prints a new join command.")]
pub(super) struct InitArgs {
    #[command(flatten)]
    node: NewNodeArgs,
    #[command(flatten)]
    pub(super) rebuild: Box<RebuildArgs>,
}

/// Arguments of `quorate join`.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  sudo quorate join q2/6f1d../..  also starts the node at every boot
  sudo quorate join --witness     vote, but run no instances
  sudo quorate join --label a=b   on a member: change its file and restart it
  quorate join                    prompt for the token, to keep it out of shell history
  quorate join --token-file /run/token --interface eth1
  quorate join --rejoin           after a restore, or with a damaged log

Use the same command to rejoin a node that left the cluster or was excluded by a recovery. The node
may be running or stopped.")]
pub(super) struct JoinArgs {
    /// The token that `quorate init` or `quorate join-token` printed on another host
    #[arg(value_name = "TOKEN", conflicts_with_all = ["token", "token_file"])]
    text: Option<String>,
    #[command(flatten)]
    token: TokenSource,
    /// Join as an agent, which runs instances but has no Raft log or vote; for clusters of more than 50 nodes
    #[arg(long, conflicts_with = "witness")]
    agent: bool,
    /// Give up this node's membership and join as a new member; its instances and their data are kept
    #[arg(long)]
    rejoin: bool,
    /// The node's config file [default: the one it was last started with]
    #[arg(long, value_name = "FILE", requires = "rejoin")]
    config: Option<PathBuf>,
    #[command(flatten)]
    node: NewNodeArgs,
}

impl NewNodeArgs {
    fn choose_host(&self, detect: impl FnOnce() -> anyhow::Result<IpAddr>) -> anyhow::Result<IpAddr> {
        self.host.choose(self.settings.advertise, detect)
    }

    fn new_node(&self, host: IpAddr, token: Option<String>) -> NewNode {
        NewNode { name: self.name.clone(), host, token, is_agent: false }
    }

    /// Starts a node that is not running, with the settings of these options.
    fn start(&self, node: &NewNode, dir: &Path) -> anyhow::Result<NodeLockFile> {
        if is_node_dir(dir) {
            if let Some(text) = self.edit_member_file(dir)? {
                write_config_file(&config_file(dir), &text)?;
            }
        } else if !self.settings.is_empty() {
            self.settings.write_into(&node.ensure_config_file(dir)?)?;
        }
        start_own_node(node, dir)
    }

    /// Returns the new text of a member's file, if these options change it.
    fn edit_member_file(&self, dir: &Path) -> anyhow::Result<Option<String>> {
        if !self.settings.is_empty()
            && let Some(file) = find_config_path(dir).filter(|file| !rejoin::is_generated(dir, file))
        {
            anyhow::bail!(
                "the node's settings are in {}; set labels, split_brain.role or exec.allow there, and restart it",
                file.display()
            );
        }
        self.settings.edit_file_of_member(&config_file(dir))
    }

    /// Restarts a running member if these options change its file. Its instances keep running under its guard.
    fn change_member(
        &self,
        global: &GlobalArgs,
        dir: &Path,
        running: NodeLockFile,
    ) -> anyhow::Result<NodeLockFile> {
        if self.edit_member_file(dir)?.is_none() {
            return Ok(running);
        }
        anyhow::ensure!(
            can_use_unit(dir) || !is_supervised(&running),
            "these options need a restart of the node, which another program has started; nothing was changed. Set \
             labels or exec.allow in {}, and restart the node there",
            config_file(dir).display()
        );
        if let Err(why) = rejoin::check_restart(global, dir) {
            anyhow::bail!(
                "these options need a restart of the node, and {why}; nothing was changed. Bring back the other \
                 voters, and run this command again"
            );
        }
        stop_own_node(dir, running.pid)?;
        let started = self.start(&NewNode::trial(), dir)?;
        print_note(&format!("{} was changed, and the node was restarted", config_file(dir).display()));
        Ok(started)
    }

    /// Sets up the unit, which may restart the node, and waits for a node that this command has started.
    fn install(
        &self,
        global: &GlobalArgs,
        dir: &Path,
        node: NodeLockFile,
        earlier: Option<&NodeLockFile>,
    ) -> Result<NodeAtBoot, ApiError> {
        let was_running = earlier.is_some_and(|earlier| earlier.pid == node.pid);
        let installed = set_up_unit(global, dir, node, !self.no_install, was_running)
            .map_err(|error| ApiError::from_error(&error))?;
        if earlier.is_none_or(|earlier| earlier.pid != installed.node.pid) {
            await_ready(global, dir, &installed.node);
            if installed.is_installed {
                super::host_names::mention_name_trouble(dir, installed.node.pid);
            }
        }
        Ok(installed)
    }

    fn names_host(&self) -> bool {
        self.host.is_given() || self.settings.advertise.is_some()
    }

    /// Starts a member that is to listen on `host`, or applies the other options if it does so already.
    fn move_member(
        &self,
        global: &GlobalArgs,
        dir: &Path,
        host: IpAddr,
        running: Option<&NodeLockFile>,
    ) -> anyhow::Result<NodeLockFile> {
        let config = read_own_config(dir, host)?;
        if let Some(name) = self.name.as_ref().filter(|name| **name != config.node) {
            anyhow::bail!("the node here is {}, and keeps its name; leave out --name {name}", config.node);
        }
        let old = config.bind.host.parse::<IpAddr>().ok();
        let opens = old.is_some_and(|old| old.is_loopback()) && !host.is_loopback();
        if opens || (self.names_host() && old != Some(host)) {
            self.edit_member_file(dir)?;
            change_address(dir, &config, host, running)?;
        } else if let Some(running) = running {
            return self.change_member(global, dir, running.clone());
        }
        self.start(&self.new_node(host, None), dir)
    }
}

/// A node keeps the name of an earlier attempt to join, which surprises a user who has renamed the host since.
fn mention_earlier_name(dir: &Path) {
    let file = config_file(dir);
    if let Ok(config) = read_config(&file)
        && default_node_name().is_ok_and(|name| name != config.node)
    {
        print_note(&format!("note: {} names this node {}; --name changes that", file.display(), config.node));
    }
}

/// Keeps an ordinary account that has forgotten sudo from starting a second node beside root's.
pub(super) fn check_no_second_node(dir: &Path) -> Result<(), ApiError> {
    if is_node_dir(dir) || is_default_dir_chosen() || !is_beside_root_node() {
        return Ok(());
    }
    Err(ApiError::denied(
        "root has a node on this host, and this account has none; nothing was started",
        "run the command with sudo; for a second node of your own: quorate init --data-dir DIR",
    ))
}

/// Refuses or mentions a second node on this host, unless the user has named its directory.
fn check_other_accounts(global: &GlobalArgs, dir: &Path) -> Result<(), ApiError> {
    if global.data_dir.is_some() || dir != default_data_dir() || is_node_dir(dir) {
        return Ok(());
    }
    if let Some((user, own)) = find_node_of_sudo_user()
        && let Ok(Some(node)) = find_running_node(&own)
    {
        print_note(&format!(
            "note: {user} runs a separate node here, which commands without sudo will find; {user} can stop it with \
             `kill {}`",
            node.pid
        ));
    }
    check_no_second_node(dir)
}

/// Creates a cluster that other hosts can join, or opens this host's cluster to them. Prints the join command.
pub(super) fn init_cluster(args: &InitArgs, global: &GlobalArgs) -> Result<(), ApiError> {
    let dir = node_dir(global);
    check_other_accounts(global, &dir)?;
    let running = find_running_node(&dir).map_err(|error| unreadable_dir_error(&error))?;
    let is_new = !is_node_dir(&dir);
    let host = args.node.choose_host(find_private_address).map_err(|error| ApiError::from_error(&error))?;
    let secret = args.rebuild.read_secret()?;
    let backup = args.rebuild.check_backup(secret.as_ref())?;
    let rebuild = args.rebuild.restore_into(global, &dir, secret.as_ref(), |dir| {
        let file = args.node.new_node(host, None).ensure_config_file(dir)?;
        if !args.node.settings.is_empty() {
            args.node.settings.write_into(&file)?;
        }
        Ok(file)
    })?;
    if global.dry_run {
        return Ok(());
    }
    let started = (|| {
        if is_new {
            let node = args.node.start(&args.node.new_node(host, None), &dir)?;
            // The node creates its cluster before the unit restarts it.
            await_ready(global, &dir, &node);
            return Ok(node);
        }
        args.node.move_member(global, &dir, host, running.as_ref())
    })()
    .map_err(|error| ApiError::from_error(&error))?;
    let installed = args.node.install(global, &dir, started, running.as_ref())?;
    args.rebuild.renew_secret(&dir, secret.as_ref());
    if let Some(backup) = backup {
        backup.switch_on(&dir)?;
    }
    let token = make_join_token(|| own_client(global, &dir), &installed.node)?;
    explain_address(global.output, &dir);
    tell_how_to_join(global, &dir, &installed, token, rebuild)
}

/// Starts a node here that joins the cluster of a token.
pub(super) fn join_cluster(
    mut args: JoinArgs,
    global: &GlobalArgs,
    variable: Option<OsString>,
) -> Result<(), ApiError> {
    let config = args.config.as_deref().map(read_config).transpose().map_err(|error| start_error(&error))?;
    let configured_dir =
        config.as_ref().and_then(|config| config.data_dir.clone()).filter(|_| global.data_dir.is_none());
    let dir = configured_dir.map_or_else(|| node_dir(global), PathBuf::from);
    if args.config.is_none() {
        check_other_accounts(global, &dir)?;
    }
    let running = find_running_node(&dir).map_err(|error| unreadable_dir_error(&error))?;
    let usage = |why: String| ApiError::usage(why, "pass the token that `quorate join-token` printed");
    args.token.take_argument(args.text.take());
    args.token.take_variable(variable).map_err(usage)?;
    let member_view = running.as_ref().filter(|_| is_node_dir(&dir));
    let member_view = member_view.and_then(|_| rejoin::fetch_member_view(global, &dir));
    if let Some(running) =
        running.as_ref().filter(|_| member_view.is_some() && !args.token.is_given() && !args.rejoin)
    {
        return keep_member(&args.node, global, &dir, running);
    }
    let text = args.token.read_or_ask(running.is_none() && is_node_dir(&dir) && !args.rejoin);
    let text = text.map_err(|error| start_error(&error))?;
    let join_token = text.as_deref().map(JoinToken::parse).transpose();
    let join_token = join_token.map_err(|error| start_error(&error.into()))?;
    // A node that has lost its identity file still has its log, and does not start until that is moved aside.
    let was_member = is_node_dir(&dir) || (args.rejoin && dir.join("raft").exists());
    if let Some(token) = join_token.as_ref().filter(|_| was_member || args.config.is_some()) {
        let host = args.node.names_host().then(|| args.node.choose_host(find_own_address));
        let request = RejoinRequest {
            is_forced: args.rejoin,
            config: args.config.clone().zip(config),
            name: args.node.name.clone(),
            host: host.transpose().map_err(|error| start_error(&error))?,
            is_agent: args.agent,
            settings: args.node.settings.clone(),
        };
        if let Some(outcome) = rejoin::rejoin_cluster(global, &dir, token, &request, member_view.as_ref())? {
            return report_rejoin(&args.node, global, &dir, outcome, running.is_some());
        }
    }
    match &running {
        Some(running) if is_node_dir(&dir) => {
            if !is_of_other_cluster(&dir, join_token.as_ref())? {
                return keep_member(&args.node, global, &dir, running);
            }
            args.node.settings.edit_file(&config_file(&dir)).map_err(|error| start_error(&error))?;
            leave_own_cluster(global, &dir, running)?;
        }
        // An earlier join is still waiting for its cluster.
        Some(running) => stop_own_node(&dir, running.pid).map_err(|error| start_error(&error))?,
        None => {}
    }
    if args.node.name.is_none() && !is_node_dir(&dir) {
        mention_earlier_name(&dir);
    }
    if text.is_none() && is_node_dir(&dir) && global.output == OutputFormat::Table {
        print_note("note: this starts the node as it was; if its cluster was restored since, add --rejoin");
    }
    let is_new = !is_node_dir(&dir);
    let started = (|| {
        let members: Vec<SocketAddr> = join_token
            .iter()
            .flat_map(|token| &token.addresses)
            .filter_map(|address| address.to_socket_addrs().ok()?.next())
            .collect();
        let detect = || members.iter().find_map(|member| address_towards(*member)).map_or_else(find_own_address, Ok);
        let node = args.node.new_node(args.node.choose_host(detect)?, text);
        let started = args.node.start(&NewNode { is_agent: args.agent, ..node }, &dir);
        let is_loopback_only = join_token.as_ref().is_some_and(JoinToken::is_for_one_host);
        started.with_context(|| match is_loopback_only {
            true => "the token is of a cluster that listens on loopback alone; `quorate init` on its host opens it",
            false => "this host did not join",
        })
    })()
    .map_err(|error| start_error(&error))?;
    let installed = args.node.install(global, &dir, started, None)?;
    explain_address(global.output, &dir);
    // Nobody connects to an agent before it has work.
    if is_new && !args.agent {
        await_reached(&dir, || rejoin::fetch_member_view(global, &dir))?;
    }
    if let Some(view) = rejoin::fetch_member_view(global, &dir) {
        super::host_lacks::mention_lacks(&view, &installed.node.node);
    }
    report_join(global.output, &dir, &installed)
}

/// Handles `quorate join` on a running member that stays one. Only its settings and its address can change.
fn keep_member(
    args: &NewNodeArgs,
    global: &GlobalArgs,
    dir: &Path,
    running: &NodeLockFile,
) -> Result<(), ApiError> {
    let has_new_host = args.host.differs_from(running) || args.settings.advertise.is_some();
    if args.settings.is_empty() && !has_new_host {
        return Err(already_member(running, dir));
    }
    let changed = if has_new_host {
        args.choose_host(find_own_address).and_then(|host| args.move_member(global, dir, host, Some(running)))
    } else {
        args.change_member(global, dir, running.clone())
    };
    let node = changed.map_err(|error| start_error(&error))?;
    explain_address(global.output, dir);
    report_join(global.output, dir, &args.install(global, dir, node, Some(running))?)
}

fn report_join(output: OutputFormat, dir: &Path, started: &NodeAtBoot) -> Result<(), ApiError> {
    match output {
        OutputFormat::Json => print_json(&describe(dir, started)),
        OutputFormat::Table => print(&format!(
            "{}\n\n  {}    opens the cockpit\n",
            summarize(dir, started),
            cockpit_command(dir)
        )),
    }
}

fn report_rejoin(
    args: &NewNodeArgs,
    global: &GlobalArgs,
    dir: &Path,
    outcome: RejoinOutcome,
    was_running: bool,
) -> Result<(), ApiError> {
    match (outcome, global.output) {
        (RejoinOutcome::Running(node, file), output) => {
            let started = if rejoin::is_generated(dir, &file) {
                // A node that turned out to be a member still has its earlier settings.
                let node = args.change_member(global, dir, node).map_err(|error| start_error(&error))?;
                args.install(global, dir, node, None)?
            } else {
                await_ready(global, dir, &node);
                NodeAtBoot::of_own_file(node, dir, &file)
            };
            if output == OutputFormat::Table {
                return print(&format!("{}\n", summarize_with_file(&file, &started)));
            }
            let mut all = describe(dir, &started);
            all["file"] = json!(file);
            // A script that has stopped the unit runs this command next, which does no harm if the unit runs.
            if !was_running && is_started_by_unit(&file) {
                all["next"] = json!(rejoin::start_command(dir));
            }
            print_json(&all)
        }
        (RejoinOutcome::Stopped(start), OutputFormat::Json) => {
            print_json(&json!({"data_dir": dir, "next": start, "installed": is_installed(dir)}))
        }
        (RejoinOutcome::Stopped(start), OutputFormat::Table) => {
            print(&format!("the node is a member of the cluster, and is not running\nstart it: {start}\n"))
        }
    }
}

/// True if the token is of another cluster than the node of this directory.
fn is_of_other_cluster(dir: &Path, token: Option<&JoinToken>) -> Result<bool, ApiError> {
    let identity = read_identity(dir).map_err(|error| ApiError::from_error(&error))?;
    Ok(identity.zip(token).is_some_and(|(identity, token)| identity.cluster != token.cluster))
}

/// Abandons this host's own cluster in order to join another, provided that it has no services and no other nodes. This
/// helps an operator who ran `quorate init` on every host.
fn leave_own_cluster(global: &GlobalArgs, dir: &Path, running: &NodeLockFile) -> Result<(), ApiError> {
    let failed = |error: anyhow::Error| ApiError::from_error(&error);
    let view = block_on(async { fetch::fetch_view(&mut own_client(global, dir)?, true).await })?.view;
    if view.nodes.len() > 1 || !view.services.is_empty() {
        let nodes = format!(
            "{} and {}",
            format_count(view.nodes.len(), "node", "nodes"),
            format_count(view.services.len(), "service", "services")
        );
        let mut error = already_runs(running, dir, &format!(", in another cluster of {nodes}"));
        "if the token's cluster was restored from this one: quorate join --rejoin. Otherwise delete its services and \
         have its other nodes leave, then join; or name another --data-dir for a second node"
            .clone_into(&mut error.remedy);
        return Err(error);
    }
    if is_unit_active() && !view.jobs.is_empty() {
        let mut error = already_runs(running, dir, ", in another cluster that has jobs");
        "delete them, then join; `quorate jobs` lists them".clone_into(&mut error.remedy);
        return Err(error);
    }
    if is_unit_active() && !can_use_unit(dir) {
        let mut error = already_runs(running, dir, ", and systemd would start it again");
        "`quorate uninstall` removes its systemd unit; then join".clone_into(&mut error.remedy);
        return Err(error);
    }
    stop_own_node(dir, running.pid).map_err(failed)?;
    let backup_dir = set_membership_aside(dir).map_err(failed)?;
    print_note(&format!(
        "{} leaves the cluster that it had alone, without a service; what was stored of it is in {}",
        running.node,
        backup_dir.display()
    ));
    Ok(())
}

/// Converts the error of a node that did not start. An unreadable token is a usage error.
fn start_error(error: &anyhow::Error) -> ApiError {
    match error.downcast_ref::<TokenError>() {
        Some(_) => ApiError::usage(format!("{error:#}"), ""),
        None => ApiError::from_error(error),
    }
}

fn already_member(running: &NodeLockFile, dir: &Path) -> ApiError {
    let mut error = already_runs(running, dir, ", and is a member of its cluster; nothing was changed");
    "if it is leaving, wait until it has left; for a second node name another --data-dir"
        .clone_into(&mut error.remedy);
    error
}

fn already_runs(running: &NodeLockFile, dir: &Path, more: &str) -> ApiError {
    let message =
        format!("node {} runs here already, with its data in {}{more}", running.node, dir.display());
    ApiError::rejected(message, "for a second one name another --data-dir")
}

pub(super) fn own_client(global: &GlobalArgs, dir: &Path) -> Result<ApiClient, ApiError> {
    ApiClient::from_options(&GlobalArgs {
        data_dir: Some(dir.to_owned()),
        endpoint: Vec::new(),
        context: None,
        ..global.clone()
    })
}

pub(super) fn node_dir(global: &GlobalArgs) -> PathBuf {
    global.data_dir.clone().unwrap_or_else(default_data_dir)
}

/// Returns the command that opens this node's cockpit. Without `--data-dir`, `quorate` would open or start the default
/// node.
fn cockpit_command(dir: &Path) -> String {
    if dir == default_data_dir() {
        format!("{}quorate", sudo_prefix())
    } else {
        format!("{}quorate --data-dir {}", sudo_prefix(), dir.display())
    }
}

fn describe(dir: &Path, started: &NodeAtBoot) -> serde_json::Value {
    let node = &started.node;
    json!({
        "node": node.node, "address": node.bind, "pid": node.pid, "file": config_file(dir), "data_dir": dir,
        "installed": started.is_installed,
    })
}

fn summarize(dir: &Path, started: &NodeAtBoot) -> String {
    summarize_with_file(&config_file(dir), started)
}

fn summarize_with_file(file: &Path, NodeAtBoot { node, advice, .. }: &NodeAtBoot) -> String {
    format!(
        "node {} runs at {} (pid {}); its file is {}\n{advice}",
        node.node,
        node.bind,
        node.pid,
        // The default directory of root is a link, and the manual names where it leads.
        file.canonicalize().as_deref().unwrap_or(file).display()
    )
}

fn tell_how_to_join(
    global: &GlobalArgs,
    dir: &Path,
    node: &NodeAtBoot,
    token: Option<String>,
    rebuild: Option<serde_json::Value>,
) -> Result<(), ApiError> {
    let command = token.as_ref().map(|token| format!("quorate join {}", clean_line(token)));
    match global.output {
        OutputFormat::Json => {
            let mut all = describe(dir, node);
            all["token"] = json!(token);
            all["command"] = json!(command);
            if let Some(rebuild) = rebuild {
                all["rebuild"] = rebuild;
            }
            print_json(&all)
        }
        OutputFormat::Table => {
            // The node of a rebuilt cluster may not have read the restored receivers yet.
            let is_silent = token.is_some()
                && rebuild.is_none()
                && rejoin::fetch_member_view(global, dir).is_some_and(|view| !is_anybody_notified(&view));
            let advice =
                is_silent.then(|| format!("\nnobody is notified of failures yet\n{RECEIVER_REMEDY}\n"));
            let joining = command.map(|command| {
                format!("on each other host:\n  {}{command}\nthe token is valid for a day\n\n", sudo_prefix())
            });
            print(&format!(
                "{}\n\n{}here:\n  {}    opens the cockpit\n{}",
                summarize(dir, node),
                joining.unwrap_or_default(),
                cockpit_command(dir),
                advice.unwrap_or_default()
            ))
        }
    }
}
