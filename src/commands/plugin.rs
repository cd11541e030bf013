//! `quorate plugin`: calls a plugin by hand, and provides the hidden commands through which node and guard call one.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;

use anyhow::{Context, anyhow};
use clap::Subcommand;
use quorate_cli::output_format::print_json;
use quorate_host::plugins::supervisor::supervise_call;
use quorate_host::plugins::{CALLS, PluginCall, START_VARIABLE};
use quorate_model::config::{Config, PluginConfig};
use serde::Deserialize;
use serde_json::{Value, json};

/// The subcommands of `quorate plugin`.
#[derive(Debug, Subcommand)]
pub enum PluginCommand {
    /// Call a plugin from a node's config file as the node would, and print the response
    #[command(after_help = "Examples:
  quorate plugin call network version --config node.yaml
  quorate plugin call network check --config node.yaml --data '{\"arguments\": [\"db:5432\"]}'")]
    Call {
        /// The plugin's name in the node's config file
        name: String,
        /// The call to make
        #[arg(value_parser = CALLS)]
        call: String,
        /// The node's config file; `-` reads stdin
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// The call's data
        #[arg(long, value_name = "JSON", default_value = "{}", value_parser = str::parse::<Value>)]
        data: Value,
    },
    #[command(hide = true)]
    Supervise,
    #[command(hide = true)]
    Start { arguments: Vec<String> },
}

#[derive(Deserialize)]
struct StartAnswer {
    command: Vec<String>,
    #[serde(default)]
    environment: BTreeMap<String, String>,
}

/// Runs a plugin command in this process, which must have no other children: the supervisor kills all descendants.
pub fn run_plugin_command(command: PluginCommand) -> anyhow::Result<()> {
    match command {
        PluginCommand::Call { name, call, config, data } => {
            let Config { node, plugins, .. } = quorate_node::read_config(&config)?;
            let plugin = plugins.into_iter().find(|it| it.name.as_str() == name);
            let plugin = plugin.with_context(|| {
                format!("{} has no plugin {name}, or not plugin.enable: true", config.display())
            })?;
            Ok(print_json(
                &supervise_call(&PluginCall { plugin, node: node.to_string(), call, data })
                    .map_err(|why| anyhow!(why))?,
            )?)
        }
        PluginCommand::Supervise => {
            Ok(print_json(&supervise_call(&serde_json::from_reader(std::io::stdin().lock())?))?)
        }
        PluginCommand::Start { arguments } => become_instance(&arguments),
    }
}

/// Asks the plugin what to run, then replaces this process with that program. Both run in the instance's control group
/// and under its deadline.
fn become_instance(arguments: &[String]) -> anyhow::Result<()> {
    let mut environment: BTreeMap<String, String> = std::env::vars().collect();
    let plugin =
        serde_json::from_str(&environment.remove(START_VARIABLE).context("only the guard starts this")?)?;
    let call = PluginCall {
        plugin: PluginConfig { user: None, ..plugin },
        node: environment.get("QUORATE_NODE").cloned().unwrap_or_default(),
        call: "start".to_owned(),
        data: json!({"arguments": arguments, "environment": environment}),
    };
    let answer: StartAnswer =
        supervise_call(&call).and_then(|answer| call.parse_answer(answer)).map_err(|why| anyhow!(why))?;
    let name = &call.plugin.name;
    let (program, arguments) =
        answer.command.split_first().with_context(|| format!("plugin {name} names no command"))?;
    // The guard identifies an instance by its `QUORATE_` variables, so a plugin may not override them.
    let added = answer.environment.iter().filter(|(key, _)| !key.starts_with("QUORATE_"));
    let error =
        std::process::Command::new(program).args(arguments).env_remove(START_VARIABLE).envs(added).exec();
    Err(error).with_context(|| format!("plugin {name} names {program}, which cannot be run"))
}
