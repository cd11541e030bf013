//! Parses the command line and runs the commands that work on this host. Commands that only call a cluster are passed
//! to `quorate-cli`.

#[cfg(test)]
mod advice_tests;
mod check;
mod doctor;
mod forced_quorum;
mod given_options;
mod gossip;
mod grouped_help;
mod habits;
mod help_examples;
mod host_lacks;
mod host_names;
mod init;
mod init_backups;
mod init_token;
mod install;
mod local_cockpit;
mod node_address;
mod node_settings;
mod parsing;
mod plugin;
mod public_ports;
mod rebuild;
mod rebuild_report;
mod recipes;
mod recovery;
mod recovery_losses;
mod rejoin;
mod remote_time;
mod sim;
mod sim_cockpit;
mod snapshot_contents;
mod survivor_log;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, Parser, Subcommand};
use futures::FutureExt;
use quorate_cli::cluster::RaftCommand;
use quorate_cli::cluster_commands::{ClusterCommand, run_cluster_command};
use quorate_cli::output_format::{OutputFormat, json_line, print_bytes, print_note, write_note};
use quorate_cli::snapshots::SnapshotCommand;
use quorate_cli::{GlobalArgs, block_on, discovery, dry_run, explain, login, past, show};
use quorate_host::{inherited, local_discovery};
use quorate_model::text::clean_lines;
use quorate_node::TOKEN_VARIABLE;
use quorate_proto::error::ApiError;

use parsing::ParseFailure;

/// Run services on a cluster of hosts, and operate the cluster from a terminal UI, the cockpit.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = env!("BUILD_VERSION"), propagate_version = true, max_term_width = 100)]
#[command(after_help = "Examples:
  quorate demo                         start three nodes on this host and open the cockpit
  quorate node --config node.yaml      run a node without a cockpit
  quorate status                       show quorum, nodes and pending work
  quorate deploy -f web.yaml --wait    deploy a service and wait until it is healthy
  quorate why web/0                    explain an instance's state and what happens next")]
pub struct Cli {
    #[command(flatten)]
    global: GlobalArgs,
    /// Open the cockpit and connect it to this node (HOST:PORT of its gRPC port)
    #[arg(long, value_name = "ENDPOINT", value_delimiter = ',')]
    attach: Vec<String>,
    /// Open a cockpit that cannot change anything
    #[arg(long)]
    read_only: bool,
    /// Print a screen of the cockpit as plain lines, for pipes and screen readers
    #[arg(long, value_name = "SCREEN", num_args = 0..=1, default_missing_value = "home", value_parser = quorate_tui::PLAIN_SCREENS)]
    plain: Option<String>,
    #[command(subcommand)]
    command: Option<CliCommand>,
}

/// All commands: those that call a cluster, and those that this host answers by itself.
#[derive(Debug, Subcommand)]
enum CliCommand {
    #[command(flatten)]
    Ask(ClusterCommand),
    #[command(flatten)]
    Gossip(gossip::GossipCommand),
    #[command(flatten)]
    Local(LocalCommand),
}

/// Commands that need no cluster.
#[derive(Debug, Subcommand)]
enum LocalCommand {
    /// Run a demo cluster with sample services on this host, and open its cockpit
    Demo(quorate_demo::DemoArgs),
    /// Create a cluster; if this host already has one, make it reachable from other hosts
    Init(init::InitArgs),
    /// Start a node on this host and join it to an existing cluster
    Join(init::JoinArgs),
    /// Log in to a cluster with a token
    Login(login::LoginArgs),
    /// Remove a cluster's saved token from this host
    Logout(login::LogoutArgs),
    /// Install a systemd unit that starts this host's node at boot and keeps it running
    Install(install::InstallArgs),
    /// Stop this host's node and instances, and remove its systemd unit; data are kept
    Uninstall,
    /// Check this host's node for problems with ports, clocks, engines, fencing and disk
    #[command(after_help = doctor::EXAMPLES)]
    Doctor,
    /// Run a node without a cockpit
    Node(quorate_node::RunNodeArgs),
    /// Run a node's native processes and enforce their deadlines; nodes start this automatically
    #[command(hide = true)]
    Guard(quorate_guard::GuardArgs),
    /// Wait until stopped; this is the process of a service that only holds a floating address or volumes
    #[command(hide = true, alias = "hold-volumes")]
    HoldAddress,
    /// Render a template under a memory limit; nodes start this automatically
    #[command(hide = true)]
    RenderTemplate,
    /// Run a small sample service for demonstrations and tests
    #[command(hide = true)]
    Workload(quorate_demo::sample_workload::WorkloadArgs),
    /// Validate service files and node files without starting anything
    Check(check::CheckArgs),
    /// Translate a Compose file, a crontab or a systemd unit into a service file
    Import(quorate_cli::import::ImportArgs),
    /// Print a ready-made service file, such as one for a proxy
    #[command(subcommand)]
    Recipe(recipes::Recipe),
    /// Test a plugin by calling it manually
    #[command(subcommand)]
    Plugin(plugin::PluginCommand),
    /// Describe the keys of service files and node files, with defaults and examples
    Explain(explain::ExplainArgs),
    /// Simulate a cluster with random faults; the same seed gives the same run
    Sim(sim::SimArgs),
    /// Run benchmarks, optionally side by side with another system
    #[command(subcommand)]
    Bench(quorate_bench::BenchCommand),
    /// Print completions for your shell
    Completions {
        /// The shell to print completions for
        shell: clap_complete::Shell,
    },
    /// Write a manual page for each command, for packagers
    #[command(hide = true)]
    ManPages {
        /// The folder to write the pages to
        folder: std::path::PathBuf,
    },
}

/// Runs the command line and returns the documented exit code.
pub fn run() -> ExitCode {
    quorate_host::system::limit_allocator_memory();
    // Only this crate knows: the others are compiled once for both ways of linking.
    if cfg!(target_feature = "crt-static") {
        quorate_host::name_service::use_built_in_sources();
    }
    inherited::keep_descriptors_private();
    if let Some(code) = quorate_host::tether::run_if_tether()
        .or_else(quorate_databases::run_if_member)
        .or_else(quorate_front::run_if_front)
    {
        return code;
    }
    // No child needs the join token, and a demo's nodes would use it to join a real cluster.
    let token = inherited::take_variable(TOKEN_VARIABLE);
    quorate_cockpit::command_line::set_runner(run_for_cockpit);
    let parsed = parsing::parse_line(&std::env::args_os().collect::<Vec<_>>());
    let outcome = match parsed {
        Ok((cli, matches)) => run_and_report(cli, matches, token),
        Err(ParseFailure::Clap(error)) => error.exit(),
        Err(ParseFailure::Advice(advice)) => report_advice(advice),
    };
    ExitCode::from(outcome.unwrap_or_else(|error| error.code.exit_code()))
}

fn run_for_cockpit(words: Vec<String>, endpoint: String) -> Result<u8, ApiError> {
    let line: Vec<OsString> = ["quorate".to_owned()].into_iter().chain(words).map(OsString::from).collect();
    match parsing::parse_line(&line) {
        Ok((mut cli, matches)) => {
            given_options::inherit_cluster(&mut cli, &matches, endpoint);
            run_and_report(cli, matches, None)
        }
        // Help is an error to clap, with the exit code 0.
        Err(ParseFailure::Clap(error)) => {
            print_bytes(error.to_string().as_bytes()).map(|()| error.exit_code() as u8)
        }
        Err(ParseFailure::Advice(advice)) => report_advice(advice),
    }
}

/// Prints the advice as text, like every other error in a line that does not parse.
fn report_advice(advice: ApiError) -> Result<u8, ApiError> {
    print_error(&advice, OutputFormat::Table);
    Err(advice)
}

/// Runs a command, and prints its notes and its error.
fn run_and_report(mut cli: Cli, matches: ArgMatches, token: Option<OsString>) -> Result<u8, ApiError> {
    let output = cli.global.output;
    let notes = given_options::settle_options(&mut cli, &matches);
    // A node runs for long, and its arguments may hold a join token.
    drop(matches);
    for note in notes.iter().flatten() {
        print_note(&format!("note: {note}"));
    }
    notes.and_then(|_| run_command(cli, token)).inspect_err(|error| print_error(error, output))
}

fn run_command(cli: Cli, token: Option<OsString>) -> Result<u8, ApiError> {
    let Cli { global, attach: _, read_only, plain, command } = cli;
    check_global_options(&global, command.as_ref())?;
    match command {
        None => match plain.as_deref().or(quorate_cockpit::attach::is_dumb_terminal().then_some("home")) {
            Some(screen) => block_on(show::print_plain(&global, screen).boxed_local()).map(|()| 0),
            None if global.past.is_asked() => past::open_cockpit(&global, read_only).map(|()| 0),
            None => open_cockpit(&global, read_only),
        },
        Some(_) if read_only || plain.is_some() => Err(ApiError::usage(
            "--read-only and --plain are for the cockpit, not for a command",
            "leave out the command, or the option",
        )),
        Some(CliCommand::Local(command)) => run_local_command(command, global, token),
        Some(CliCommand::Gossip(command)) => gossip::run_gossip_command(global, command).map(|()| 0),
        Some(CliCommand::Ask(ClusterCommand::Version(args))) if !args.needs_cluster() => {
            let commit = option_env!("BUILD_COMMIT");
            quorate_cli::version::print_own_version(env!("BUILD_VERSION"), commit, global.output).map(|()| 0)
        }
        Some(CliCommand::Ask(ClusterCommand::Raft(RaftCommand::Recover(args)))) => {
            block_on(forced_quorum::recover_quorum(&global, &args).boxed_local()).map(|()| 0)
        }
        Some(CliCommand::Ask(ClusterCommand::Snapshot(SnapshotCommand::Restore(args)))) => {
            recovery::restore_snapshot(&global, &args).map(|()| 0)
        }
        Some(CliCommand::Ask(ClusterCommand::Snapshot(SnapshotCommand::Verify(input)))) => {
            snapshot_contents::verify_snapshot(global.output, &input).map(|()| 0)
        }
        Some(CliCommand::Ask(command)) => {
            // Boxed, because the whole future would otherwise be compiled once for each way in which a runtime can run
            // it.
            block_on(run_cluster_command(&global, command).boxed_local()).map(|()| 0)
        }
    }
}

/// Rejects global options that the command does not support. An option that promises to change nothing must never be
/// ignored.
fn check_global_options(global: &GlobalArgs, command: Option<&CliCommand>) -> Result<(), ApiError> {
    let (has_plan, can_show_past) = match command {
        None => (false, true),
        Some(CliCommand::Ask(command)) => (dry_run::has_plan(command), command.can_show_past()),
        Some(CliCommand::Local(LocalCommand::Install(_) | LocalCommand::Uninstall)) => {
            (global.expect.is_none(), false)
        }
        Some(CliCommand::Local(LocalCommand::Init(args))) => {
            (args.rebuild.is_asked() && global.expect.is_none(), false)
        }
        Some(CliCommand::Local(_) | CliCommand::Gossip(_)) => (false, false),
    };
    if (global.dry_run || global.expect.is_some()) && !has_plan {
        let remedy =
            "--dry-run and --expect are for commands that change services, nodes, groups or settings";
        return Err(ApiError::usage("this command has no dry run; nothing was done", remedy));
    }
    if global.past.is_asked() && !can_show_past {
        let remedy =
            "--at, --replay and --seen-by are for the cockpit, status, why and the lists, without --watch";
        return Err(ApiError::usage("this command cannot use recorded history; nothing was done", remedy));
    }
    Ok(())
}

fn run_local_command(
    command: LocalCommand,
    global: GlobalArgs,
    token: Option<OsString>,
) -> Result<u8, ApiError> {
    let output = global.output;
    let done = match command {
        LocalCommand::Demo(args) => return quorate_demo::run(args, global.data_dir, output).map(|()| 0),
        LocalCommand::Sim(args) => return sim::run_sim(&args, output),
        LocalCommand::Check(args) => return check::check_files(&args, output).map(|()| 0),
        LocalCommand::Import(args) => return quorate_cli::import::print_import(&args, &global).map(|()| 0),
        LocalCommand::Recipe(recipe) => return recipes::print_recipe(&recipe, output).map(|()| 0),
        LocalCommand::Explain(args) => return explain::explain_keys(&args, output).map(|()| 0),
        LocalCommand::Node(args) if args.check => return check::check_node(&args.config, output).map(|()| 0),
        LocalCommand::Init(args) => return init::init_cluster(&args, &global).map(|()| 0),
        LocalCommand::Login(args) => return login::log_in(args, output).map(|()| 0),
        LocalCommand::Logout(args) => return login::log_out(&args, output).map(|()| 0),
        LocalCommand::Install(args) => {
            return install::install_unit(&args, &global).map(|()| 0);
        }
        LocalCommand::Uninstall => {
            return install::uninstall::uninstall_node(init::node_dir(&global), &global).map(|()| 0);
        }
        LocalCommand::Doctor => return doctor::examine_host(&global),
        LocalCommand::Join(args) => return init::join_cluster(args, &global, token).map(|()| 0),
        LocalCommand::HoldAddress => loop {
            std::thread::park();
        },
        LocalCommand::Workload(args) => quorate_demo::sample_workload::run(&args),
        LocalCommand::Node(mut args) => {
            args.token.take_variable(token).map_err(|why| {
                ApiError::usage(why, "pass the token from `quorate join-token` exactly once")
            })?;
            quorate_node::run(&args, &local_discovery::default_data_dir()).map(|()| 0)
        }
        LocalCommand::Plugin(command) => plugin::run_plugin_command(command).map(|()| 0),
        LocalCommand::RenderTemplate => quorate_assets::template::render_standard_input().map(|()| 0),
        LocalCommand::Guard(args) => quorate_guard::run(args).map(|()| 0),
        LocalCommand::Bench(command) => quorate_bench::run(command, output).map(|()| 0),
        LocalCommand::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "quorate", &mut script);
            return print_bytes(&script).map(|()| 0);
        }
        LocalCommand::ManPages { folder } => {
            let cli = help_examples::build_command_with_examples();
            clap_mangen::generate_to(cli, folder).map(|()| 0).map_err(Into::into)
        }
    };
    done.map_err(|error| ApiError::from_error(&error))
}

/// Opens the cockpit for the named nodes, or for this host's own node.
fn open_cockpit(global: &GlobalArgs, is_read_only: bool) -> Result<u8, ApiError> {
    quorate_cockpit::command_line::set_data_dir(global.data_dir.clone());
    let is_elsewhere = global.context.is_some()
        || (!local_discovery::is_node_dir(&local_discovery::default_data_dir())
            && discovery::KnownCluster::newest().is_some());
    // A read-only cockpit never starts a local node.
    if !is_read_only && global.endpoint.is_empty() && (global.data_dir.is_some() || !is_elsewhere) {
        let dir = global.data_dir.clone().unwrap_or_else(local_discovery::default_data_dir);
        // A mistyped path must not create a cluster, so only the default directory is created if it is missing.
        let own = global.data_dir.is_none() || local_discovery::is_node_dir(&dir);
        if own && local_discovery::DemoFile::read(&dir).is_ok_and(|demo| demo.is_none()) {
            return local_cockpit::attach_to_local_node(&dir).map(|()| 0);
        }
    }
    let (endpoints, secret) = discovery::resolve_access(global)?;
    let secret = secret.ok_or_else(|| {
        let remedy = if endpoints.is_empty() && discovery::is_beside_root_node() {
            discovery::USE_SUDO
        } else {
            "name its file with --secret-file, or a node's directory with --data-dir"
        };
        ApiError::denied("the cluster's secret is not known here", remedy)
    })?;
    quorate_cockpit::attach::attach_to_nodes(endpoints, secret, is_read_only, None).map(|()| 0)
}

/// Prints an error to stderr: for people with its remedy, for scripts as one line of JSON.
fn print_error(error: &ApiError, output: OutputFormat) {
    // Nothing is left to do when even stderr is gone.
    let _ = match output {
        OutputFormat::Json => {
            let line = json_line(&serde_json::json!({ "error": error }));
            write_note(&line.unwrap_or_else(|error| error.to_string()))
        }
        OutputFormat::Table if error.remedy.is_empty() => {
            write_note(&format!("error: {}", clean_lines(&error.message)))
        }
        OutputFormat::Table => {
            let message = clean_lines(&error.message);
            let remedy = clean_lines(&error.remedy);
            write_note(&format!("error: {message}\n       {remedy}"))
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_that_the_cockpit_shows_are_commands_and_a_reason_stays_text() {
        use quorate_state::command::Command;
        let (node, slot): (quorate_model::ids::NodeId, quorate_model::ids::SlotId) =
            ("n1".parse().unwrap(), "web/0".parse().unwrap());
        let reason = "-it's $(echo off) \"now\"";
        for command in [
            Command::Drain { node: node.clone(), max_in_flight: 2 },
            Command::Cordon { node: node.clone(), on: true },
            Command::Uncordon { node: node.clone() },
            Command::Fence { node: node.clone(), reason: reason.to_owned() },
            Command::AttestDead { node: node.clone(), reason: reason.to_owned() },
            Command::Scale { service: slot.service.clone(), replicas: 5 },
            Command::DeployServices { specs: Vec::new() },
            Command::RollBack { service: slot.service.clone(), to: Some(quorate_model::ids::Version(2)) },
            Command::SteerRollout {
                service: slot.service.clone(),
                action: quorate_state::command::RolloutAction::Promote,
            },
            Command::CancelOperation { operation: quorate_model::ids::OperationId(7) },
            Command::Migrate { slot, to: Some(node), parent: None },
        ] {
            let line = quorate_state::command::shell_line(&command).unwrap();
            let words = std::process::Command::new("sh")
                .args(["-c", &format!("printf '%s\\n' {line}")])
                .output()
                .unwrap();
            let words = String::from_utf8(words.stdout).unwrap();
            assert!(Cli::try_parse_from(words.lines()).is_ok(), "{line}");
            assert_eq!(words.contains("--reason"), words.contains(reason), "{line}");
        }
    }

    #[test]
    fn the_arguments_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn no_command_calls_an_option_of_its_own_as_one_of_all_commands_is_called() {
        fn check(command: &clap::Command, global: &[&clap::Id]) {
            for option in command.get_arguments().filter(|option| !option.is_global_set()) {
                assert!(!global.contains(&option.get_id()), "{}: {}", command.get_name(), option.get_id());
            }
            // The guard's folder is the node's.
            let others = command.get_subcommands().filter(|command| command.get_name() != "guard");
            others.for_each(|command| check(command, global));
        }
        let all = Cli::command();
        let global = all.get_arguments().filter(|option| option.is_global_set());
        check(&all, &global.map(clap::Arg::get_id).collect::<Vec<_>>());
    }
}
