//! `init --restore`: makes this host the first node of a cluster that has lost all its hosts.

use std::fs::DirBuilder;
use std::io::IsTerminal;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_cli::GlobalArgs;
use quorate_cli::output_format::{OutputFormat, print, print_json, print_note};
use quorate_cli::snapshots::unchanged_error;
use quorate_cli::table::format_time;
use quorate_host::local_discovery::is_node_dir;
use quorate_host::system;
use quorate_model::spec::{BACKUP_SECRET, parse_repository};
use quorate_model::text::clean_line;
use quorate_node::read_config;
use quorate_node::recovery::offline_recovery::restore_snapshot;
use quorate_node::recovery::rebuild::{fetch_snapshot, find_first_backups};
use quorate_node::recovery::restored_access::{AccessChoice, RestoredAccess};
use quorate_node::recovery::restored_assets::{AssetSources, copy_assets};
use quorate_proto::error::ApiError;
use quorate_state::command::Actor;
use quorate_view::way_back::plan_rebuild;
use rustix::fs::Mode;
use rustix::process::umask;
use serde_json::{Value, json};

use crate::commands::init_backups::{BackupChoice, BackupSecret};
use crate::commands::rebuild_report::{count_other_hosts, describe_rebuild};
use crate::commands::recovery::format_way_back;
use crate::commands::snapshot_contents::describe_access;

/// The options of `quorate init` that concern a repository of backups.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct RebuildArgs {
    /// Back up all data and the cluster itself to this repository; sets backup.repository
    #[arg(long, value_name = "REPOSITORY", group = "repository", requires = "env_file")]
    #[arg(conflicts_with_all = ["snapshot", "drill", "confirm"])]
    backup: Option<String>,
    /// Rebuild a cluster that has lost all its hosts from its backup.repository
    #[arg(long, value_name = "REPOSITORY", group = "repository", requires = "env_file")]
    restore: Option<String>,
    /// The file with the repository's password and keys; - reads the standard input
    #[arg(long, value_name = "FILE", requires = "repository")]
    env_file: Option<PathBuf>,
    /// Restore this snapshot of the cluster [default: the newest]
    #[arg(long, value_name = "ID", requires = "restore")]
    snapshot: Option<String>,
    /// Rehearse: make no backups, run no jobs and take no floating address
    #[arg(long, requires = "restore")]
    drill: bool,
    /// Confirm with the cluster's name that its old hosts are off
    #[arg(long, value_name = "CLUSTER", requires = "restore")]
    confirm: Option<String>,
}

impl RebuildArgs {
    pub(super) fn is_asked(&self) -> bool {
        self.restore.is_some()
    }

    pub(super) fn read_secret(&self) -> Result<Option<BackupSecret>, ApiError> {
        self.env_file.as_deref().map(BackupSecret::read).transpose()
    }

    pub(super) fn check_backup<'a>(
        &self,
        secret: Option<&'a BackupSecret>,
    ) -> Result<Option<BackupChoice<'a>>, ApiError> {
        self.backup.as_ref().zip(secret).map(|(place, secret)| BackupChoice::check(place, secret)).transpose()
    }

    /// With `--restore`, fills the data directory of a new node. `write_config` makes the node's file in a folder and returns
    /// its path. Returns what `-o json` says about the rebuild. A dry run only prints that, and leaves `dir` alone.
    pub(super) fn restore_into(
        &self,
        global: &GlobalArgs,
        dir: &Path,
        secret: Option<&BackupSecret>,
        write_config: impl FnOnce(&Path) -> anyhow::Result<PathBuf>,
    ) -> Result<Option<Value>, ApiError> {
        let Some((place, BackupSecret { variables, .. })) = self.restore.as_ref().zip(secret) else {
            return Ok(None);
        };
        let place = parse_repository(place).map_err(|why| {
            ApiError::usage(format!("--restore: {why}"), "pass the value of backup.repository")
        })?;
        if is_node_dir(dir) {
            return Err(ApiError::rejected(
                format!("{} has the data of a node already; nothing was changed", dir.display()),
                "use a fresh host, or stop that node and move its data directory away",
            ));
        }
        let unchanged = |error: anyhow::Error| unchanged_error(&error);
        let trial = global.dry_run.then(TrialFolder::create).transpose().map_err(unchanged)?;
        let dir = trial.as_ref().map_or(dir, |folder| &folder.0);
        let config = write_config(dir).and_then(|file| read_config(&file)).map_err(unchanged)?;
        let report_delay = |why: Option<String>| why.iter().for_each(|why| print_note(why));
        let mut snapshot =
            fetch_snapshot(&place, variables.clone(), self.snapshot.as_deref(), dir, &report_delay)
                .map_err(unchanged)?;
        let access = RestoredAccess::choose(&snapshot, AccessChoice::default()).map_err(unchanged)?;
        let header = snapshot.header.clone();
        let state = snapshot.state.without_hosts(&place, self.drill, system::wall_now());
        let backups = find_first_backups(&state, variables, dir).map_err(unchanged)?;
        let way_back = plan_rebuild(&snapshot.state, &state, &backups);
        let report = describe_rebuild(&snapshot.state, &state, &config);
        let text = format!(
            "The snapshot of the cluster {} was saved {}.\n\n{}{}{}\n",
            clean_line(&header.name),
            format_time(header.saved_at.0),
            format_way_back(&way_back),
            report.format(),
            describe_access(&access)
        );
        let mut summary = json!({
            "cluster": header.name, "saved_at": header.saved_at, "drill": self.drill, "report": report.with_data(&way_back),
            "awaited_hosts": count_other_hosts(&state, &config), "way_back": way_back,
        });
        if global.dry_run {
            let printed =
                if global.output == OutputFormat::Json { print_json(&summary) } else { print(&text) };
            return printed.map(|()| None);
        }
        print_note(&text);
        self.check_confirmed(&header.name)?;

        let mut missing_assets = Vec::new();
        let copy = |root: &Path| {
            for what in copy_assets(&mut snapshot, AssetSources::default(), root)?.missing {
                print_note(&format!("warning: the snapshot lacks {what}"));
                missing_assets.push(json!(what));
            }
            anyhow::Ok(())
        };
        let by = Actor::Operator {
            name: quorate_cli::client::user_name(),
            from: format!("cli@{}", system::name()),
        };
        let reason = if self.drill { "a drill" } else { "all hosts were lost" };
        // The node inherits the umask of this process, and its services get it from there.
        let usual = umask(Mode::RWXG | Mode::RWXO);
        let restored = restore_snapshot((&header, &state), (&access, copy), &config, dir, by, reason);
        umask(usual);
        restored.map_err(|error| ApiError::from_error(&error))?;
        summary["missing_assets"] = json!(missing_assets);
        Ok(Some(summary))
    }

    fn check_confirmed(&self, cluster: &str) -> Result<(), ApiError> {
        let condition = if self.drill {
            "Make sure that the services here cannot reach anything that the real ones use"
        } else {
            "Make sure that the old hosts are off, or the services will run twice"
        };
        let shown = clean_line(cluster);
        let mut typed = self.confirm.clone().unwrap_or_default();
        if self.confirm.is_none() && std::io::stdin().is_terminal() {
            print_note(&format!("{condition}. Type {shown} to confirm:"));
            std::io::stdin().read_line(&mut typed).map_err(|error| unchanged_error(&error.into()))?;
        }
        if typed.trim() == cluster {
            return Ok(());
        }
        Err(ApiError::usage(
            "this was not confirmed, so nothing was restored",
            format!("{condition}. Then add --confirm {shown}"),
        ))
    }

    /// Gives the running node the file as its secret, because the keys of lost hosts are often replaced.
    pub(super) fn renew_secret(&self, dir: &Path, secret: Option<&BackupSecret>) {
        let Some(secret) = secret.filter(|_| self.is_asked()) else { return };
        if let Err(error) = secret.store(dir) {
            print_note(&format!(
                "warning: the secret {BACKUP_SECRET} stays as the snapshot has it: {error:#}"
            ));
        }
    }
}

/// A private folder that stands in for the data directory during a dry run.
struct TrialFolder(PathBuf);

impl TrialFolder {
    fn create() -> anyhow::Result<Self> {
        let name = format!("quorate-rebuild-{}-{}", std::process::id(), system::wall_now().0);
        let path = std::env::temp_dir().join(name);
        // This fails if the name exists, so no other account can have prepared the folder.
        DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .with_context(|| format!("cannot make {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for TrialFolder {
    fn drop(&mut self) {
        let _holds_no_secret = std::fs::remove_dir_all(&self.0);
    }
}
