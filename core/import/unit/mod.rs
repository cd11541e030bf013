//! Translates a plain service unit of systemd into a native process.

mod commands;
mod shell_wrapper;
mod syntax;
mod unmapped;

use quorate_model::document::yaml_text;
use quorate_model::units::Millis;

use self::syntax::{UnitSetting, expand_specifiers, parse_settings};
use self::unmapped::{RUN_AS_UNIT, report_unmapped};
use crate::context::{ImportContext, SourceKey};
use crate::draft::{ServiceDraft, yaml_plain};
use crate::input::InputFile;
use crate::names::{file_name, make_name};

const DEFAULT_TIMEOUT: Millis = Millis(90_000);
const MAX_HOOK_TIMEOUT: Millis = Millis(3_600_000);
const MAX_SETTINGS: usize = 1_000;
const DEFAULT_BACKOFF_MAX: Millis = Millis(60_000);

struct UnitTranslation<'a> {
    context: &'a ImportContext<'a>,
    /// The unit's name without `.service`.
    name: String,
    /// The settings that were not taken yet.
    left: Vec<UnitSetting>,
    draft: ServiceDraft,
}

/// A file whose name ends in `.conf` is a drop-in of the unit before it.
pub(crate) fn translate_units(context: &ImportContext<'_>, files: &[InputFile]) -> Vec<ServiceDraft> {
    let units = files.chunk_by(|_, next| next.path.ends_with(".conf"));
    units.filter_map(|files| translate_unit(context, files)).collect()
}

fn translate_unit(context: &ImportContext<'_>, files: &[InputFile]) -> Option<ServiceDraft> {
    let left = Vec::from_iter(files.iter().flat_map(|file| parse_settings(context, file)));
    let at = SourceKey::at_line(left.first().map_or(1, |first| first.origin.place.line), "");
    if left.len() > MAX_SETTINGS {
        return context.fail(at, format!("the unit has more than {MAX_SETTINGS} settings"), "remove some");
    }
    let name = choose_name(context, &files[0].path, &left);
    let mut unit = UnitTranslation { context, name, left, draft: ServiceDraft::new(&at) };
    unit.translate_type();
    let timeout = unit.take_time("TimeoutSec");
    let start_timeout = unit.translate_start_timeout(timeout.clone());
    unit.translate_commands(start_timeout);
    unit.translate_account();
    unit.translate_restart();
    unit.translate_stop(timeout);
    unit.translate_limits();
    let about = Vec::from_iter(
        unit.left.extract_if(.., |it| ["Description", "Documentation"].contains(&it.origin.key.as_str())),
    );
    if let Some(first) = about.first() {
        let text = Vec::from_iter(about.iter().map(|it| it.value.as_str())).join("; ");
        unit.draft.set("runbook", yaml_text(text), &first.origin);
    }
    unit.left.iter().for_each(|setting| report_unmapped(context, setting));
    match &context.options.node {
        Some(node) => unit.draft.pin_to_node(node),
        None => context.note(
            at,
            "it may run on any node, and its files do not move with it; to keep it on one, use --node",
        ),
    }
    Some(unit.draft)
}

/// A unit that is in no file is named after its program.
fn choose_name(context: &ImportContext<'_>, path: &str, settings: &[UnitSetting]) -> String {
    let start = settings.iter().rfind(|setting| setting.origin.key == "ExecStart");
    let program = start.and_then(|start| start.value.split_whitespace().next()).unwrap_or_default();
    let path = if file_name(path).is_empty() { program } else { path };
    format!("{:.64}", context.options.name.as_deref().unwrap_or(file_name(path)).trim_end_matches(".service"))
}

impl UnitTranslation<'_> {
    /// Takes the values of a key in `[Service]`. An empty value clears the earlier ones.
    fn take_all(&mut self, key: &str) -> Vec<(String, SourceKey)> {
        let mut values = Vec::new();
        for setting in self.left.extract_if(.., |it| it.section == "Service" && it.origin.key == key) {
            match expand_specifiers(&setting.value, &self.name) {
                Ok(value) if value.is_empty() => values.clear(),
                Ok(value) => values.push((value, setting.origin)),
                Err(why) => self.context.refuse(setting.origin, why, ""),
            }
        }
        values
    }

    fn take(&mut self, key: &str) -> Option<(String, SourceKey)> {
        self.take_all(key).pop()
    }

    /// In a unit, a number alone counts seconds, and 0 means no limit.
    fn take_time(&mut self, key: &str) -> Option<(Millis, SourceKey)> {
        let (text, at) = self.take(key)?;
        match text.parse().or_else(|_| format!("{text}s").parse()) {
            Ok(time) => Some((time, at)),
            Err(_) if text == "infinity" => Some((Millis(0), at)),
            Err(_) => self.context.fail(at, format!("{text:?} is not a time"), "write one such as 30s"),
        }
    }

    fn translate_type(&mut self) {
        let context = self.context;
        let (kind, at) = self.take("Type").unwrap_or(("simple".to_owned(), self.draft.origin()));
        let name = make_name(&self.name);
        match kind.as_str() {
            "simple" | "exec" | "idle" => {}
            "notify" | "notify-reload" => {
                context.note(at, "the program cannot report that it is ready; add a health check");
            }
            "oneshot" => context.note(
                at,
                format!("it becomes a job; add a schedule, or start it with `quorate job run {name}`"),
            ),
            _ => {
                let remedy = format!("keep the program in the foreground, with Type=simple; {RUN_AS_UNIT}");
                context.refuse(at, format!("the type {kind} is not supported"), remedy);
            }
        }
        self.draft.set_text(if kind == "oneshot" { "job" } else { "name" }, &name);
        self.draft.set_text("executor", "process");
    }

    fn translate_account(&mut self) {
        let user = self.take("User");
        if let Some((user, at)) = &user {
            self.draft.set("spec.user", yaml_text(user), at);
        }
        let account = user.as_ref().map_or("root", |(user, _)| user);
        for group in self.left.extract_if(.., |it| it.origin.key == "Group" && it.value == account) {
            self.context.note(group.origin, "Group is dropped: a process gets the groups of its account");
        }
        let (folder, at) = self.take("WorkingDirectory").unwrap_or(("/".to_owned(), self.draft.origin()));
        if folder.starts_with('-') {
            self.context.note(&at, "the prefix - is dropped: on a node without this folder, the start fails");
        }
        let folder = match folder.trim_start_matches('-') {
            "~" => self.context.host.and_then(|host| host.find_home(account)),
            path => Some(path.to_owned()),
        };
        match folder {
            Some(folder) => self.draft.set("spec.working_dir", yaml_text(folder), at),
            None => self.context.refuse(
                at,
                format!("the home folder of {account} is not known"),
                "write its path",
            ),
        }
    }

    fn translate_restart(&mut self) {
        let context = self.context;
        if self.draft.has("job") {
            for (_, at) in [self.take("Restart"), self.take("RestartSec")].into_iter().flatten() {
                context.note(at, "dropped: a job has retries in its place");
            }
            return;
        }
        let (policy, at) = self.take("Restart").unwrap_or(("no".to_owned(), self.draft.origin()));
        let own = match policy.as_str() {
            "always" => "always",
            "on-failure" => "on_failure",
            "no" => {
                context.note(&at, "as under systemd, the service is not restarted when it exits; Restart=always changes that");
                "never"
            }
            "on-abnormal" | "on-abort" | "on-watchdog" => {
                context.note(&at, "the service is restarted after every kind of failure");
                "on_failure"
            }
            _ => {
                return context.refuse(
                    at,
                    format!("{policy:?} is not supported"),
                    "write always, on-failure or no",
                );
            }
        };
        self.draft.set("restart.policy", yaml_text(own), at);
        if let Some((delay, at)) = self.take_time("RestartSec") {
            let range = format!("{}..{}", delay.max(Millis(10)), delay.max(DEFAULT_BACKOFF_MAX));
            self.draft.set("restart.backoff", yaml_text(range), at);
        }
    }

    /// Returns the time limit of each `ExecStartPre`.
    fn translate_start_timeout(&mut self, general: Option<(Millis, SourceKey)>) -> Millis {
        let Some((time, at)) = self.take_time("TimeoutStartSec").or(general) else { return DEFAULT_TIMEOUT };
        let limit = Some(time).filter(|time| time.0 > 0);
        if let Some(limit) = limit.filter(|_| self.draft.has("job")) {
            self.draft.set("timeout", yaml_text(limit), at);
        } else {
            self.context.note(
                at,
                format!("at the start, only each ExecStartPre is limited, to at most {MAX_HOOK_TIMEOUT}"),
            );
        }
        limit.map_or(MAX_HOOK_TIMEOUT, |limit| limit.min(MAX_HOOK_TIMEOUT))
    }

    fn translate_stop(&mut self, general: Option<(Millis, SourceKey)>) {
        if let Some((signal, at)) = self.take("KillSignal") {
            self.draft.set("stop.signal", yaml_text(signal), at);
        }
        match self.take_time("TimeoutStopSec").or(general) {
            Some((Millis(0), at)) => {
                self.context.refuse(at, "a stop cannot wait without a limit", "write a time such as 30s");
            }
            Some((grace, at)) => self.draft.set("stop.grace", yaml_text(grace), at),
            None => self.context.note(
                self.draft.origin(),
                "a stop waits 10s, not systemd's 90s; TimeoutStopSec changes that",
            ),
        }
    }

    fn translate_limits(&mut self) {
        let limits = [
            ("MemoryLimit", "spec.memory_limit"),
            ("MemoryMax", "spec.memory_limit"),
            ("MemoryHigh", "spec.memory_high"),
            ("TasksMax", "spec.pids_limit"),
        ];
        for (key, path) in limits {
            if let Some((value, at)) = self.take(key).filter(|(value, _)| value != "infinity") {
                if value.ends_with('%') {
                    let message = "a percentage would be another limit on each node";
                    self.context.refuse(at, message, "write the amount that it stands for on this host");
                    continue;
                }
                let is_bytes = key.starts_with("Memory") && value.parse::<u64>().is_ok();
                self.draft.set(path, yaml_text(if is_bytes { format!("{value}b") } else { value }), at);
            }
        }
        if let Some((quota, at)) = self.take("CPUQuota") {
            match quota.strip_suffix('%').and_then(|percent| percent.parse::<f64>().ok()) {
                Some(percent) => self.draft.set("spec.cpu_limit", yaml_plain(percent / 100.0), at),
                None => {
                    self.context.refuse(
                        at,
                        format!("{quota:?} is not a percentage"),
                        "write one such as 50%",
                    );
                }
            }
        }
        self.draft.reserve_nothing_for_limits();
    }
}
