//! Parses the keys `artifact`, `configs` and `sgrid_variables` of a service file.

use super::assets::{ConfigUse, OnChange, ServiceAssets};
use super::field_values::{normalize_relative_path, parse_signal};
use super::process::{parse_command, parse_optional};
use super::{ExecutorKind, Workload};
use crate::asset::check_version_name;
use crate::document::{Field, Fields};
use crate::ids::AssetName;

const MAX_CONFIGS: usize = 32;
const MAX_TEXT_BYTES: usize = 64 * 1024;
const SIGHUP: i32 = 1;

pub(super) fn parse_assets(map: &Fields<'_>, workload: &Workload) -> Option<ServiceAssets> {
    if let Some(field) = map.get("workers").filter(|_| workload.executor_kind() != ExecutorKind::Process) {
        return field.report_error(
            "workers get a command and an environment, and nothing for another executor",
            "write executor: process",
        );
    }
    let first = ["artifact", "configs", "sgrid_variables"].into_iter().find_map(|key| map.get(key));
    if let Some(field) = first.filter(|_| workload.environment().is_none() || map.get("workers").is_some()) {
        return field.report_error(
            "machines, units that the host has already and workers cannot be given this",
            "remove it",
        );
    }
    let artifact = parse_optional(map.get("artifact"), |field| {
        field.parse_with(256, "write NAME or NAME@VERSION", parse_artifact)
    });
    let mut configs: Vec<ConfigUse> = Vec::new();
    for item in map.get("configs").map_or(Some(Vec::new()), |field| field.parse_list(MAX_CONFIGS))? {
        let config = parse_config_use(&item, matches!(workload, Workload::Container(_)))?;
        if config.path.is_some() && configs.iter().any(|other| other.path == config.path) {
            return item.report_error(
                "another configuration is written to the same file",
                "give each a path of its own",
            );
        }
        configs.push(config);
    }
    let sgrid_variables = map.get("sgrid_variables").map_or(Some(false), |field| field.parse_bool())?;
    Some(ServiceAssets { artifact: artifact?, configs, sgrid_variables, failure: None })
}

fn parse_artifact(text: &str) -> Result<(AssetName, String), String> {
    let (name, version) = text.split_once(['@', ':']).unwrap_or((text, ""));
    let version = if version == "latest" { "" } else { version };
    check_version_name(version)?;
    Ok((name.parse::<AssetName>().map_err(|error| error.to_string())?, version.to_owned()))
}

fn parse_config_use(item: &Field<'_>, is_container: bool) -> Option<ConfigUse> {
    let parse_name =
        |field: &Field<'_>| field.parse_with(256, "write a name such as shop.yaml", str::parse::<AssetName>);
    let default_path = |name: &AssetName| format!("{}{name}", if is_container { "/" } else { "" });
    if item.is_scalar() {
        let name = parse_name(item)?;
        return Some(ConfigUse {
            path: Some(default_path(&name)),
            name,
            version: 0,
            on_change: OnChange::Rollout,
            text: None,
            is_template: false,
            check: Vec::new(),
        });
    }
    let map = item.parse_fields(&[
        "name",
        "version",
        "as",
        "path",
        "on_change",
        "signal",
        "text",
        "template",
        "check",
    ])?;
    let name = parse_name(
        &map.get("name").or_else(|| map.report_missing("name", "name one of `quorate configs`"))?,
    )?;
    let version = map.get("version").map_or(Some(0), |field| field.parse_unsigned(1..=u32::MAX.into()))?;
    let is_file = map.get("as").map_or(Some(true), |field| {
        field.parse_choice(&[("file", true), ("env", false), ("environment", false)])
    })?;
    let path = match map.get("path") {
        Some(field) if !is_file => return field.report_error("variables have no path", "remove path, or as"),
        Some(field) => {
            Some(field.parse_with(1_000, "change the path", |text| parse_path(text, is_container))?)
        }
        None => is_file.then(|| default_path(&name)),
    };
    let signal = parse_optional(map.get("signal"), |field| {
        field.parse_with(32, "write a name such as SIGHUP", parse_signal)
    })?;
    let text = parse_optional(map.get("text"), |field| field.parse_text(MAX_TEXT_BYTES))?;
    let is_template = map.get("template").map_or(Some(false), |field| field.parse_bool())?;
    let check = map.get("check").map_or(Some(Vec::new()), |field| parse_command(&field))?;
    let choices = [
        OnChange::Rollout,
        OnChange::Rewrite(signal.or(Some(SIGHUP))),
        OnChange::Rewrite(None),
        OnChange::Nothing,
    ];
    let on_change = match map.get("on_change") {
        Some(field) => field.parse_choice(&choices.map(|choice| (choice.name(), choice)))?,
        None if version > 0 => OnChange::Nothing,
        None if signal.is_some() || is_template => OnChange::Rewrite(signal),
        None => OnChange::Rollout,
    };
    match on_change {
        _ if !is_file && (text.is_some() || is_template || !check.is_empty()) => {
            item.report_error("text, template and check apply only to files", "write as: file")
        }
        _ if text.is_some() && version > 0 => {
            item.report_error("only a stored configuration has versions", "remove version, or text")
        }
        _ if is_container && !check.is_empty() => item.report_error(
            "a check runs on the host, so a container cannot have one",
            "remove check, or run the program with executor: process",
        ),
        OnChange::Rollout | OnChange::Nothing if is_template => item.report_error(
            "the file of a template changes with the catalogue while the program runs",
            "write on_change: signal, or rewrite if the program watches the file",
        ),
        OnChange::Rewrite(_) if !is_file => item.report_error(
            "the variables of a running program cannot change",
            "write on_change: rollout, or as: file",
        ),
        _ if signal.is_some() && on_change != OnChange::Rewrite(signal) => {
            item.report_error("this signal would never be sent", "write on_change: signal, or remove signal")
        }
        _ => Some(ConfigUse { name, version, path, on_change, text, is_template, check }),
    }
}

fn parse_path(text: &str, is_container: bool) -> Result<String, &'static str> {
    if is_container {
        let path = text.strip_prefix('/').and_then(normalize_relative_path);
        return path
            .map(|path| format!("/{path}"))
            .ok_or("in a container this is a full path, such as /etc/shop.yaml");
    }
    normalize_relative_path(text).ok_or(
        "this is a relative path without .., such as conf/shop.yaml: each instance has a file of its own",
    )
}
