//! `quorate plugin`: a call by hand, and the two ways in which node and guard make one.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use clap::Subcommand;
use quorate_core::config::{Config, PluginConfig};
use serde::Deserialize;
use serde_json::{Value, json};

use super::supervisor::supervise_call;
use super::{PluginCall, START_VARIABLE};
use crate::output_format::print_json;

pub(super) const CALLS: [&str; 6] = ["version", "check_node", "check", "notify", "start", "fence"];

/// What is done with a plugin.
#[derive(Debug, Subcommand)]
pub enum PluginCommand {
    /// Call a plugin of a node's file as the node would, and print its answer
    #[command(after_help = "Examples:
  quorate plugin call network version --config node.yaml
  quorate plugin call network check --config node.yaml --data '{\"arguments\": [\"db:5432\"]}'")]
    Call {
        /// Its name in the file
        name: String,
        /// What it is asked
        #[arg(value_parser = CALLS)]
        call: String,
        /// The node's file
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

/// Runs it in this process, which must have no other children.
pub fn run_plugin_command(
    command: PluginCommand,
    read_config: fn(&Path) -> anyhow::Result<Config>,
) -> anyhow::Result<()> {
    match command {
        PluginCommand::Call { name, call, config, data } => {
            let Config { node, plugins, .. } = read_config(&config)?;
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

/// Plugin and program run in the instance's control group and under its deadline.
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
    // The guard knows an instance by these.
    let added = answer.environment.iter().filter(|(key, _)| !key.starts_with("QUORATE_"));
    let error =
        std::process::Command::new(program).args(arguments).env_remove(START_VARIABLE).envs(added).exec();
    Err(error).with_context(|| format!("plugin {name} names {program}, which cannot be run"))
}
