//! The `plugin:` section of a node's file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::parse::ConfigFile;
use crate::document::Field;
use crate::ids::PluginName;
use crate::units::{MemoryMib, Millis, SizeUnit};

const MAX_PLUGINS: usize = 16;

/// A plugin program, and the limits of each call to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PluginConfig {
    /// The name, which files refer to as `plugin:NAME`.
    pub name: PluginName,
    /// The program's absolute path.
    pub path: String,
    /// True if the program is run by `python3`.
    pub is_python: bool,
    /// The timeout of one call.
    pub timeout: Millis,
    /// The memory limit for all processes of one call.
    pub memory: MemoryMib,
    /// The interval between the plugin's checks of the node.
    pub interval: Millis,
    /// The account to run as, instead of the node's.
    pub user: Option<String>,
    /// Passed to the plugin with every call.
    pub config: BTreeMap<String, String>,
}

impl ConfigFile<'_> {
    /// Parses the plugin list, unless plugins are disabled.
    pub(super) fn parse_plugins(&self) -> Option<Vec<PluginConfig>> {
        self.get("plugin.enable")?.parse_bool().filter(|on| *on)?;
        let mut plugins: Vec<PluginConfig> = Vec::new();
        for item in self.get("plugin.plugins")?.parse_list(MAX_PLUGINS)? {
            plugins.extend(parse_plugin(&item).and_then(|new| {
                match plugins.iter().any(|it| it.name == new.name) {
                    true => {
                        item.report_error(format!("the plugin {} is named twice", new.name), "rename one")
                    }
                    false => Some(new),
                }
            }));
        }
        Some(plugins)
    }
}

fn parse_plugin(item: &Field<'_>) -> Option<PluginConfig> {
    let map =
        item.parse_fields(&["name", "type", "path", "timeout", "memory_mib", "interval", "user", "config"])?;
    let remedy = "write {name: network, path: /opt/plugins/network}";
    let require = |key| map.get(key).or_else(|| map.report_missing(key, remedy));
    let name = require("name").and_then(|field| field.parse_with(256, remedy, str::parse));
    let check_path = |path: &str| {
        if path.starts_with('/') { Ok(path.to_owned()) } else { Err("this is not an absolute path") }
    };
    let path = require("path").and_then(|field| field.parse_with(1_000, remedy, check_path));
    let time = |key, most| map.get(key)?.parse_duration(Millis(100)..=Millis(most));
    let config = map.get("config").and_then(|field| field.parse_text_pairs(32, 1_024)).unwrap_or_default();
    Some(PluginConfig {
        is_python: map
            .get("type")
            .and_then(|field| field.parse_choice(&[("binary", false), ("script", false), ("python", true)]))
            .unwrap_or(false),
        timeout: time("timeout", 3_600_000).unwrap_or(Millis(10_000)),
        memory: MemoryMib(
            map.get("memory_mib")
                .and_then(|field| field.parse_size(8..=1 << 20, SizeUnit::Mib))
                .unwrap_or(256),
        ),
        interval: time("interval", 86_400_000).unwrap_or(Millis(30_000)),
        user: map.get("user").and_then(|field| field.parse_text(64)),
        config: config.into_iter().filter_map(|pair| Some((pair.name.to_owned(), pair.text?))).collect(),
        name: name?,
        path: path?,
    })
}
