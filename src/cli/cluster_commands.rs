//! The commands that call a cluster, and the module that carries out each.

use clap::Subcommand;
use quorate_core::units::Millis;

use super::{
    GlobalArgs, access, actions, alerts, artifacts, backups, bundle, catalogue, client, cluster, configs,
    deleted, deploy, dry_run, fence, groups, jobs, kv, links, lock, logs, past, recovery, rollouts, runs,
    sessions, show, state, version, what_if, why,
};
use crate::api::error::ApiError;

/// Commands that call a node of the cluster.
#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// One look at the cluster: quorum, nodes, services, what waits and why
    Status(show::ListArgs),
    /// Nodes: state, lease, resources, instances
    Nodes(show::ListArgs),
    /// Services: wanted, running and healthy instances
    Services(show::ListArgs),
    /// Instances: where each runs, or what it waits for
    Instances(show::ListArgs),
    /// Jobs: their next time, and how they have gone
    Jobs(show::ListArgs),
    /// Run, pause, resume or cancel a job; its output and next times
    #[command(subcommand, after_help = jobs::EXAMPLES)]
    Job(jobs::JobCommand),
    /// The runs of jobs, newest first
    Runs(runs::RunsArgs),
    /// Who offers which service, and why the others are left out
    #[command(aliases = ["catalog", "endpoints"])]
    Catalogue(catalogue::CatalogueArgs),
    /// Programs that register, campaign or take runs, and who leads
    Sessions(show::ListArgs),
    /// End a program's session, so that the next one leads
    Evict(sessions::EvictArgs),
    /// Run a command while holding a lock, or hold it until ended
    #[command(alias = "elect")]
    Lock(lock::LockArgs),
    /// Configurations and secrets, or the versions of one
    Configs {
        /// Its name
        name: Option<String>,
    },
    /// Put, get, compare, roll back or delete a configuration
    #[command(subcommand, after_help = configs::EXAMPLES)]
    Config(configs::ConfigCommand),
    /// Store a folder, a file or a tar archive as a version of an artifact
    Publish(artifacts::PublishArgs),
    /// Forget an artifact, or one version
    Unpublish {
        /// NAME or NAME@VERSION
        artifact: String,
    },
    /// Artifacts, or the versions of one and the nodes' copies
    Artifacts {
        /// NAME or NAME@VERSION
        artifact: Option<String>,
    },
    /// Drains, migrations, rollouts and fencings with their progress
    Operations(show::ListArgs),
    /// What happened, oldest first
    Events(show::ListArgs),
    /// Which node reaches which, link by link as each node sees it, and what follows from it
    Links(show::ListArgs),
    /// Why a node, service, instance or operation is as it is, and what happens next
    Why(why::WhyArgs),
    /// The output of instances, or a list of what there is
    Logs(logs::LogsArgs),
    /// Make or change services and jobs from a file
    Deploy(deploy::DeployArgs),
    /// What a deploy would do, by the planner that would do it
    Plan(deploy::PlanArgs),
    /// The remembered versions of a service, and what differs between them
    Versions(rollouts::VersionsArgs),
    /// Go back to an earlier version of a service
    Rollback(rollouts::RollbackArgs),
    /// Pause, resume, promote or undo the rollout of a service
    #[command(subcommand)]
    Rollout(rollouts::RolloutCommand),
    /// Groups of services: health, quota, maintenance windows
    Groups(show::ListArgs),
    /// The quota and the maintenance windows of a group
    #[command(subcommand)]
    Group(groups::GroupCommand),
    /// What would follow if nodes, a zone or a segment were lost
    WhatIf(what_if::WhatIfArgs),
    /// How far back the recorded views go, and what changed between two times
    History(past::HistoryArgs),
    /// Save what the nodes have recorded to a file that replays anywhere
    Bundle(bundle::BundleArgs),
    /// The newest backup of each node that makes them
    Backups(show::ListArgs),
    /// What is worth waking somebody, and who was told
    Alerts(alerts::AlertsArgs),
    /// Keep alerts from waking anybody for a time
    Silence(alerts::SilenceArgs),
    /// End a silence
    Unsilence {
        /// As it was given to `silence`
        key: String,
    },
    /// Keep a service with nothing running
    Stop(actions::ServiceArgs),
    /// Start a stopped service as it was
    Start(actions::ServiceArgs),
    /// Replace a service's instances one by one
    Restart(actions::ServiceArgs),
    /// Change the number of instances
    Scale(actions::ScaleArgs),
    /// Forget a service once nothing of it runs; its data are kept for a time
    Delete(deleted::DeleteArgs),
    /// List the data of deleted services and the folders that were put aside, with when they will be erased
    Deleted(show::ListArgs),
    /// Show where the data of instances are, or start an instance on other data
    State(state::StateArgs),
    /// Move one instance to another node, or only its data if it does not run
    Migrate(actions::MigrateArgs),
    /// Move everything off a node, one by one
    Drain(actions::DrainArgs),
    /// Place nothing new on a node
    Cordon(actions::NodeNameArgs),
    /// End a node's cordon and cancel its drain
    Uncordon(actions::NodeNameArgs),
    /// Drain a node and forget it
    Leave(actions::LeaveArgs),
    /// Cancel an operation; what it did is undone where it can be
    Cancel(actions::CancelArgs),
    /// Power a node off and prove it
    Fence(fence::FenceArgs),
    /// State that a node is dead, where no device can prove it
    Attest(actions::AttestArgs),
    /// Cluster settings
    #[command(subcommand)]
    Settings(cluster::SettingsCommand),
    /// The replicated key-value store
    #[command(subcommand)]
    Kv(kv::KvCommand),
    /// Raft's own state, and handing leadership over
    #[command(subcommand)]
    Raft(cluster::RaftCommand),
    /// Save the whole State, and start anew from a saved one
    #[command(subcommand)]
    Snapshot(recovery::SnapshotCommand),
    /// What another host needs in order to join
    JoinToken(cluster::JoinTokenArgs),
    /// Tokens by which people and programs call the cluster, each with a role
    #[command(subcommand)]
    Token(access::TokenCommand),
    /// The cluster's own secret
    #[command(subcommand)]
    Secret(access::SecretCommand),
    /// What operators did, and what was denied
    Audit(access::AuditArgs),
    /// This program's release, or which one every node runs and how to upgrade
    Version(version::VersionArgs),
}

impl ClusterCommand {
    /// Does it only show a view, which may as well be a recorded one?
    pub(super) fn can_show_past(&self) -> bool {
        match self {
            Self::Status(list)
            | Self::Nodes(list)
            | Self::Services(list)
            | Self::Instances(list)
            | Self::Operations(list)
            | Self::Events(list)
            | Self::Links(list)
            | Self::Jobs(list)
            | Self::Sessions(list)
            | Self::Groups(list)
            | Self::Backups(list)
            | Self::Deleted(list) => !list.watch,
            Self::Alerts(args) => !args.test && !args.list.watch,
            Self::State(args) => !args.is_decision(),
            Self::Why(_) | Self::Versions(_) | Self::History(_) => true,
            _ => false,
        }
    }
}

pub(super) async fn run_cluster_command(
    global: &GlobalArgs,
    command: ClusterCommand,
) -> Result<(), ApiError> {
    // For these commands no node is called.
    let command = match command {
        ClusterCommand::Raft(cluster::RaftCommand::Recover(args)) => {
            return recovery::recover_quorum(global, &args).await;
        }
        ClusterCommand::Snapshot(recovery::SnapshotCommand::Restore(args)) => {
            return recovery::restore_snapshot(global, &args);
        }
        ClusterCommand::Snapshot(recovery::SnapshotCommand::Verify { file }) => {
            return backups::verify_snapshot(global.output, &file);
        }
        ClusterCommand::Version(args) if !args.needs_cluster() => {
            return version::print_own_version(global.output);
        }
        command => command,
    };
    let mut client = client::ApiClient::from_options(global)?;
    let client = &mut client;
    if global.dry_run {
        return dry_run::print_dry_run(client, global.output, command).await;
    }
    match command {
        ClusterCommand::Status(args) => show::show_status(client, global.output, &args).await,
        ClusterCommand::Nodes(args) => show::list_nodes(client, global.output, &args).await,
        ClusterCommand::Services(args) => show::list_services(client, global.output, &args).await,
        ClusterCommand::Instances(args) => show::list_instances(client, global.output, &args).await,
        ClusterCommand::Jobs(args) => jobs::list_jobs(client, global.output, &args).await,
        ClusterCommand::Job(command) => jobs::run_job_command(client, global.output, command).await,
        ClusterCommand::Runs(args) => runs::list_runs(client, global.output, args).await,
        ClusterCommand::Catalogue(args) => catalogue::show_catalogue(client, global.output, args).await,
        ClusterCommand::Sessions(args) => sessions::list_sessions(client, global.output, &args).await,
        ClusterCommand::Evict(args) => sessions::evict_member(client, global.output, args).await,
        ClusterCommand::Lock(args) => lock::hold_lock(client, global.output, args).await,
        ClusterCommand::Configs { name } => configs::list_configs(client, global.output, name).await,
        ClusterCommand::Config(command) => {
            configs::run_config_command(client, global.output, command, false).await
        }
        ClusterCommand::Publish(args) => artifacts::publish_artifact(client, global.output, args).await,
        ClusterCommand::Unpublish { artifact } => {
            artifacts::unpublish_artifact(client, global.output, &artifact).await
        }
        ClusterCommand::Artifacts { artifact } => {
            artifacts::list_artifacts(client, global.output, &artifact.unwrap_or_default()).await
        }
        ClusterCommand::Operations(args) => show::list_operations(client, global.output, &args).await,
        ClusterCommand::Events(args) => show::list_events(client, global.output, &args).await,
        ClusterCommand::Links(args) => links::show_links(client, global.output, &args).await,
        ClusterCommand::Why(args) => why::show_why(client, global.output, &args).await,
        ClusterCommand::Logs(args) => logs::print_logs(client, global.output, &args).await,
        ClusterCommand::Deploy(args) => deploy::deploy_services(client, global.output, args).await,
        ClusterCommand::Plan(args) => deploy::plan_deploy(client, global.output, args.file).await,
        ClusterCommand::Versions(args) => rollouts::show_versions(client, global.output, &args).await,
        ClusterCommand::Rollback(args) => rollouts::roll_back_service(client, global.output, &args).await,
        ClusterCommand::Rollout(args) => rollouts::steer_rollout(client, global.output, &args).await,
        ClusterCommand::Groups(args) => groups::list_groups(client, global.output, &args).await,
        ClusterCommand::Group(args) => groups::set_group(client, global.output, &args).await,
        ClusterCommand::WhatIf(args) => what_if::show_losses(client, global.output, &args).await,
        ClusterCommand::History(args) => past::show_history(client, global.output, &args).await,
        ClusterCommand::Bundle(args) => bundle::save_bundle(client, global.output, &args).await,
        ClusterCommand::Backups(args) => backups::list_backups(client, global.output, &args).await,
        ClusterCommand::Alerts(args) => alerts::show_alerts(client, global.output, args).await,
        ClusterCommand::Silence(args) => alerts::set_silence(client, global.output, args).await,
        ClusterCommand::Unsilence { key } => {
            let args = alerts::SilenceArgs { key, span: Millis(0), reason: String::new() };
            alerts::set_silence(client, global.output, args).await
        }
        ClusterCommand::Stop(args) => actions::stop_service(client, global.output, args).await,
        ClusterCommand::Start(args) => actions::start_service(client, global.output, args).await,
        ClusterCommand::Restart(args) => actions::restart_service(client, global.output, args).await,
        ClusterCommand::Scale(args) => actions::scale_service(client, global.output, args).await,
        ClusterCommand::Delete(args) => deleted::delete_service(client, global.output, args).await,
        ClusterCommand::Deleted(args) => deleted::list_deleted(client, global.output, &args).await,
        ClusterCommand::State(args) => state::run_state_command(client, global.output, &args).await,
        ClusterCommand::Migrate(args) => actions::migrate_instance(client, global.output, args).await,
        ClusterCommand::Drain(args) => actions::drain_node(client, global.output, args).await,
        ClusterCommand::Cordon(args) => actions::cordon_node(client, global.output, args).await,
        ClusterCommand::Uncordon(args) => actions::uncordon_node(client, global.output, args).await,
        ClusterCommand::Leave(args) => actions::leave_cluster(client, global.output, args).await,
        ClusterCommand::Cancel(args) => actions::cancel_operation(client, global.output, args).await,
        ClusterCommand::Fence(args) => fence::fence_node(client, global.output, args).await,
        ClusterCommand::Attest(args) => actions::attest_node(client, global.output, args).await,
        ClusterCommand::Settings(command) => {
            cluster::run_settings_command(client, global.output, command).await
        }
        ClusterCommand::Kv(command) => kv::run_kv_command(client, global.output, command).await,
        ClusterCommand::Raft(command) => cluster::run_raft_command(client, global.output, command).await,
        ClusterCommand::Snapshot(recovery::SnapshotCommand::Save { file }) => {
            recovery::save_snapshot(client, global.output, &file).await
        }
        // Handled above.
        ClusterCommand::Snapshot(
            recovery::SnapshotCommand::Restore(_) | recovery::SnapshotCommand::Verify { .. },
        ) => Ok(()),
        ClusterCommand::Version(args) => version::run_cluster_version(client, global.output, &args).await,
        ClusterCommand::JoinToken(args) => cluster::create_join_token(client, global.output, &args).await,
        ClusterCommand::Token(command) => access::run_token_command(client, global.output, command).await,
        ClusterCommand::Secret(command) => access::run_secret_command(client, global.output, command).await,
        ClusterCommand::Audit(args) => access::print_audit(client, global.output, &args).await,
    }
}
