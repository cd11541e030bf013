//! The commands that call a cluster, and the module that carries out each.

use clap::Subcommand;
use quorate_model::units::Millis;
use quorate_proto::error::ApiError;

use crate::args::GlobalArgs;
use crate::batch::BatchVerb;
use crate::list::ListArgs;
use crate::snapshots::SnapshotCommand;
use crate::{
    access, actions, alerts, artifacts, backups, bundle, catalogue, client, cluster, configs, deleted,
    deploy, dry_run, exec, fence, groups, incidents, jobs, kv, links, lock, logs, past, rollouts, runs,
    sessions, show, snapshots, state, stop_start, version, what_if, why,
};

/// Commands that call a node of the cluster.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Summarize the cluster: quorum, nodes, services, and pending work with reasons
    #[command(after_help = "Examples:
  quorate status
  quorate status web           show only the rows that contain this text
  quorate status --watch
  quorate status --local       show this node's local view; works without a quorum")]
    Status(ListArgs),
    /// List nodes with their state, lease, resources and instances
    Nodes(ListArgs),
    /// List services with their desired and healthy instances
    Services(ListArgs),
    /// List instances with their node, or the reason they are waiting
    #[command(after_help = "Examples:
  quorate instances
  quorate instances n2         show only the rows that contain this text
  quorate instances --watch
  quorate instances -o json | jq '.items[] | select(.state != \"running\")'")]
    Instances(ListArgs),
    /// List jobs with their next run and recent results
    Jobs(ListArgs),
    /// Run, pause, resume or cancel a job, or show its output and upcoming runs
    #[command(subcommand, after_help = jobs::EXAMPLES)]
    Job(jobs::JobCommand),
    /// List the runs of jobs, newest first
    Runs(runs::RunsArgs),
    /// List the endpoints of each service, and why any are excluded
    #[command(aliases = ["catalog", "endpoints"])]
    Catalogue(catalogue::CatalogueArgs),
    /// List client sessions (registrations, elections, job workers) and elected leaders
    Sessions(ListArgs),
    /// End a client's session; another client takes over its lock or election
    Evict(sessions::EvictArgs),
    /// Run a command while holding a lock, or hold the lock until interrupted
    #[command(alias = "elect")]
    Lock(lock::LockArgs),
    /// List configurations and secrets, or the versions of one
    Configs {
        /// Name of the configuration
        name: Option<String>,
    },
    /// Store, print, compare, roll back or delete a configuration
    #[command(subcommand, after_help = configs::EXAMPLES)]
    Config(configs::ConfigCommand),
    /// Store a folder, a file or a tar archive as a version of an artifact
    Publish(artifacts::PublishArgs),
    /// Delete an artifact, or one version of it
    Unpublish {
        /// NAME or NAME@VERSION
        artifact: String,
    },
    /// List artifacts; given a name, list its versions and the nodes that store them
    Artifacts {
        /// NAME or NAME@VERSION
        artifact: Option<String>,
    },
    /// Show the progress of drains, migrations, rollouts and fencing operations
    Operations(ListArgs),
    /// List events, oldest first
    Events(ListArgs),
    /// Show the network links between nodes as each node sees them, and any partitions
    Links(ListArgs),
    /// Explain the state of a node, service, instance or operation, and what happens next
    Why(why::WhyArgs),
    /// Print the output of instances, or list the instances that have output
    Logs(logs::LogsArgs),
    /// Run a command or a shell inside an instance
    #[command(alias = "shell")]
    Exec(exec::ExecArgs),
    /// Create or update services and jobs from files or a folder
    Deploy(deploy::DeployArgs),
    /// Show what a deploy would do, without changing anything
    Plan(deploy::PlanArgs),
    /// List or compare the saved versions of a service, or print its file
    Versions(rollouts::VersionsArgs),
    /// Roll a service back to an earlier version
    Rollback(rollouts::RollbackArgs),
    /// Pause, resume, promote or undo the rollout of a service
    #[command(subcommand)]
    Rollout(rollouts::RolloutCommand),
    /// List groups of services with their health, quota and maintenance windows
    Groups(ListArgs),
    /// Set the quota and the maintenance windows of a group
    #[command(subcommand)]
    Group(groups::GroupCommand),
    /// Show what would happen if nodes, a zone or a network segment were lost
    WhatIf(what_if::WhatIfArgs),
    /// List past incidents with their cause and downtime, or print the report of one
    Incidents(incidents::IncidentsArgs),
    /// Show recorded history: its time range, what changed, or requests and loads
    History(past::HistoryArgs),
    /// Save the nodes' recorded history to a file, for replay on any machine
    Bundle(bundle::BundleArgs),
    /// List the backups of instances' data and of the cluster's state, or make one now
    Backups(backups::BackupsArgs),
    /// List active alerts and who was notified
    Alerts(alerts::AlertsArgs),
    /// Mute alert notifications for a given duration
    Silence(alerts::SilenceArgs),
    /// Remove a silence, so that its alerts send notifications again
    Unsilence {
        /// The key that was given to `silence`
        key: String,
    },
    #[command(flatten)]
    Action(actions::ActionCommand),
    /// Start a stopped service with its saved definition
    Start(stop_start::StopStartArgs),
    /// Stop all instances of a service and keep its definition
    Stop(stop_start::StopStartArgs),
    /// Stop and delete a service or job; its data are kept for 30 days by default
    Delete(deleted::DeleteArgs),
    /// List the data kept from deleted services and replaced folders, with expiry times
    Deleted(ListArgs),
    /// Show which nodes hold each instance's data, or choose the copy an instance uses
    State(state::StateArgs),
    /// Power a node off and verify that it is off
    Fence(fence::FenceArgs),
    /// Show or change cluster settings
    #[command(subcommand)]
    Settings(cluster::SettingsCommand),
    /// Read and write the replicated key-value store
    #[command(subcommand)]
    Kv(kv::KvCommand),
    /// Show Raft's status, transfer leadership, or recover from a lost majority
    #[command(subcommand)]
    Raft(cluster::RaftCommand),
    /// Save, verify or restore a snapshot of the cluster's state
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Print a token that lets another host join the cluster
    JoinToken(cluster::JoinTokenArgs),
    /// Create, list or revoke access tokens for people and programs
    #[command(subcommand)]
    Token(access::TokenCommand),
    /// Rotate the cluster's secret
    #[command(subcommand)]
    Secret(access::SecretCommand),
    /// Show the audit trail: what operators did, and what was denied
    Audit(access::AuditArgs),
    /// Show this program's version; with --cluster, show every node's version
    Version(version::VersionArgs),
}

impl ClusterCommand {
    /// True if the command only shows a view, so that it also works on a recorded one.
    pub fn can_show_past(&self) -> bool {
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
            | Self::Deleted(list) => !list.watch,
            Self::Backups(args) => !args.now && !args.prove && !args.list.watch,
            Self::Alerts(args) => !args.test && !args.list.watch,
            Self::State(args) => !args.is_decision(),
            Self::Why(_) | Self::Versions(_) | Self::History(_) => true,
            _ => false,
        }
    }
}

/// Runs a command, or only prints its plan if `--dry-run` was given.
pub async fn run_cluster_command(global: &GlobalArgs, command: ClusterCommand) -> Result<(), ApiError> {
    if let ClusterCommand::Job(jobs::JobCommand::Next(args)) = &command
        && args.is_schedule()
    {
        return jobs::show_schedule_times(global.output, args);
    }
    let mut client = client::ApiClient::from_options(global)?;
    let client = &mut client;
    if global.dry_run {
        return dry_run::print_dry_run(client, command).await;
    }
    match command {
        ClusterCommand::Status(args) => show::show_status(client, &args).await,
        ClusterCommand::Nodes(args) => show::list_nodes(client, &args).await,
        ClusterCommand::Services(args) => show::list_services(client, &args).await,
        ClusterCommand::Instances(args) => show::list_instances(client, &args).await,
        ClusterCommand::Jobs(args) => jobs::list_jobs(client, &args).await,
        ClusterCommand::Job(command) => jobs::run_job_command(client, command).await,
        ClusterCommand::Runs(args) => runs::list_runs(client, args).await,
        ClusterCommand::Catalogue(args) => catalogue::show_catalogue(client, args).await,
        ClusterCommand::Sessions(args) => sessions::list_sessions(client, &args).await,
        ClusterCommand::Evict(args) => sessions::evict_member(client, args).await,
        ClusterCommand::Lock(args) => lock::hold_lock(client, args).await,
        ClusterCommand::Configs { name } => configs::list_configs(client, name).await,
        ClusterCommand::Config(command) => configs::run_config_command(client, command, false).await,
        ClusterCommand::Publish(args) => artifacts::publish_artifact(client, args).await,
        ClusterCommand::Unpublish { artifact } => artifacts::unpublish_artifact(client, &artifact).await,
        ClusterCommand::Artifacts { artifact } => {
            artifacts::list_artifacts(client, &artifact.unwrap_or_default()).await
        }
        ClusterCommand::Operations(args) => show::list_operations(client, &args).await,
        ClusterCommand::Events(args) => show::list_events(client, &args).await,
        ClusterCommand::Links(args) => links::show_links(client, &args).await,
        ClusterCommand::Why(args) => why::show_why(client, &args).await,
        ClusterCommand::Logs(args) => logs::print_logs(client, &args).await,
        ClusterCommand::Exec(args) => exec::run_in_instance(client, args).await,
        ClusterCommand::Deploy(args) => deploy::deploy_services(client, args).await,
        ClusterCommand::Plan(args) => deploy::plan_deploy(client, args.file).await,
        ClusterCommand::Versions(args) => rollouts::show_versions(client, &args).await,
        ClusterCommand::Rollback(args) => rollouts::roll_back_service(client, &args).await,
        ClusterCommand::Rollout(args) => rollouts::steer_rollout(client, &args).await,
        ClusterCommand::Groups(args) => groups::list_groups(client, &args).await,
        ClusterCommand::Group(args) => groups::set_group(client, &args).await,
        ClusterCommand::WhatIf(args) => what_if::show_losses(client, &args).await,
        ClusterCommand::Incidents(args) => incidents::show_incidents(client, &args).await,
        ClusterCommand::History(args) => past::show_history(client, &args).await,
        ClusterCommand::Bundle(args) => bundle::save_bundle(client, &args).await,
        ClusterCommand::Backups(args) => backups::run_backups_command(client, &args).await,
        ClusterCommand::Alerts(args) => alerts::show_alerts(client, args).await,
        ClusterCommand::Silence(args) => alerts::set_silence(client, args).await,
        ClusterCommand::Unsilence { key } => {
            let args = alerts::SilenceArgs { key, span: Millis(0), reason: String::new() };
            alerts::set_silence(client, args).await
        }
        ClusterCommand::Action(command) => actions::run_action(client, command).await,
        ClusterCommand::Start(args) => {
            stop_start::stop_or_start(client, BatchVerb::Start, &args, false).await
        }
        ClusterCommand::Stop(args) => stop_start::stop_or_start(client, BatchVerb::Stop, &args, false).await,
        ClusterCommand::Delete(args) => deleted::delete_services(client, &args, false).await,
        ClusterCommand::Deleted(args) => deleted::list_deleted(client, &args).await,
        ClusterCommand::State(args) => state::run_state_command(client, &args).await,
        ClusterCommand::Fence(args) => fence::fence_node(client, args).await,
        ClusterCommand::Settings(command) => cluster::run_settings_command(client, command).await,
        ClusterCommand::Kv(command) => kv::run_kv_command(client, command).await,
        ClusterCommand::Raft(command) => cluster::run_raft_command(client, command).await,
        ClusterCommand::Snapshot(SnapshotCommand::Save(args)) => {
            snapshots::save_snapshot(client, &args).await
        }
        // These work on files of this host, so the binary runs them itself.
        ClusterCommand::Snapshot(SnapshotCommand::Restore(_) | SnapshotCommand::Verify(_)) => Ok(()),
        ClusterCommand::Version(args) => version::run_cluster_version(client, &args).await,
        ClusterCommand::JoinToken(args) => cluster::create_join_token(client, &args).await,
        ClusterCommand::Token(command) => access::run_token_command(client, command).await,
        ClusterCommand::Secret(command) => access::run_secret_command(client, command).await,
        ClusterCommand::Audit(args) => access::print_audit(client, &args).await,
    }
}
