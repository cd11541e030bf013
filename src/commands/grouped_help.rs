//! The layout of the help: the main commands for `-h`, all commands by task for `--help`, and each command's examples
//! before the global options. Clap itself can only print one flat list, and puts the examples last.

use clap::{Command, Subcommand};
use quorate_cli::{NodeAction, ServiceAction};

use super::help_examples::build_command_with_examples;

/// In [`GROUPS`], these stand for all variants of [`ServiceAction`] and of [`NodeAction`].
const SERVICE_ACTIONS: &str = "SERVICE_ACTIONS";
const NODE_ACTIONS: &str = "NODE_ACTIONS";

/// Each heading with its commands, in the order in which they are printed. Hidden commands are in no group.
const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["demo", "init", "join", "login", "logout"]),
    ("Inspect the cluster", &["status", "nodes", "services", "instances", "operations", "events", "logs"]),
    ("Troubleshoot", &["why", "exec", "links", "doctor", "what-if", "incidents", "history", "bundle"]),
    (
        "Deploy",
        &["deploy", "plan", "check", "import", "explain", "recipe", "rollout", "rollback", "versions"],
    ),
    ("Manage services", &["start", "stop", SERVICE_ACTIONS, "delete", "groups", "group"]),
    ("Run jobs", &["jobs", "job", "runs"]),
    ("Manage configurations and artifacts", &["configs", "config", "artifacts", "publish", "unpublish"]),
    ("Manage nodes", &[NODE_ACTIONS, "fence"]),
    ("Handle alerts", &["alerts", "silence", "unsilence"]),
    ("Back up and recover", &["state", "deleted", "backups", "snapshot", "raft"]),
    ("Administer the cluster", &["settings", "join-token", "token", "secret", "audit", "version"]),
    ("Discover services and coordinate programs", &["catalogue", "kv", "lock", "sessions", "evict"]),
    ("Use gossip", &["members", "event", "query", "monitor", "gossip"]),
    ("Set up this host", &["node", "install", "uninstall", "plugin", "completions"]),
    ("Simulate and measure", &["sim", "bench"]),
];

const USAGE: &str = "quorate [OPTIONS]              open the cockpit
       quorate [OPTIONS] <COMMAND>    run a command
       quorate help <COMMAND>         show a command's options and examples";

/// The commands of `-h`. With its other lines and the shell's prompt, the list must fit a screen of 80 by 24.
const MAIN_COMMANDS: [(&str, &str); 15] = [
    ("demo", "Try a cluster of three nodes on this host"),
    ("init", "Create a cluster on this host"),
    ("join", "Add this host to a cluster"),
    ("deploy", "Create or update services from service files or a Compose file"),
    ("status", "Show the nodes, the services and what is pending"),
    ("instances", "List what runs on which node"),
    ("why", "Explain the state of a service, an instance or a node"),
    ("logs", "Print the output of a service"),
    ("exec", "Run a command or a shell inside an instance"),
    ("scale", "Change the number of instances"),
    ("restart", "Replace a service's instances one by one"),
    ("rollback", "Return a service to an earlier version"),
    ("stop", "Stop a service, until `start` starts it again"),
    ("delete", "Delete a service; by default, its data are kept for 30 days"),
    ("drain", "Move all instances off a node, until `uncordon`"),
];

const GLOBAL_OPTIONS_LINE: &str = "-o json, --context, --endpoint and more; --help lists them";

/// Builds the command line with our layout of the help. Use it only to print help: it marks the commands and the global
/// options as hidden, which would remove them from the manual pages.
pub(super) fn build_help_command(is_short: bool) -> Command {
    let cli = build_command_with_examples();
    let header = *cli.get_styles().get_header();
    let global_options = if is_short {
        format!("{header}Global options:{header:#} {GLOBAL_OPTIONS_LINE}")
    } else {
        render_global_options(&cli)
    };
    let start = "{about-with-newline}\n{usage-heading} {usage}";
    let end = ["{all-args}{after-help}", global_options.as_str()].join("\n\n");
    let top_template = if is_short {
        render_short_help(&cli)
    } else {
        let groups: Vec<String> =
            GROUPS.iter().map(|(heading, entries)| render_group(&cli, heading, entries)).collect();
        [start, groups.join("\n\n").as_str(), end.as_str()].join("\n\n")
    };
    let template = [start, end.as_str()].join("\n\n");
    cli.mut_args(|option| if option.is_global_set() { option.hide(true) } else { option })
        .mut_subcommands(|command| apply_template(command, &template).hide(true))
        .override_usage(USAGE)
        .help_template(top_template)
}

fn apply_template(command: Command, template: &str) -> Command {
    command.help_template(template.to_owned()).mut_subcommands(|inner| apply_template(inner, template))
}

fn render_short_help(cli: &Command) -> String {
    let (header, literal) = (cli.get_styles().get_header(), cli.get_styles().get_literal());
    let commands = MAIN_COMMANDS.map(|(name, summary)| format!("  {literal}{name:<11}{literal:#}{summary}"));
    format!(
        "Run services on a cluster of hosts, and keep them running when a host fails.\n\n\
         {header}Usage:{header:#} quorate [COMMAND]     without a command, the cockpit opens\n\n\
         {header}Main commands:{header:#}\n{}\n\n\
         `quorate help` lists all commands. `quorate <COMMAND> -h` shows examples.",
        commands.join("\n")
    )
}

/// Renders the global options apart from a command's own, so that they can follow its examples.
fn render_global_options(cli: &Command) -> String {
    let options = cli.get_arguments().filter(|option| option.is_global_set()).map(|option| {
        if option.get_help_heading().is_some() {
            option.clone()
        } else {
            option.clone().help_heading("Output")
        }
    });
    let help = Command::new("quorate")
        .max_term_width(100)
        .disable_help_flag(true)
        .help_template("{all-args}")
        .args(options)
        .render_help();
    help.ansi().to_string()
}

/// Returns the names of the commands that an entry of a group stands for.
fn expand_entry(entry: &str) -> Vec<String> {
    let actions = match entry {
        SERVICE_ACTIONS => ServiceAction::augment_subcommands(Command::new("quorate")),
        NODE_ACTIONS => NodeAction::augment_subcommands(Command::new("quorate")),
        name => return vec![name.to_owned()],
    };
    actions.get_subcommands().map(|command| command.get_name().to_owned()).collect()
}

/// Renders a heading and its commands. Clap lays out the list, so that it is styled and wrapped like all other help.
fn render_group(cli: &Command, heading: &str, entries: &[&str]) -> String {
    let names = entries.iter().flat_map(|entry| expand_entry(entry));
    let commands = names.filter_map(|name| cli.find_subcommand(name));
    let commands = commands.enumerate().map(|(at, command)| command.clone().display_order(at));
    let list = Command::new("quorate")
        .max_term_width(100)
        .disable_help_subcommand(true)
        .help_template("{subcommands}")
        .subcommands(commands)
        .render_help();
    let list = list.ansi().to_string();
    let style = cli.get_styles().get_header();
    format!("{style}{heading}:{style:#}\n{}", list.trim_end())
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;

    fn print_help(words: &[&str]) -> String {
        let error = build_help_command(words.contains(&"-h")).try_get_matches_from(words).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{words:?}");
        error.to_string()
    }

    fn list_grouped_names() -> Vec<String> {
        GROUPS.iter().flat_map(|(_, entries)| entries.iter().flat_map(|entry| expand_entry(entry))).collect()
    }

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let cli = build_command_with_examples();
        let mut visible: Vec<&str> =
            cli.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name).collect();
        let mut grouped = list_grouped_names();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn the_help_lists_each_command_once_and_no_internal_one() {
        for request in ["--help", "help"] {
            let help = print_help(&["quorate", request]);
            let count = |name: &str| help.matches(&format!("\n  {name} ")).count();
            for name in list_grouped_names() {
                assert_eq!(count(&name), 1, "{name} in {help}");
            }
            for name in ["guard", "workload", "man-pages"] {
                assert_eq!(count(name), 0, "{name} in {help}");
            }
            for heading in ["Get started:", "Options:", "Which cluster:", "Examples:"] {
                assert!(help.contains(heading), "{heading} in {help}");
            }
        }
    }

    #[test]
    fn the_short_help_fits_one_screen() {
        let help = print_help(&["quorate", "-h"]);
        assert!(help.lines().count() < 24 && help.lines().all(|line| line.len() < 80), "{help}");
        assert!(help.contains("\n  deploy ") && help.contains("`quorate help`"), "{help}");
    }

    #[test]
    fn each_main_command_has_examples_before_the_global_options() {
        for (name, _) in MAIN_COMMANDS {
            for (request, global) in [("-h", "Global options:"), ("--help", "Which cluster:")] {
                let help = print_help(&["quorate", name, request]);
                let (own, _) = help.split_once(global).expect(name);
                let (_, examples) = own.split_once("Examples:").expect(name);
                assert!(examples.contains(&format!(" quorate {name}")), "{help}");
                assert_eq!(help.contains("--seen-by <NODE>"), request == "--help", "{help}");
            }
        }
    }

    #[test]
    fn a_subcommand_shows_only_its_own_examples() {
        let help = print_help(&["quorate", "job", "pause", "--help"]);
        assert!(help.contains("Examples:\n  quorate job pause backup\n"), "{help}");
        assert!(!help.contains("quorate job run"), "{help}");
    }

    #[test]
    fn a_command_keeps_its_own_help() {
        for words in [["quorate", "help", "kv"], ["quorate", "kv", "--help"]] {
            let help = print_help(&words);
            assert!(help.contains("\n  put ") && !help.contains("Get started:"), "{help}");
        }
    }
}
