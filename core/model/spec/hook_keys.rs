//! Parses `before_start` and `after_stop`, and other commands that have a timeout.

use super::Workload;
use super::hooks::{Hook, Hooks};
use super::process::parse_command;
use crate::document::{Field, Fields};
use crate::units::Millis;

const MAX_HOOKS: usize = 16;
const DEFAULT_TIMEOUT: Millis = Millis(60_000);
const MAX_TIMEOUT: Millis = Millis(3_600_000);
/// Nothing but the end of the lease interrupts `after_stop`, and drains and preemptions wait for it.
const MAX_TIME_AFTER: Millis = Millis(600_000);

pub(super) fn parse_hooks(service: &Fields<'_>, workload: &Workload) -> Option<Hooks> {
    let [before_start, after_stop] = ["before_start", "after_stop"].map(|key| match service.get(key) {
        None => Some(Vec::new()),
        Some(field) if !matches!(workload, Workload::Process(_)) || service.get("workers").is_some() => field
            .report_error(
                format!("{key} is available only for native processes that a node runs"),
                "move the commands into the program's entry point, or write executor: process",
            ),
        Some(field) => field.parse_list(MAX_HOOKS)?.iter().map(parse_hook).collect(),
    });
    let hooks = Hooks { before_start: before_start?, after_stop: after_stop? };
    if hooks.max_time_after() > MAX_TIME_AFTER {
        let message = format!(
            "the timeouts add up to {}, and at most {MAX_TIME_AFTER} are allowed",
            hooks.max_time_after()
        );
        return service.get("after_stop")?.report_error(message, "give the commands shorter timeouts");
    }
    Some(hooks)
}

pub(super) fn parse_hook(item: &Field<'_>) -> Option<Hook> {
    // `[a, b]` could be one command or two.
    if item.is_scalar() {
        return item.report_error(
            "each command is a list of its own",
            "write [[program, argument]], or {command: [program, argument], timeout: 5m}",
        );
    }
    if item.is_list() {
        return Some(Hook { command: parse_command(item)?, timeout: DEFAULT_TIMEOUT });
    }
    let map = item.parse_fields(&["command", "timeout"])?;
    let command =
        map.get("command").or_else(|| map.report_missing("command", "write command: [program, argument]"))?;
    let timeout = map
        .get("timeout")
        .map_or(Some(DEFAULT_TIMEOUT), |field| field.parse_duration(Millis(100)..=MAX_TIMEOUT));
    Some(Hook { command: parse_command(&command)?, timeout: timeout? })
}
