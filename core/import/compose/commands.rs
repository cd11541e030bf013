//! Translates `command`, `entrypoint` and `healthcheck`.

use quorate_model::document::{Field, yaml_text_list};
use quorate_model::spec::split_words;

use super::keys::{ComposeKeys, read_items, read_text};
use super::limits::{convert_duration, is_zero};
use crate::context::ImportContext;
use crate::draft::{ServiceDraft, yaml_plain};

const SHELL_REMEDY: &str = "to use a shell, write [sh, -c, \"...\"]";
/// Each key of `healthcheck`, its place in a service file, and Docker's default where ours differs.
const HEALTH_KEYS: [(&str, &str, Option<&str>); 4] = [
    ("interval", "health.interval", Some("30s")),
    ("timeout", "health.timeout", Some("30s")),
    ("retries", "health.failures", None),
    ("start_period", "health.start_period", None),
];

pub(super) fn translate_commands(
    context: &ImportContext<'_>,
    keys: &mut ComposeKeys<'_>,
    draft: &mut ServiceDraft,
) {
    let mut read = |key| keys.take(key).and_then(|field| Some((read_words(context, &field)?, field)));
    let mut command = read("command");
    let mut entrypoint = read("entrypoint");
    // A service file cannot clear the image's entry point. Replacing it with the command has the same effect.
    if let Some((_, field)) = entrypoint.take_if(|(words, _)| words.concat().is_empty()) {
        entrypoint =
            command.take().or_else(|| field.report_error("the entry point is empty", "add a command"));
    }
    for (path, value) in [("spec.entrypoint", entrypoint), ("spec.command", command)] {
        match value {
            Some((words, field)) if words.is_empty() => context.note(&field, "dropped, because it is empty"),
            Some((words, field)) => draft.set(path, yaml_text_list(&words), &field),
            None => {}
        }
    }
}

fn read_words(context: &ImportContext<'_>, field: &Field<'_>) -> Option<Vec<String>> {
    if !field.is_scalar() {
        return read_items(Some(field.clone())).iter().map(read_text).collect();
    }
    let refuse = |why: &str| match context.secret_lines.borrow().get(&field.position().line) {
        Some(values) => {
            let names = Vec::from_iter(values.expose().keys().map(String::as_str)).join(", ");
            let message = format!("with the value of {names} inserted, {why}");
            field.report_error(message, "write the command as a list, whose items are not split")
        }
        None => field.report_error(why, SHELL_REMEDY),
    };
    let (words, operator) = split_words(&read_text(field)?).map_or_else(refuse, Some)?;
    if let Some(operator) = operator {
        context
            .note(field, format!("as in Compose, the command ends at the first {operator}; {SHELL_REMEDY}"));
    }
    Some(words)
}

pub(super) fn translate_health<'a>(
    context: &'a ImportContext<'a>,
    keys: &mut ComposeKeys<'a>,
    draft: &mut ServiceDraft,
) {
    // Compose does not restart an unhealthy container, whether the check is the file's or the image's.
    draft.set_text("health.on_failure", "withdraw");
    let Some(section) = keys.take("healthcheck") else { return };
    let mut keys = ComposeKeys::new(context, Some(section.clone()));
    let timings = HEALTH_KEYS.map(|(key, path, default)| (keys.take_word(key), path, default));
    let is_disabled = keys.take_bool("disable") == Some(true);
    let command = keys.take("test").and_then(|test| read_test(&test));
    if is_disabled || command.as_ref().is_some_and(Vec::is_empty) {
        return draft.set("spec.no_healthcheck", yaml_plain(true), &section);
    }
    let Some(command) = command else {
        let effect = "the image's own HEALTHCHECK applies unchanged, if it has one; to replace that, write a test such as [CMD, \"true\"]";
        return context.note(&section, format!("dropped: {effect}"));
    };
    draft.set("health.exec.command", yaml_text_list(&command), &section);
    for (value, path, default) in timings {
        match (value.filter(|(text, _)| !is_zero(text)), default) {
            (Some((_, field)), _) if path == "health.failures" => {
                draft.set(path, field.to_yaml_value(), &field);
            }
            (Some((text, field)), _) => draft.set(path, convert_duration(&text), &field),
            (None, Some(default)) => draft.set_text(path, default),
            (None, None) => {}
        }
    }
}

/// The command is empty if the test turns the check off.
fn read_test(test: &Field<'_>) -> Option<Vec<String>> {
    let words: Vec<String> = read_items(Some(test.clone())).iter().map(read_text).collect::<Option<_>>()?;
    let shell = ["/bin/sh", "-c"].map(str::to_owned);
    let (kind, rest) = words.split_first()?;
    match kind.as_str() {
        _ if test.is_scalar() => Some([&shell[..], &words].concat()),
        "CMD-SHELL" => Some([&shell[..], rest].concat()),
        "CMD" => Some(rest.to_vec()),
        "NONE" => Some(Vec::new()),
        _ => test.report_error("the list does not say how to run the test", "begin it with CMD or CMD-SHELL"),
    }
}
