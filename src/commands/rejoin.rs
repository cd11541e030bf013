//! `quorate join` on a host whose node was a member before. A node that is running is paused meanwhile and continues in
//! the same process, so nothing has to be stopped or removed by hand.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_cli::discovery::sudo_prefix;
use quorate_cli::fetch::fetch_view;
use quorate_cli::{GlobalArgs, block_on};
use quorate_host::local_discovery::NodeLockFile;
use quorate_host::standard_streams::describe_input;
use quorate_identity::data_dir::read_identity;
use quorate_model::config::Config;
use quorate_model::ids::NodeId;
use quorate_node::background::{NewNode, change_bind_host, config_file, write_config_file};
use quorate_node::pause::Pause;
use quorate_node::{Rejoined, find_config_path, parse_config, read_config, rejoin_stopped_node, shell_word};
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_transport::join_token::JoinToken;
use quorate_view::{ClusterView, has_left_cluster};

use crate::commands::init::own_client;
use crate::commands::install::is_of_other_account;
use crate::commands::install::own_unit::{can_use_unit, is_started_by_unit, start_own_node};
use crate::commands::node_settings::NodeSettingArgs;

/// The options of `quorate join` that concern an earlier member.
pub(super) struct RejoinRequest {
    pub is_forced: bool,
    /// The file of `--config`, with its content. Standard input can be read only once.
    pub config: Option<(PathBuf, Config)>,
    pub name: Option<NodeId>,
    pub host: Option<IpAddr>,
    pub is_agent: bool,
    pub settings: NodeSettingArgs,
}

/// What became of a node that was to join again.
pub(super) enum RejoinOutcome {
    /// The node runs, from this file.
    Running(NodeLockFile, PathBuf),
    /// The node is a member, and its operator starts it by this command.
    Stopped(String),
}

/// Returns the cluster's view if the node that runs here has a quorum and is a member.
pub(super) fn fetch_member_view(global: &GlobalArgs, dir: &Path) -> Option<ClusterView> {
    let fetched = block_on(async { fetch_view(&mut own_client(global, dir)?, false).await }).ok()?;
    fetched.view.nodes.contains_key(fetched.asked_node()).then_some(fetched.view)
}

/// Has an earlier member join the token's cluster. Returns `None` if the node is a member, of that cluster or of another
/// one, and was not told to give that up. `member_view` is the result of [`fetch_member_view`].
pub(super) fn rejoin_cluster(
    global: &GlobalArgs,
    dir: &Path,
    token: &JoinToken,
    request: &RejoinRequest,
    member_view: Option<&ClusterView>,
) -> Result<Option<RejoinOutcome>, ApiError> {
    let failed = |error: anyhow::Error| ApiError::from_error(&error);
    let is_same_cluster =
        read_identity(dir).is_ok_and(|identity| identity.is_some_and(|it| it.cluster == token.cluster));
    match member_view {
        Some(_) if !request.is_forced => return Ok(None),
        Some(view) if is_same_cluster => check_quorum_remains(view)?,
        None if !request.is_forced && !is_same_cluster && !has_left(global, dir) => return Ok(None),
        Some(_) | None => {}
    }
    let (file, mut config) = if let Some(given) = request.config.clone() {
        given
    } else if let Some(file) = find_config_path(dir) {
        let config = read_config(&file).map_err(failed)?;
        (file, config)
    } else {
        let message = format!("it is not known which file the node of {} is started with", dir.display());
        return Err(ApiError::usage(message, "name it: quorate join --rejoin --config FILE"));
    };
    check_request(dir, &file, &config, request).map_err(failed)?;
    // Options that the file cannot take are refused before the node is paused.
    if member_view.is_some() && is_same_cluster {
        request.settings.edit_file_of_member(&file).map_err(failed)?;
    } else {
        request.settings.edit_file(&file).map_err(failed)?;
    }
    let pause = Pause::begin(dir).map_err(failed)?;
    let rejoined = (|| {
        if let Some(host) = request.host.filter(|_| is_generated(dir, &file)) {
            change_bind_host(&file, host, config.bind.port)?;
            config = read_config(&file)?;
        }
        let edited = request.settings.edit_file(&file)?;
        if let Some(text) = &edited {
            config = parse_config(text, &file)?;
        }
        let rejoined = rejoin_stopped_node(config, dir, token, request.is_forced || !is_same_cluster)?;
        if let (Rejoined::Admitted, Some(text)) = (&rejoined, &edited) {
            write_config_file(&file, text)?;
        }
        anyhow::Ok(rejoined)
    })();
    let resumed = pause.end();
    match (rejoined.context("this host did not join").map_err(failed)?, resumed.map_err(failed)?) {
        (Rejoined::Admitted, Some(node)) => Ok(Some(RejoinOutcome::Running(node, file))),
        (Rejoined::StillMember, Some(_)) => Ok(None),
        (Rejoined::Unanswered(why), Some(_)) => Err(ApiError::new(
            ErrorCode::Unreachable,
            format!("the token's cluster cannot be asked: {why}; nothing was changed"),
            "take the token from a node that has a quorum, and check that this host reaches it",
        )),
        (_, None) if is_generated(dir, &file) && (can_use_unit(dir) || !is_started_by_unit(&file)) => {
            let node = start_own_node(&NewNode::trial(), dir).map_err(failed)?;
            Ok(Some(RejoinOutcome::Running(node, file)))
        }
        (Rejoined::Unanswered(why), None) => Err(ApiError::new(
            ErrorCode::Unreachable,
            format!("the token's cluster cannot be asked: {why}; nothing was changed"),
            format!("if the node is still a member, start it: {}", command_to_start(&file)),
        )),
        (Rejoined::Admitted | Rejoined::StillMember, None) => {
            Ok(Some(RejoinOutcome::Stopped(command_to_start(&file))))
        }
    }
}

/// True if the node that runs here knows that it is no longer a member.
fn has_left(global: &GlobalArgs, dir: &Path) -> bool {
    let fetched = block_on(async { fetch_view(&mut own_client(global, dir)?, true).await });
    fetched.is_ok_and(|fetched| has_left_cluster(&fetched.view))
}

/// The others can admit a voter again only if they have a quorum without it.
fn check_quorum_remains(view: &ClusterView) -> Result<(), ApiError> {
    let me = &view.me;
    if view.standing.voters_spare > 0 || !view.nodes.get(me).is_some_and(|node| node.voter) {
        return Ok(());
    }
    Err(ApiError::rejected(
        format!(
            "the cluster has no quorum without {me}, so it could not admit {me} again; nothing was changed"
        ),
        "bring back the other voters first, or let more nodes join",
    ))
}

/// Returns why the node that runs here should not be restarted now. Instances outlive a restart only if the cluster
/// renews their leases in time, which a single voter does as soon as it is back.
pub(super) fn check_restart(global: &GlobalArgs, dir: &Path) -> Result<(), String> {
    let view = fetch_member_view(global, dir).ok_or("the node has no quorum")?;
    let voters = view.nodes.values().filter(|node| node.voter).count();
    if voters == 1 || check_quorum_remains(&view).is_ok() {
        return Ok(());
    }
    Err(format!("the other nodes have no quorum without {}", view.me))
}

/// Refuses options that contradict the node's file.
fn check_request(dir: &Path, file: &Path, config: &Config, request: &RejoinRequest) -> anyhow::Result<()> {
    let shown = describe_input(file);
    if let Some(name) = request.name.as_ref().filter(|name| **name != config.node) {
        anyhow::bail!("the node here is {}, and keeps its name; leave out --name {name}", config.node);
    }
    ensure!(
        !request.is_agent || config.agent,
        "{shown} is not the file of an agent; set split_brain.role: agent there"
    );
    let is_new_host = request.host.is_some_and(|host| host.to_string() != config.bind.host);
    ensure!(
        !is_new_host || is_generated(dir, file),
        "the node's address is in {shown}; change bind_addr there"
    );
    ensure!(
        request.settings.is_empty() || is_generated(dir, file),
        "the node's settings are in {shown}; set labels, split_brain.role or exec.allow there"
    );
    Ok(())
}

/// True if this is the file that `quorate init` or `quorate join` wrote for the node.
pub(super) fn is_generated(dir: &Path, file: &Path) -> bool {
    config_file(dir).canonicalize().is_ok_and(|own| file.canonicalize().is_ok_and(|file| file == own))
}

/// Returns the command that starts the node of this file: by its unit, if it has one.
pub(super) fn command_to_start(file: &Path) -> String {
    match is_started_by_unit(file) {
        true => format!("{}systemctl start quorate", sudo_prefix()),
        false => format!("quorate node --config {}", shell_word(file)),
    }
}

/// Returns the command that starts the stopped node of this directory in the way in which it ran before.
pub(super) fn start_command(dir: &Path) -> String {
    match find_config_path(dir) {
        Some(file) if is_generated(dir, &file) && !is_started_by_unit(&file) => {
            format!("quorate join --data-dir {}", shell_word(dir))
        }
        Some(file) => command_to_start(&file),
        None => "quorate node --config FILE".to_owned(),
    }
}

/// Says how to have the node of this directory start at boot. `quorate install` knows only the generated file.
pub(super) fn start_at_boot_advice(dir: &Path) -> String {
    match find_config_path(dir).filter(|file| !is_generated(dir, file)) {
        Some(file) => format!("have a unit of your own run `{}`", command_to_start(&file)),
        None if is_of_other_account(dir) => format!(
            "have a unit with User= run `{}`; only a node that root has made is installed by itself",
            command_to_start(&config_file(dir))
        ),
        None => format!("install it with `{}quorate install --data-dir {}`", sudo_prefix(), shell_word(dir)),
    }
}
