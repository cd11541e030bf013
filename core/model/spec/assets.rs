//! The artifact and the configurations that a service names. A spec in State names exact versions of its assets. So a
//! new configuration is a deploy, and a rollback needs no special case.

use serde::{Deserialize, Serialize};

use super::field_values::{is_default, normalize_relative_path, parse_signal, signal_name};
use super::process::{parse_command, parse_optional};
use super::{ExecutorKind, Workload};
use crate::asset::check_version_name;
use crate::document::{
    Field, Fields, KeyDoc, YamlMapBuilder, YamlValue, key, names_under, yaml_text, yaml_unquoted,
};
use crate::ids::AssetName;

const MAX_CONFIGS: usize = 32;
const MAX_TEXT_BYTES: usize = 64 * 1024;
const SIGHUP: i32 = 1;
const FORM_NAMES: [(&str, ConfigForm); 5] = [
    ("file", ConfigForm::File),
    ("env", ConfigForm::Variables),
    ("environment", ConfigForm::Variables),
    ("folder", ConfigForm::Folder),
    ("values", ConfigForm::Values),
];

/// The values of `configs.as`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConfigForm {
    File,
    Variables,
    Folder,
    Values,
}

/// The files that a node puts in place before an instance starts. A deploy fills in the versions that the service file
/// omits.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServiceAssets {
    /// The artifact's name and version. An empty version means the newest.
    pub artifact: Option<(AssetName, String)>,
    /// In the file's order.
    pub configs: Vec<ConfigUse>,
    /// True to also pass host and port in the variables that Sgrid programs expect.
    pub sgrid_variables: bool,
    /// Set by a node that could not put the assets in place. Its guard records this as a failed start.
    pub failure: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigUse {
    pub name: AssetName,
    /// The version; 0 means the newest.
    pub version: u64,
    /// The file to write. If `None`, the configuration is passed as environment variables.
    pub path: Option<String>,
    /// What happens when a new version is stored.
    pub on_change: OnChange,
    /// The content, if the service file contains it. The name then refers to no stored configuration.
    #[serde(default, skip_serializing_if = "is_default")]
    pub text: Option<String>,
    /// True if the content is a template over the catalogue.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_template: bool,
    /// The command that has to accept a file before it is put in place. The file's path is appended.
    #[serde(default, skip_serializing_if = "is_default")]
    pub check: Vec<String>,
    /// True if the file may be run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_executable: bool,
    /// True if the content is an archive, which a container gets as a folder.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_folder: bool,
    /// True if its variables replace the references in a container's texts, instead of entering the environment.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_inserted: bool,
}

impl ConfigUse {
    /// The newest version of a stored configuration, as a file.
    pub(super) fn new_file(name: AssetName, path: &str, on_change: OnChange) -> Self {
        let path = Some(path.to_owned());
        Self {
            name,
            version: 0,
            path,
            on_change,
            text: None,
            is_template: false,
            check: Vec::new(),
            is_executable: false,
            is_folder: false,
            is_inserted: false,
        }
    }

    /// One version of a secret that a project's deploy would have made: a file, or else the values of references.
    pub fn of_project(name: AssetName, version: u64, path: Option<String>) -> Self {
        Self { version, is_inserted: path.is_none(), path, ..Self::new_file(name, "", OnChange::Rollout) }
    }

    /// True if the content is a stored configuration.
    pub fn is_stored(&self) -> bool {
        self.text.is_none()
    }

    /// True if the instance simply gets a copy of a stored version.
    pub fn is_plain(&self) -> bool {
        self.is_stored() && !self.is_template && self.check.is_empty()
    }
}

/// What a new version of a configuration does to a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnChange {
    /// Its instances are replaced, as by any deploy.
    Rollout,
    /// The file is rewritten while the instances keep running, and they receive this signal, if any.
    Rewrite(Option<i32>),
    /// The service keeps its version until it is deployed again.
    Nothing,
}

impl OnChange {
    /// The name used in service files.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rollout => "rollout",
            Self::Rewrite(Some(_)) => "signal",
            Self::Rewrite(None) => "rewrite",
            Self::Nothing => "nothing",
        }
    }
}

impl ServiceAssets {
    /// True if there is nothing to put in place.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The configurations that the service takes from the cluster's store.
    pub fn stored_configs(&self) -> impl Iterator<Item = &ConfigUse> {
        self.configs.iter().filter(|config| config.is_stored())
    }

    /// True if an instance's node needs the catalogue.
    pub fn has_templates(&self) -> bool {
        self.configs.iter().any(|config| config.is_template)
    }

    /// The assets without the parts that may change while an instance runs.
    pub(super) fn fixed_part(&self) -> Self {
        let mut fixed = self.clone();
        for config in &mut fixed.configs {
            if let OnChange::Rewrite(_) = std::mem::replace(&mut config.on_change, OnChange::Nothing) {
                config.version = 0;
                config.text.iter_mut().for_each(String::clear);
            }
        }
        fixed
    }
}

/// True if the service has a configuration `as: values`. Its container is parsed before its configurations.
pub(super) fn names_values(service: &Fields<'_>) -> bool {
    let Some(YamlValue::List(items)) = service.get("configs").map(|field| field.to_yaml_value()) else {
        return false;
    };
    let form = ("as".to_owned(), yaml_text("values"));
    items.iter().any(|item| matches!(item, YamlValue::Map(pairs) if pairs.contains(&form)))
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("artifact", "NAME or NAME@VERSION", "none", "artifact: shop@1.4.2", "Artifact uploaded with `quorate publish`. The program runs in an unpacked copy. The default version is the newest at the time of the deploy").rank(25),
    key("configs", "list", "none", "configs: [shop.yaml, {name: passwords, as: env}]", "Configurations stored with `quorate config put`, which instances receive as files or environment variables").rank(26),
    key("configs.name", "name", "required", "name: shop.yaml", "Name of the configuration"),
    key("configs.version", "number", "the newest", "version: 3", "Version to deploy"),
    key("configs.as", "file, env, folder or values", "`file`", "as: env", "Provides the configuration as a file (file), turns its NAME=value lines into environment variables (env), unpacks a stored folder for a container (folder), or inserts its values where a container's command, variables, labels, health check, user or working directory have ${NAME} (values)"),
    key("configs.executable", "true or false", "false", "executable: true", "Makes the file executable"),
    key("configs.path", "path", "its name", "path: conf/shop.yaml", "Where to write the file: relative to the unpacked artifact, or to the instance's folder if there is no artifact. For a container, use an absolute path"),
    key("configs.on_change", "rollout, signal, rewrite or nothing", "`rollout`; with a version, `nothing`", "on_change: signal", "Action when a new version is stored: replace the instances (rollout), update the file (rewrite), update the file and send a signal (signal), or nothing"),
    key("configs.signal", "signal", "`SIGHUP`", "signal: SIGUSR2", "Signal to send when on_change is set to signal"),
    key("configs.text", "text", "none", "text: \"workers 4\"", "Content of the file, instead of a stored configuration. At most 64 KiB"),
    key("configs.template", "true or false", "false", "template: true", "Renders the content as a Jinja template, and again whenever the catalogue changes"),
    key("configs.check", "list", "none", "check: [haproxy, -c, -f]", "Command that must accept each new file before it is put in place. The file's path is appended"),
    key("sgrid_variables", "true or false", "false", "sgrid_variables: true", "Sets the variables SGRID_TARGET_HOST and SGRID_TARGET_PORT, for programs ported from the sgrid deployment platform").rank(27),
];

pub(super) fn parse_assets(map: &Fields<'_>, workload: &Workload) -> Option<ServiceAssets> {
    if let Some(field) = map.get("workers").filter(|_| workload.executor_kind() != ExecutorKind::Process) {
        return field.report_error(
            "workers get a command and an environment, and nothing for another executor",
            "write executor: process",
        );
    }
    let first = names_under(KEYS, "").into_iter().find_map(|key| map.get(key));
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
        return Some(ConfigUse::new_file(name.clone(), &default_path(&name), OnChange::Rollout));
    }
    let map = item.parse_section()?;
    let name = parse_name(&map.require("name", "name one of `quorate configs`")?)?;
    let version = map.get("version").map_or(Some(0), |field| field.parse_unsigned(1..=u32::MAX.into()))?;
    let form = map.get("as").map_or(Some(ConfigForm::File), |field| field.parse_choice(&FORM_NAMES))?;
    let is_file = form == ConfigForm::File;
    let is_folder = form == ConfigForm::Folder;
    let is_inserted = form == ConfigForm::Values;
    let has_path = is_file || is_folder;
    let path = match map.get("path") {
        Some(field) if !has_path => {
            return field.report_error("variables have no path", "remove path, or as");
        }
        Some(field) => {
            Some(field.parse_with(1_000, "change the path", |text| parse_path(text, is_container))?)
        }
        None => has_path.then(|| default_path(&name)),
    };
    let signal = parse_optional(map.get("signal"), |field| {
        field.parse_with(32, "write a name such as SIGHUP", parse_signal)
    })?;
    let text = parse_optional(map.get("text"), |field| field.parse_text(MAX_TEXT_BYTES))?;
    let is_template = map.get("template").map_or(Some(false), |field| field.parse_bool())?;
    let check = map.get("check").map_or(Some(Vec::new()), |field| parse_command(&field))?;
    let is_executable = map.get("executable").map_or(Some(false), |field| field.parse_bool())?;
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
        _ if is_inserted && !is_container => {
            item.report_error("only a container can have values inserted", "write as: env")
        }
        // A plan writes an empty text in place of values that are not stored yet.
        _ if !is_file
            && (text.as_ref().is_some_and(|text| !is_inserted || !text.is_empty())
                || is_template
                || !check.is_empty()) =>
        {
            item.report_error("text, template and check apply only to files", "write as: file")
        }
        _ if !is_file && is_executable => {
            item.report_error("executable applies only to files", "remove it, or write as: file")
        }
        _ if is_folder && !is_container => {
            item.report_error("only a container can be given a folder", "publish the folder as an artifact")
        }
        OnChange::Rewrite(_) if is_folder => {
            item.report_error("the folder of a running container cannot change", "write on_change: rollout")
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
        _ => Some(ConfigUse {
            name,
            version,
            path,
            on_change,
            text,
            is_template,
            check,
            is_executable,
            is_folder,
            is_inserted,
        }),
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

pub(super) fn insert_assets(out: &mut YamlMapBuilder, assets: &ServiceAssets) {
    if let Some((name, version)) = &assets.artifact {
        out.insert("artifact", yaml_text(format!("{name}@{version}").trim_end_matches('@')));
    }
    out.insert_list("configs", &assets.configs, config_yaml);
    out.insert_flag("sgrid_variables", assets.sgrid_variables);
}

pub(super) fn config_yaml(config: &ConfigUse) -> YamlValue {
    let mut out = YamlMapBuilder::default();
    out.insert("name", yaml_text(&config.name));
    out.insert_if_some("version", (config.version > 0).then(|| yaml_unquoted(config.version)));
    match &config.path {
        Some(path) => out.insert("path", yaml_text(path)),
        None => out.insert("as", yaml_text(if config.is_inserted { "values" } else { "env" })),
    }
    out.insert_if_some("as", config.is_folder.then(|| yaml_text("folder")));
    out.insert_flag("executable", config.is_executable);
    out.insert("on_change", yaml_text(config.on_change.name()));
    if let OnChange::Rewrite(Some(signal)) = config.on_change {
        out.insert("signal", yaml_text(signal_name(signal)));
    }
    out.insert_flag("template", config.is_template);
    out.insert_texts("check", &config.check);
    out.insert_if_some("text", config.text.as_ref().map(yaml_text));
    out.into_value()
}
