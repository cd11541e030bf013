//! The command line: its commands, and the module that carries out each. Every command has `--help` with examples,
//! tables for people and `-o json` for scripts, and the published exit codes.

mod access;
mod actions;
mod alerts;
mod artifacts;
mod backups;
mod bundle;
mod catalogue;
mod check;
mod client;
mod cluster;
mod cluster_commands;
mod configs;
mod deleted;
mod deploy;
mod doctor;
mod dry_run;
mod explain;
mod fence;
mod gossip;
mod groups;
mod init;
mod install;
mod jobs;
mod kv;
mod links;
mod lock;
mod log_printer;
mod login;
mod logs;
mod moment;
mod past;
mod recovery;
mod recovery_losses;
mod rollouts;
mod runs;
mod sessions;
mod show;
mod sim;
mod state;
mod table;
mod terminal;
mod version;
mod wait;
mod what_if;
mod why;

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use clap::{Args, CommandFactory, Parser, Subcommand};
use futures::FutureExt;
use quorate_core::ids::{SlotId, TokenName};
use quorate_core::view::clean_lines;

use crate::api::error::{ApiError, ErrorCode};
use crate::cli::cluster_commands::{ClusterCommand, run_cluster_command};
use crate::node::{TOKEN_VARIABLE, TokenError};
use crate::output_format::{OutputFormat, json_line, print_bytes};
use crate::{inherited, local_discovery};

/// A cluster node and the terminal cockpit over that cluster, in one binary.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, propagate_version = true, max_term_width = 100)]
#[command(after_help = "Examples:
  quorate demo                         three real nodes on this host, with the cockpit over them
  quorate node --config node.yaml      a node without a cockpit
  quorate status                       one look: quorum, nodes, what waits and why
  quorate deploy -f web.yaml --wait    deploy and follow it until it runs
  quorate why web/0                    why it runs, stops or waits, and what happens next")]
pub struct Cli {
    #[command(flatten)]
    global: GlobalArgs,
    /// Open the cockpit over the cluster of the node there (HOST:PORT of its gRPC port)
    #[arg(long, value_name = "ENDPOINT", value_delimiter = ',')]
    attach: Vec<String>,
    /// Open a cockpit from which nothing can be changed
    #[arg(long)]
    read_only: bool,
    /// Print a screen of the cockpit as plain lines, for pipes and screen readers
    #[arg(long, value_name = "SCREEN", num_args = 0..=1, default_missing_value = "home", value_parser = quorate_tui::PLAIN_SCREENS)]
    plain: Option<String>,
    #[command(subcommand)]
    command: Option<CliCommand>,
}

/// Options every command takes.
#[derive(Debug, Clone, Args)]
pub struct GlobalArgs {
    /// Ask this node (HOST:PORT of its gRPC port); several, separated by commas, are tried in turn
    #[arg(
        long,
        global = true,
        env = "QUORATE_ENDPOINT",
        value_name = "ADDR",
        value_delimiter = ',',
        help_heading = "Which cluster"
    )]
    endpoint: Vec<String>,
    /// A node's data directory or a demo's: its endpoints and secret are used
    #[arg(long, global = true, env = "QUORATE_DATA_DIR", value_name = "DIR", help_heading = "Which cluster")]
    data_dir: Option<std::path::PathBuf>,
    /// A file with the cluster's secret, or with a token
    #[arg(
        long,
        global = true,
        env = "QUORATE_SECRET_FILE",
        value_name = "FILE",
        help_heading = "Which cluster"
    )]
    secret_file: Option<std::path::PathBuf>,
    /// The cluster that `quorate login --name` called so
    #[arg(long, global = true, env = "QUORATE_CONTEXT", value_name = "NAME", help_heading = "Which cluster")]
    context: Option<TokenName>,
    /// Print for people or for scripts
    #[arg(short, long, global = true, value_enum, default_value_t = OutputFormat::Table, display_order = 900)]
    output: OutputFormat,
    /// Only say what would happen
    #[arg(long, global = true, help_heading = "Before a change")]
    dry_run: bool,
    /// Do it only if it still leads to what the dry run with this digest showed
    #[arg(long, global = true, value_name = "DIGEST", value_parser = dry_run::parse_digest, help_heading = "Before a change")]
    expect: Option<String>,
    #[command(flatten)]
    past: past::PastArgs,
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
    /// Real nodes on this host with services on them, and the cockpit over them
    Demo(crate::demo::DemoArgs),
    /// Begin a cluster that other hosts can join, or open this host's to them
    Init(init::InitArgs),
    /// Start a node here that joins the cluster of another host
    Join(init::JoinArgs),
    /// Use a cluster from here by a token
    Login(login::LoginArgs),
    /// Forget a cluster's token here
    Logout(login::LogoutArgs),
    /// Have systemd start this host's node at boot, and again when it ends
    Install(install::InstallArgs),
    /// Take this host's node out of systemd's hands; its data stay
    Uninstall(install::InstallArgs),
    /// What keeps this host's node from serving well, and what to do: ports, clocks, engines, fencing, disk
    #[command(after_help = doctor::EXAMPLES)]
    Doctor,
    /// Run a node without a cockpit
    Node(crate::node::RunNodeArgs),
    /// Run a node's native processes and keep their deadlines; nodes start it themselves
    Guard(crate::guard::GuardArgs),
    /// A small service for demonstrations and tests
    Workload(crate::sample_workload::WorkloadArgs),
    /// What files of services and nodes mean, and what in them is wrong; starts nothing
    Check(check::CheckArgs),
    /// Try a plugin
    #[command(subcommand)]
    Plugin(crate::plugins::PluginCommand),
    /// The keys of service files and nodes' files, with defaults and examples
    Explain(explain::ExplainArgs),
    /// Whole clusters under faults on virtual time, drawn from a seed
    Sim(sim::SimArgs),
    /// Measure, beside a peer in the same run
    #[command(subcommand)]
    Bench(crate::bench::BenchCommand),
    /// Completions for your shell
    Completions {
        /// The shell to make them for
        shell: clap_complete::Shell,
    },
    /// Write a manual page for each command; for who makes packages
    #[command(hide = true)]
    ManPages {
        /// The folder for them
        folder: std::path::PathBuf,
    },
}

/// Runs the command line; gives the published exit code.
pub fn run() -> ExitCode {
    crate::host::limit_allocator_memory();
    inherited::keep_descriptors_private();
    // Nothing that is started from here needs it, and a demo's nodes would join a real cluster by it.
    let token = inherited::take_variable(TOKEN_VARIABLE);
    let cli = Cli::parse();
    let output = cli.global.output;
    match run_command(cli, token) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            print_error(&error, output);
            ExitCode::from(error.code.exit_code())
        }
    }
}

fn run_command(cli: Cli, token: Option<OsString>) -> Result<u8, ApiError> {
    let Cli { mut global, attach, read_only, plain, command } = cli;
    check_global_options(&global, command.as_ref())?;
    match command {
        None => {
            global.endpoint.extend(attach);
            match plain.as_deref().or(crate::cockpit::local_node::is_dumb_terminal().then_some("home")) {
                Some(screen) => block_on(show::print_plain(&global, screen).boxed_local()).map(|()| 0),
                None if global.past.is_asked() => past::open_cockpit(&global, read_only).map(|()| 0),
                None => open_cockpit(&global, read_only),
            }
        }
        Some(_) if read_only || plain.is_some() => Err(ApiError::new(
            ErrorCode::Usage,
            "--read-only and --plain are for the cockpit, not for a command",
            "leave out the command, or the option",
        )),
        Some(CliCommand::Local(command)) => run_local_command(command, global, token),
        Some(CliCommand::Gossip(command)) => gossip::run_gossip_command(global, command).map(|()| 0),
        Some(CliCommand::Ask(command)) => {
            // Behind a pointer, or all of it would be compiled once for each way in which a runtime can run it.
            block_on(run_cluster_command(&global, command).boxed_local()).map(|()| 0)
        }
    }
}

/// An option that promises to change nothing must never be ignored.
fn check_global_options(global: &GlobalArgs, command: Option<&CliCommand>) -> Result<(), ApiError> {
    let (has_plan, can_show_past) = match command {
        None => (false, true),
        Some(CliCommand::Ask(command)) => (dry_run::has_plan(command), command.can_show_past()),
        Some(CliCommand::Local(LocalCommand::Install(_) | LocalCommand::Uninstall(_))) => {
            (global.expect.is_none(), false)
        }
        Some(CliCommand::Local(_) | CliCommand::Gossip(_)) => (false, false),
    };
    if (global.dry_run || global.expect.is_some()) && !has_plan {
        let remedy =
            "--dry-run and --expect are for commands that change services, nodes, groups or settings";
        return Err(ApiError::new(ErrorCode::Usage, "this command has no dry run; nothing was done", remedy));
    }
    if global.past.is_asked() && !can_show_past {
        let remedy =
            "--at, --replay and --seen-by are for the cockpit, status, why and the lists, without --watch";
        return Err(ApiError::new(
            ErrorCode::Usage,
            "this command does not work on the past; nothing was done",
            remedy,
        ));
    }
    Ok(())
}

fn block_on<T>(call: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| ApiError::from_error(&error.into()))?.block_on(call)
}

fn run_local_command(
    command: LocalCommand,
    global: GlobalArgs,
    token: Option<OsString>,
) -> Result<u8, ApiError> {
    let output = global.output;
    let done = match command {
        LocalCommand::Demo(args) => return crate::demo::run(args, global.data_dir, output).map(|()| 0),
        LocalCommand::Sim(args) => return sim::run_sim(&args, output),
        LocalCommand::Check(args) => return check::check_files(&args, output).map(|()| 0),
        LocalCommand::Explain(args) => return explain::explain_keys(&args, output).map(|()| 0),
        LocalCommand::Node(args) if args.check => return check::check_node(&args.config, output).map(|()| 0),
        LocalCommand::Init(args) => return init::init_cluster(&args, &global).map(|()| 0),
        LocalCommand::Login(args) => return login::log_in(args, output).map(|()| 0),
        LocalCommand::Logout(args) => return login::log_out(&args, output).map(|()| 0),
        LocalCommand::Install(_) => {
            return install::install_unit(&global).map(|()| 0);
        }
        LocalCommand::Uninstall(_) => {
            return install::uninstall_unit(&global).map(|()| 0);
        }
        LocalCommand::Doctor => return doctor::examine_host(&global),
        LocalCommand::Join(args) => return init::join_cluster(args, &global, token).map(|()| 0),
        LocalCommand::Workload(args) => crate::sample_workload::run(&args),
        LocalCommand::Node(mut args) => {
            args.token.take_variable(token).map_err(|why| {
                ApiError::new(ErrorCode::Usage, why, "give what `quorate join-token` printed, in one way")
            })?;
            crate::node::run(&args, &local_discovery::default_data_dir()).map(|()| 0)
        }
        LocalCommand::Plugin(command) => {
            crate::plugins::run_plugin_command(command, crate::node::read_config).map(|()| 0)
        }
        LocalCommand::Guard(args) => crate::guard::run(args).map(|()| 0),
        LocalCommand::Bench(command) => crate::bench::run(command, output).map(|()| 0),
        LocalCommand::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "quorate", &mut script);
            return print_bytes(&script).map(|()| 0);
        }
        LocalCommand::ManPages { folder } => {
            clap_mangen::generate_to(Cli::command(), folder).map(|()| 0).map_err(Into::into)
        }
    };
    done.map_err(|error| ApiError::from_error(&error))
}

/// Why a node did not start. A token that cannot be read was typed wrongly.
fn start_error(error: &anyhow::Error) -> ApiError {
    match error.downcast_ref::<TokenError>() {
        Some(_) => ApiError::new(ErrorCode::Usage, format!("{error:#}"), ""),
        None => ApiError::from_error(error),
    }
}

/// A number of things on the command line. A sign is refused: `+2` looks like two more.
fn parse_count(text: &str) -> Result<u32, String> {
    let is_whole = !text.is_empty() && text.chars().all(|c| c.is_ascii_digit());
    match text.parse() {
        Ok(count) if is_whole => Ok(count),
        _ if is_whole => Err(format!("at most {}", u32::MAX)),
        _ => Err("write a whole number, such as 3".to_owned()),
    }
}

/// The name of a service, where one of its instances cannot be meant.
fn parse_service_name(text: &str) -> Result<String, String> {
    match text.parse::<SlotId>() {
        Ok(slot) => Err(format!("{text} is one instance; write {}, which means all of them", slot.service)),
        Err(_) => Ok(text.to_owned()),
    }
}

/// Opens the cockpit: over the nodes that are named, or over this host's own node.
fn open_cockpit(global: &GlobalArgs, is_read_only: bool) -> Result<u8, ApiError> {
    let is_elsewhere = global.context.is_some()
        || (!local_discovery::is_node_dir(&local_discovery::default_data_dir())
            && login::KnownCluster::newest().is_some());
    // Who only looks starts no node.
    if !is_read_only && global.endpoint.is_empty() && (global.data_dir.is_some() || !is_elsewhere) {
        let dir = global.data_dir.clone().unwrap_or_else(local_discovery::default_data_dir);
        // A mistyped name must not make a cluster: only the default directory is made if it is missing.
        let own = global.data_dir.is_none() || local_discovery::is_node_dir(&dir);
        if own && local_discovery::DemoFile::read(&dir).is_ok_and(|demo| demo.is_none()) {
            return crate::cockpit::local_node::attach_to_local_node(&dir).map(|()| 0);
        }
    }
    let (endpoints, secret) = client::resolve_access(global)?;
    let secret = secret.ok_or_else(|| {
        ApiError::new(
            ErrorCode::Denied,
            "the cluster's secret is not known here",
            "name its file with --secret-file, or a node's directory with --data-dir",
        )
    })?;
    crate::cockpit::local_node::attach_to_nodes(endpoints, secret, is_read_only, None).map(|()| 0)
}

/// Prints an error to stderr: for people with its remedy, for scripts as one line of JSON.
fn print_error(error: &ApiError, output: OutputFormat) {
    let mut stderr = std::io::stderr().lock();
    // Nothing is left to do when even stderr is gone.
    let _ = match output {
        OutputFormat::Json => {
            let line = json_line(&serde_json::json!({ "error": error }));
            writeln!(stderr, "{}", line.unwrap_or_else(|error| error.to_string()))
        }
        OutputFormat::Table if error.remedy.is_empty() => {
            writeln!(stderr, "error: {}", clean_lines(&error.message))
        }
        OutputFormat::Table => {
            let (message, remedy) = (clean_lines(&error.message), clean_lines(&error.remedy));
            writeln!(stderr, "error: {message}\n       {remedy}")
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_is_a_whole_number_without_a_sign() {
        assert_eq!(parse_count("12"), Ok(12));
        for wrong in ["+2", "2.5", "", "two", "99999999999"] {
            assert!(parse_count(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_lines_that_the_cockpit_shows_are_commands_and_a_reason_stays_text() {
        use quorate_core::command::Command;
        let (node, slot): (quorate_core::ids::NodeId, SlotId) =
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
            Command::RollBack { service: slot.service.clone(), to: Some(quorate_core::ids::Version(2)) },
            Command::SteerRollout {
                service: slot.service.clone(),
                action: quorate_core::command::RolloutAction::Promote,
            },
            Command::CancelOperation { operation: quorate_core::ids::OperationId(7) },
            Command::Migrate { slot, to: Some(node), parent: None },
        ] {
            let line = quorate_tui::shell_line(&command).unwrap();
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
