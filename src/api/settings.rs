//! Builds the commands that change cluster settings and the rules of groups by name.

use std::collections::BTreeMap;

use quorate_model::access::{EXEC_SETTING, Role, name_exec_role};
use quorate_model::names::{RANGE_SETTING, format_range};
use quorate_model::patience::IsolationDefault;
use quorate_model::settings::{
    SettingChange, explain_oversized_values, normalize_setting, spell_out_profile,
};
use quorate_proto::error::ApiError;
use quorate_proto::{SetGroupRequest, SetSettingsRequest};
use quorate_state::State;
use quorate_state::command::{BackupSetting, Command};

/// These settings have their own commands, because `ChangeSettings` must stay as the first release wrote it to the log.
const ENCRYPTION_SETTING: &str = "encryption.required";
const ON_FAILURE_SETTING: &str = "update.on_failure";
const MAX_LOSS_SETTING: &str = "state.max_loss";

pub(super) fn list_settings(state: &State) -> impl Iterator<Item = (String, String)> {
    let later = [
        (ENCRYPTION_SETTING, if state.requires_encryption { "on" } else { "off" }),
        (ON_FAILURE_SETTING, state.on_failure.name()),
        (MAX_LOSS_SETTING, state.max_loss.name()),
        (IsolationDefault::SETTING, state.on_isolation.name()),
        (EXEC_SETTING, name_exec_role(state.exec_role)),
    ];
    let all = state
        .cluster
        .settings
        .named_values()
        .into_iter()
        .chain(later.map(|(name, value)| (name, value.to_owned())))
        .chain([(RANGE_SETTING, format_range(state.address_range))])
        .chain(state.list_backup_settings().map(|setting| (setting.name(), setting.value().to_owned())));
    all.map(|(name, value)| (name.to_owned(), value))
}

pub(super) fn settings_command(request: &SetSettingsRequest) -> Result<Command, ApiError> {
    let values: BTreeMap<&str, &str> =
        request.values.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    if values.keys().any(|name| name.starts_with("backup.")) {
        if let Some(other) = values.keys().find(|name| !name.starts_with("backup.")) {
            return Err(ApiError::usage(
                format!("cannot set {other} together with the settings of backups"),
                "set it in a command of its own",
            ));
        }
        let parse = |(name, value): (&str, &str)| {
            BackupSetting::parse(name, value).map_err(|why| {
                ApiError::usage(
                    format!("cannot set {name}: {why}"),
                    "see `quorate explain backup.repository`",
                )
            })
        };
        return values.into_iter().map(parse).collect::<Result<_, _>>().map(Command::SetBackupSettings);
    }
    let Some((&name, &value)) = [
        ENCRYPTION_SETTING,
        ON_FAILURE_SETTING,
        MAX_LOSS_SETTING,
        IsolationDefault::SETTING,
        RANGE_SETTING,
        EXEC_SETTING,
    ]
    .iter()
    .find_map(|name| values.get_key_value(name)) else {
        let change = |(name, value): (&str, &str)| SettingChange {
            value: normalize_setting(name, value),
            name: name.to_owned(),
        };
        let changes = spell_out_profile(values.into_iter().map(change).collect());
        let value_limit = changes.iter().find(|change| change.name == "kv.max_value_kib");
        if let Some(why) = value_limit.and_then(|change| explain_oversized_values(change.value.parse().ok()?))
        {
            return Err(ApiError::rejected_because(
                why,
                "split larger values over several keys, or publish them as an artifact",
            ));
        }
        return Ok(Command::ChangeSettings(changes));
    };
    if values.len() > 1 {
        return Err(ApiError::usage(format!("{name} cannot be changed with others"), "change it by itself"));
    }
    let invalid = |remedy: &str| ApiError::usage(format!("setting {name} cannot be {value:?}"), remedy);
    match (name, normalize_setting("fencing.auto", value).as_str()) {
        (ON_FAILURE_SETTING, _) => {
            value.parse().map(Command::SetOnFailure).map_err(|_| invalid("use roll_back or hold"))
        }
        (MAX_LOSS_SETTING, _) => value.parse().map(Command::SetMaxLoss).map_err(|_| invalid("use 0s or all")),
        (IsolationDefault::SETTING, _) => {
            value.parse().map(Command::SetIsolationDefault).map_err(|_| invalid("use auto or by_priority"))
        }
        (EXEC_SETTING, "off") => Ok(Command::SetExecRole(None)),
        (EXEC_SETTING, _) => match value {
            "admin" => Ok(Command::SetExecRole(Some(Role::Admin))),
            "operator" => Ok(Command::SetExecRole(Some(Role::Operator))),
            _ => Err(invalid("use admin, operator or off")),
        },
        (RANGE_SETTING, "off") => Ok(Command::SetAddressRange(None)),
        (RANGE_SETTING, _) => {
            value.parse().map(|range| Command::SetAddressRange(Some(range))).map_err(invalid)
        }
        (_, switch @ ("on" | "off")) => Ok(Command::RequireEncryption { on: switch == "on" }),
        _ => Err(invalid("use on or off")),
    }
}

pub(super) fn group_command(state: &State, request: &SetGroupRequest) -> Result<Command, ApiError> {
    let group = request.group.parse()?;
    let mut rules = state.groups.get(&group).cloned().unwrap_or_default();
    for (name, value) in request.values.iter().filter(|(name, _)| *name != "max_running") {
        rules.set_rule(name, value).map_err(|why| ApiError::usage(why, ""))?;
    }
    let max_running =
        match request.values.get("max_running").map(|text| text.trim().to_lowercase()).as_deref() {
            None => return Ok(Command::SetGroupRules { group, rules }),
            Some("" | "none") => None,
            Some(text) => Some(text.parse().map_err(|_| {
                ApiError::usage(format!("max_running: {text:?} is not a whole number"), "write one, or none")
            })?),
        };
    Ok(Command::SetGroupLimits(group, rules, max_running))
}
