//! How files name a plugin, and what a node tells the cluster of its plugins and receivers.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::command::NodeFacts;
use crate::spec::{HealthProbe, ServiceSpec, Workload};

/// Labels that people write hold no blank.
const PLUGIN_LABEL: &str = "plugin ";
const NOTIFIES_LABEL: &str = "has receivers";

/// A plugin as its node finds it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PluginStatus {
    /// The calls that it answers.
    pub calls: Vec<String>,
    /// Why it cannot be used, or what its check of the node has found.
    pub trouble: Option<String>,
}

/// Of a program that is written `plugin:NAME`.
pub fn plugin_name(program: &str) -> Option<&str> {
    program.strip_prefix("plugin:")
}

impl ServiceSpec {
    /// The plugins that a node needs to run it, each with the call that it has to answer.
    pub fn required_plugins(&self) -> impl Iterator<Item = (&str, &'static str)> {
        let start = match &self.workload {
            Workload::Process(process) => process.command.first(),
            Workload::Container(_) | Workload::Unit(_) | Workload::Machine(_) => None,
        };
        let check = match self.health.as_ref().map(|health| &health.probe) {
            Some(HealthProbe::Exec { command }) => command.first(),
            _ => None,
        };
        [(start, "start"), (check, "check")]
            .into_iter()
            .filter_map(|(program, call)| Some((plugin_name(program?)?, call)))
    }
}

impl NodeFacts {
    /// One of its plugins.
    pub fn plugin_status(&self, name: &str) -> Option<PluginStatus> {
        serde_json::from_str(self.labels.get(&format!("{PLUGIN_LABEL}{name}"))?).ok()
    }

    /// All of them, by name.
    pub fn list_plugins(&self) -> BTreeMap<String, PluginStatus> {
        let names = self.labels.keys().filter_map(|label| label.strip_prefix(PLUGIN_LABEL));
        names.filter_map(|name| Some((name.to_owned(), self.plugin_status(name)?))).collect()
    }

    /// Notes how a plugin is.
    pub fn set_plugin_status(&mut self, name: &str, status: &PluginStatus) {
        self.labels
            .insert(format!("{PLUGIN_LABEL}{name}"), serde_json::to_string(status).unwrap_or_default());
    }

    /// Why it cannot run a service for want of a plugin.
    pub fn explain_missing_plugin(&self, spec: &ServiceSpec) -> Option<String> {
        spec.required_plugins().find_map(|(name, call)| match self.plugin_status(name) {
            None => Some(format!("no plugin {name} there")),
            Some(status) if status.calls.iter().any(|known| known == call) => None,
            Some(PluginStatus { calls, trouble: Some(why) }) if calls.is_empty() => Some(why),
            Some(_) => Some(format!("plugin {name} does not answer the call {call}")),
        })
    }

    /// Can it notify people?
    pub fn has_receivers(&self) -> bool {
        self.labels.contains_key(NOTIFIES_LABEL)
    }

    /// Notes that it can.
    pub fn note_receivers(&mut self) {
        self.labels.insert(NOTIFIES_LABEL.to_owned(), String::new());
    }
}
