//! Reads what a native process needs: command, environment, account, limits.

use std::collections::BTreeMap;

use super::runtime::{RUNTIME_KEYS, build_command};
use super::{ProcessWorkload, ResourceLimits};
use crate::document::{Field, Fields, TextPair};
use crate::spec::field_values::{
    MAX_ARGUMENTS, MAX_COMMAND_BYTES, MAX_PATH_BYTES, VariableNames, check_variable_name, is_account_name,
};
use crate::units::{MAX_CPU_MILLIS, MAX_MEMORY_MIB, MemoryMib, SizeUnit};

/// Bytes per second.
const MAX_IO_BYTES: u64 = 1 << 50;

pub(super) fn parse_process(map: &Fields<'_>) -> Option<ProcessWorkload> {
    let pasted = super::job::find_pasted_process(map);
    if pasted.is_some() && map.get("spec").is_none() {
        return pasted;
    }
    let own = ["command", "environment", "working_dir", "user", "port", "ports"];
    let keys = [&own[..], &RUNTIME_KEYS, &LIMIT_KEYS].concat();
    let map = parse_spec_fields(map, &keys, "write spec: {command: [program, argument]}")?;
    let limits = parse_limits(&map);
    let command = match (map.get("runtime"), map.get("command")) {
        (Some(runtime), _) => build_command(&map, &runtime, limits),
        (None, Some(field)) => refuse_runtime_keys(&map).and_then(|()| parse_command(&field)),
        (None, None) => match &pasted {
            Some(pasted) => refuse_runtime_keys(&map).map(|()| pasted.command.clone()),
            None => {
                map.report_missing("command", "write command: [program, argument], or runtime and program")
            }
        },
    };
    let environment = parse_environment(&map, VariableNames::Any);
    let working_dir = parse_optional(map.get("working_dir"), |field| {
        let text = field.parse_text(MAX_PATH_BYTES)?;
        if text.is_empty() {
            field.report_error("the path is empty", "name a folder or remove the key")
        } else {
            Some(text)
        }
    });
    let user = parse_optional(map.get("user"), |field| parse_account(&field));
    let port = parse_listen_port(&map);
    Some(ProcessWorkload {
        command: command?,
        environment: environment?,
        working_dir: working_dir?,
        user: user?.or(pasted.and_then(|pasted| pasted.user)),
        port: port?,
        limits: limits?,
    })
}

/// Rejects the keys of a runtime preset when `runtime` is not set.
fn refuse_runtime_keys(map: &Fields<'_>) -> Option<()> {
    let given = RUNTIME_KEYS.iter().find_map(|key| map.get(key));
    let fail = |field: Field<'_>| {
        field.report_error("belongs to runtime, which is not named", "write runtime: java, node or binary")
    };
    given.map_or(Some(()), fail)
}

/// Parses the port that an instance listens on, which is reserved on its host and passed in its environment.
pub(super) fn parse_listen_port(map: &Fields<'_>) -> Option<Option<u16>> {
    parse_optional(map.get("port"), |field| super::named_ports::parse_host_port(&field))
}

/// Parses the `spec` mapping, accepting the given keys.
pub(super) fn parse_spec_fields<'a>(map: &Fields<'a>, keys: &[&str], remedy: &str) -> Option<Fields<'a>> {
    match map.get("spec") {
        Some(field) => field.parse_fields(keys),
        None => map.report_missing("spec", remedy),
    }
}

/// An account of the host.
pub(super) fn parse_account(field: &Field<'_>) -> Option<String> {
    let text = field.parse_text(64)?;
    if is_account_name(&text) {
        return Some(text);
    }
    field.report_error(format!("{text:?} is not an account"), "name an account of the node or its number")
}

/// Memory: a size, or a number of MiB.
pub(super) fn parse_memory(field: &Field<'_>, least: u64) -> Option<MemoryMib> {
    field.parse_size(least..=MAX_MEMORY_MIB, SizeUnit::Mib).map(MemoryMib)
}

/// The keys of `limits`.
pub(super) const LIMIT_KEYS: [&str; 6] =
    ["cpu_limit", "memory_limit", "memory_high", "pids_limit", "io_read_limit", "io_write_limit"];

/// Parses the resource limits, whose keys are the same for all executors that support them.
pub(super) fn parse_limits(map: &Fields<'_>) -> Option<ResourceLimits> {
    let memory = |key| parse_optional(map.get(key), |field| parse_memory(&field, 1));
    let rate = |key| parse_optional(map.get(key), |field| field.parse_size(1..=MAX_IO_BYTES, SizeUnit::Byte));
    let cpu = parse_optional(map.get("cpu_limit"), |field| field.parse_cores(1..=MAX_CPU_MILLIS));
    let limit = memory("memory_limit");
    let high = memory("memory_high");
    let pids = parse_optional(map.get("pids_limit"), |field| field.parse_whole(1..=4_194_304));
    let read = rate("io_read_limit");
    let write = rate("io_write_limit");
    let limits = ResourceLimits {
        cpu: cpu?,
        memory: limit?,
        memory_high: high?,
        pids: pids?,
        io_read: read?,
        io_write: write?,
    };
    if let (Some(limit), Some(high), Some(field)) =
        (limits.memory, limits.memory_high, map.get("memory_high"))
        && high > limit
    {
        let message = format!("{} MiB are above memory_limit, {} MiB", high.0, limit.0);
        return field.report_error(
            message,
            "memory_high slows down before memory_limit kills: make it the smaller one",
        );
    }
    Some(limits)
}

/// Parses an optional field. Returns `Some(None)` if it is absent, and `None` if it is invalid.
pub(super) fn parse_optional<'a, T>(
    field: Option<Field<'a>>,
    read: impl FnOnce(Field<'a>) -> Option<T>,
) -> Option<Option<T>> {
    match field {
        None => Some(None),
        Some(field) => read(field).map(Some),
    }
}

/// A program with its arguments.
pub(super) fn parse_command(field: &Field<'_>) -> Option<Vec<String>> {
    let command = field.parse_text_list(MAX_ARGUMENTS, MAX_COMMAND_BYTES)?;
    match command.first() {
        Some(program) if !program.is_empty() => Some(command),
        _ => field.report_error("the command names no program", "write it as a list: [program, argument]"),
    }
}

/// The variables under `environment`.
pub(super) fn parse_environment(
    map: &Fields<'_>,
    allowed: VariableNames,
) -> Option<BTreeMap<String, String>> {
    let Some(field) = map.get("environment") else { return Some(BTreeMap::new()) };
    let mut environment = BTreeMap::new();
    let mut bytes = 0;
    let mut is_valid = true;
    for TextPair { name, field, text } in field.parse_text_pairs(1_024, MAX_COMMAND_BYTES)? {
        if let Err(message) = check_variable_name(name, allowed) {
            field.report_error::<()>(message, "rename it");
            is_valid = false;
        }
        match text {
            Some(text) => {
                bytes += name.len() + text.len();
                environment.insert(name.to_owned(), text);
            }
            None => is_valid = false,
        }
    }
    if bytes > MAX_COMMAND_BYTES {
        return field.report_error(
            format!("the environment has {bytes} bytes; at most {MAX_COMMAND_BYTES} are taken"),
            "shorten it",
        );
    }
    is_valid.then_some(environment)
}
