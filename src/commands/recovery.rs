//! Disaster recovery: restores a snapshot, and prints the report of any recovery. Possible data loss is shown first, and
//! nothing changes unless the operator types the cluster's name and gives a reason.

use std::path::{Path, PathBuf};

use quorate_cli::GlobalArgs;
use quorate_cli::client::user_name;
use quorate_cli::output_format::{OutputFormat, print, print_json};
use quorate_cli::snapshots::{RestoreArgs, describe_snapshot, unchanged_error};
use quorate_cli::table::format_time;
use quorate_history::snapshot_file::Snapshot;
use quorate_host::local_discovery::default_data_dir;
use quorate_host::standard_streams::{describe_input, is_standard_stream};
use quorate_host::system;
use quorate_model::level::REJOIN_REMEDY;
use quorate_model::text::clean_line;
use quorate_node::recovery::offline_recovery;
use quorate_node::recovery::offline_recovery::Recovered;
use quorate_node::recovery::restored_access::{AccessChoice, RestoredAccess};
use quorate_node::recovery::restored_assets::{FoundAssets, check_assets, copy_assets};
use quorate_proto::error::ApiError;
use quorate_state::command::Actor;
use quorate_view::way_back::{KnownCluster, WayBackPlan};
use serde_json::{Value, json};

use crate::commands::recovery_losses::{UNKNOWN_NODES_WARNING, awaited_nodes};
use crate::commands::rejoin::command_to_start;
use crate::commands::snapshot_contents::{advise_on_assets, asset_sources, describe_access, join_missing};

/// The step before every recovery: see [`UNKNOWN_NODES_WARNING`].
pub(super) const SWITCH_OFF_STEP: &str = "switch off the host of any node that is not named above";

/// The last step of every recovery.
pub(super) const NEXT_EVIDENCE_STEP: &str = "see what is still waited for: quorate why cluster; for a node that is gone for good, \
    and before a reinstalled one can rejoin: quorate attest NODE --dead --reason WHY";

const CONFIG_REMEDY: &str = "name the file the node is started with. On a new host, run `sudo quorate init --name NAME` \
    with a name that the old cluster did not have, then `sudo systemctl stop quorate`, and name /var/lib/quorate/node/node.yaml";

pub(super) fn current_operator() -> Actor {
    Actor::Operator { name: user_name(), from: format!("cli@{}", system::name()) }
}

/// The report that is printed before and after.
pub(super) struct RecoveryReport {
    pub(super) summary: String,
    pub(super) details: Value,
    pub(super) way_back: WayBackPlan,
    pub(super) losses: Vec<String>,
    pub(super) next_steps: Vec<String>,
    pub(super) recovered: Option<Recovered>,
}

impl RecoveryReport {
    pub(super) fn print(self, output: OutputFormat) -> Result<(), ApiError> {
        let Self { summary, mut details, way_back, losses, next_steps, recovered } = self;
        if output == OutputFormat::Json {
            details["applied"] = json!(recovered.is_some());
            details["way_back"] = json!(way_back);
            details["possible_losses"] = json!(losses);
            details["next"] = json!(next_steps);
            if let Some(recovered) = recovered {
                details["epoch"] = json!(recovered.epoch);
                details["revision"] = json!(recovered.revision);
                details["cluster_id"] = json!(recovered.cluster);
                details["old_log"] = json!(recovered.old_log);
            }
            return print_json(&details);
        }
        let mut text = format!("{summary}\n\n{}what may be gone:\n", format_way_back(&way_back));
        losses.iter().for_each(|loss| text.push_str(&format!("  - {loss}\n")));
        match &recovered {
            None => text.push_str("\nnothing was changed. To do it:\n"),
            Some(recovered) => {
                text.push_str(&format!(
                    "\ndone: epoch {} begins at revision {}\n",
                    recovered.epoch, recovered.revision
                ));
                if let Some(old_log) = &recovered.old_log {
                    text.push_str(&format!("the old log is kept in {}\n", resolve(old_log).display()));
                }
                text.push_str("\nnext:\n");
            }
        }
        next_steps.iter().for_each(|step| text.push_str(&format!("  - {step}\n")));
        print(&text)
    }
}

/// The plan as a paragraph of a report. It is empty for a cluster without services.
pub(super) fn format_way_back(plan: &WayBackPlan) -> String {
    let lines: String =
        plan.describe().iter().map(|line| format!("  - {}\n", clean_line(&line.text))).collect();
    if lines.is_empty() { lines } else { format!("the plan:\n{lines}\n") }
}

/// Follows links, so that one folder is not shown under two names.
fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Says how to start the node that was restored into `dir`. A node takes its data directory from its file alone.
fn advise_start(config: &Path, configured_dir: &Path, dir: &Path) -> String {
    let start = format!("start this node: {}", command_to_start(config));
    if resolve(configured_dir) == resolve(dir) {
        return start;
    }
    format!("set data_dir to {} in {}, then {start}", resolve(dir).display(), describe_input(config))
}

pub(super) fn restore_snapshot(global: &GlobalArgs, args: &RestoreArgs) -> Result<(), ApiError> {
    system::set_private_umask();
    let file = &args.input.file;
    if !is_standard_stream(file) && !file.exists() {
        return Err(ApiError::not_found(format!("no file {}", file.display()), ""));
    }
    let mut snapshot = Snapshot::open(file).map_err(|error| unchanged_error(&error))?;
    let header = snapshot.header.clone();
    let state = snapshot.state.clone();
    let config = quorate_node::read_config(&args.config)
        .map_err(|error| ApiError::usage(format!("{error:#}"), CONFIG_REMEDY))?;
    let configured_dir = config.data_dir.clone().map_or_else(default_data_dir, PathBuf::from);
    let dir = global.data_dir.clone().unwrap_or_else(|| configured_dir.clone());
    let node = config.node.clone();
    let reason = args.sure.check_confirmation(&header.name)?;
    let choice =
        AccessChoice { drops_all: args.no_tokens, dropped_tokens: &args.drop_token, data_dir: Some(&dir) };
    let access = RestoredAccess::choose(&snapshot, choice).map_err(|error| unchanged_error(&error))?;
    let sources = asset_sources(&args.input, Some(&dir));
    let mut assets = FoundAssets::default();
    let recovered = match reason {
        None => check_assets(&mut snapshot, sources).map(|found| assets = found).map(|()| None),
        Some(reason) => {
            let copy = |root: &Path| copy_assets(&mut snapshot, sources, root).map(|found| assets = found);
            let saved = (&header, &state);
            let by = current_operator();
            offline_recovery::restore_snapshot(saved, (&access, copy), &config, &dir, by, reason).map(Some)
        }
    };
    let recovered = recovered.map_err(|error| unchanged_error(&error))?;
    let missing = join_missing(&assets, &access);
    let start = advise_start(&args.config, &configured_dir, &dir);
    let mut next_steps = match &recovered {
        None => vec![format!(
            "stop every node of the old cluster, {SWITCH_OFF_STEP}, then add --confirm {} --reason WHY",
            header.name
        )],
        Some(_) => {
            vec![start, format!("for every other node, {REJOIN_REMEDY}"), NEXT_EVIDENCE_STEP.to_owned()]
        }
    };
    next_steps.extend(advise_on_assets(&assets));
    if !access.token_names().is_empty() {
        next_steps.push(match &recovered {
            None => "for each token that must stay revoked, add --drop-token NAME".to_owned(),
            Some(_) => "for each token that must stay revoked: quorate token revoke NAME".to_owned(),
        });
    }
    if recovered.is_some() && resolve(&dir) != resolve(&default_data_dir()) {
        let dir = quorate_node::shell_word(&dir);
        next_steps.push(format!("commands on this host find the node with --data-dir {dir}"));
    }
    let mut report = RecoveryReport {
        summary: format!(
            "{}\nsaved {} by {}; it becomes the State of a new cluster whose one voter is {node}, in {}\n{}",
            describe_snapshot(&header),
            format_time(header.saved_at.0),
            header.node,
            resolve(&dir).display(),
            describe_access(&access)
        ),
        details: json!({
            "missing": missing, "tokens": access.token_names(), "keeps_ca": access.keeps_ca(),
            "file": file, "snapshot": header, "node": node, "data_dir": dir,
            "cluster": header.name, "reason": reason, "to_be_heard": state.nodes.keys().collect::<Vec<_>>(),
        }),
        way_back: KnownCluster::of_state(&state).plan_snapshot_restore(),
        losses: vec![
            format!(
                "every acknowledged write after revision {} (saved {})",
                header.revision,
                format_time(header.saved_at.0)
            ),
            format!(
                "instances started after it are found where they run; nothing exclusive starts until \
                 each of {} has reported what it runs, or was fenced or attested dead",
                awaited_nodes(&state)
            ),
            UNKNOWN_NODES_WARNING.to_owned(),
        ],
        next_steps,
        recovered,
    };
    report.losses.extend(missing.iter().map(|what| format!("not restored: {what}")));
    report.print(global.output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_into_another_directory_says_to_change_the_config_first() {
        let advise = |dir: &str| advise_start(Path::new("n1.yaml"), Path::new("/nowhere/a"), Path::new(dir));
        assert_eq!(advise("/nowhere/a"), "start this node: quorate node --config n1.yaml");
        assert!(
            advise("/nowhere/b").starts_with("set data_dir to /nowhere/b in n1.yaml, then start this node")
        );
    }
}
