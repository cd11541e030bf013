//! Words changes and releases for the command line and the cockpit. The services and keys of a project are named as in
//! its Compose file.

use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_model::project_clone::rehearsal::describe_span;
use quorate_model::text::clean_line;
use quorate_model::units::Millis;
use quorate_proto::{FieldChange, ListReleasesResponse, ProjectRelease, ReleaseFate, ReleaseRehearsal};

/// The changes of a service are printed on one line if they fit in this many characters.
const MAX_LINE: usize = 110;

/// The keys of a service file that have another name in a Compose file. The first match counts.
const KEYS: [(&str, &str); 15] = [
    ("after", "depends_on"),
    ("health.exec.command", "healthcheck.test"),
    ("health.exec", "healthcheck.test"),
    ("health.failures", "healthcheck.retries"),
    ("health", "healthcheck"),
    ("labels.host", "x-quorate.host"),
    ("restart.when", "restart"),
    ("spec.cpu_limit", "cpus"),
    ("spec.memory_limit", "mem_limit"),
    ("spec.mounts", "volumes"),
    ("stack.volumes", "volumes"),
    ("stop.grace", "stop_grace_period"),
    ("stop.signal", "stop_signal"),
    ("update.on_failure", "update_config.failure_action"),
    ("update", "update_config"),
];

/// The beginnings of the paths at which the front's recipe had its scripts and files, up to release 0.12.
const RECIPE_KEYS: [&str; 4] = ["spec.command", "spec.environment.XDG_", "before_start", "configs["];

/// `web` for `shop-web`.
pub fn shorten_member<'a>(project: &str, service: &'a str) -> &'a str {
    service.strip_prefix(project).and_then(|rest| rest.strip_prefix('-')).unwrap_or(service)
}

pub fn word_changes(project: &str, changes: &[FieldChange]) -> Vec<FieldChange> {
    changes.iter().map(|change| word_change(project, change)).collect()
}

fn word_change(project: &str, change: &FieldChange) -> FieldChange {
    let path = KEYS.iter().find_map(|(own, foreign)| {
        let rest = change.path.strip_prefix(*own)?;
        (rest.is_empty() || rest.starts_with(['.', '['])).then(|| format!("{foreign}{rest}"))
    });
    let word_value = |value: &str| match (change.path.as_str(), value) {
        ("update.order", "overlap" | "start_first") => "start-first".to_owned(),
        ("update.order", "stop_first") => "stop-first".to_owned(),
        ("update.on_failure", "roll_back") => "rollback".to_owned(),
        ("update.on_failure", "hold") => "pause".to_owned(),
        _ => value.to_owned(),
    };
    FieldChange {
        service: shorten_member(project, &change.service).to_owned(),
        path: path.unwrap_or_else(|| change.path.clone()),
        old: word_value(&change.old),
        new: word_value(&change.new),
        by_hand: change.by_hand,
    }
}

/// Formats changes as `web: replicas 3 -> 1, environment RELEASE 1 -> 2`, or one per line if that gets too long.
pub fn change_lines(changes: &[FieldChange]) -> Vec<String> {
    let mut lines = Vec::new();
    for of_service in changes.chunk_by(|one, other| one.service == other.service) {
        let texts = describe_service_changes(of_service);
        let name = &of_service[0].service;
        let line = format!("{name}: {}", texts.join(", "));
        if line.chars().count() <= MAX_LINE || texts.len() == 1 {
            lines.push(line);
        } else {
            lines.extend(texts.iter().map(|text| format!("{name}: {text}")));
        }
    }
    lines
}

/// Sums up the scripts and templates that a front of an earlier recipe loses when it is converted.
fn describe_service_changes(changes: &[FieldChange]) -> Vec<String> {
    let becomes_front = changes.iter().any(|change| change.path == "front.role" && change.old.is_empty());
    let (dropped, shown): (Vec<&FieldChange>, Vec<&FieldChange>) = changes.iter().partition(|change| {
        becomes_front && change.new.is_empty() && RECIPE_KEYS.iter().any(|key| change.path.starts_with(*key))
    });
    let summary = (!dropped.is_empty()).then(|| {
        "the built-in front replaces the recipe's scripts and files, including any edits".to_owned()
    });
    shown.into_iter().map(describe_change).chain(summary).collect()
}

pub(crate) fn describe_change(change: &FieldChange) -> String {
    // The idle process that holds a stack's volumes is nothing that its operator has asked for.
    if change.path == "service"
        && change.old.is_empty()
        && ServiceName::find_stack_in(&change.service).is_some()
    {
        return "new".to_owned();
    }
    if change.path == "service" && change.new.is_empty() {
        return "removed; its data are kept".to_owned();
    }
    let text = change.to_text();
    if change.by_hand && change.path == "replicas" {
        return format!("{text} (scaled to {} by hand; --keep-replicas keeps that number)", change.old);
    }
    text
}

pub fn name_fate(fate: ReleaseFate) -> &'static str {
    match fate {
        ReleaseFate::Unspecified => "unknown",
        ReleaseFate::Running => "running",
        ReleaseFate::Done => "done",
        ReleaseFate::Held => "held",
        ReleaseFate::Reverted => "reverted",
        ReleaseFate::Replaced => "replaced",
    }
}

pub fn name_state(list: &ListReleasesResponse, release: &ProjectRelease) -> &'static str {
    if release.number == list.current { "current" } else { name_fate(release.fate()) }
}

/// Returns the changes on one line: all of them, and only their services and new images.
pub fn summarize_release(project: &str, changes: &[FieldChange]) -> [String; 2] {
    let whole = change_lines(&word_changes(project, changes)).join("; ");
    let mut services = Vec::from_iter(changes.iter().map(|change| shorten_member(project, &change.service)));
    services.dedup();
    let images = changes.iter().filter(|change| change.path == "spec.image" && !change.new.is_empty());
    let images =
        BTreeSet::from_iter(images.filter_map(|change| change.new.trim_matches('"').rsplit('/').next()));
    let services = services.join(", ");
    let short = if images.is_empty() {
        services
    } else {
        format!("{services} ({})", Vec::from_iter(images).join(", "))
    };
    [whole, short]
}

/// Such as `passed in 41 s`.
pub fn describe_rehearsal(rehearsal: &ReleaseRehearsal) -> String {
    let took = describe_span(Millis(rehearsal.took_ms));
    match &rehearsal.failure {
        _ if rehearsal.is_running => "is running, unless its deploy was interrupted".to_owned(),
        Some(why) => format!("failed after {took}, so nothing was deployed: {}", clean_line(why)),
        None if rehearsal.has_warnings => format!("passed in {took}, with warnings"),
        None => format!("passed in {took}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_conversion_of_a_front_does_not_print_its_scripts() {
        let changes = [
            ["front", "front.role", "", "every_node"],
            ["front", "spec.command", "[sh, fetch.sh]", ""],
            ["front", "configs[fetch.sh].template", "true", ""],
            ["front", "address", "10.0.0.9", ""],
        ]
        .map(|fields| {
            let [service, path, old, new] = fields.map(str::to_owned);
            FieldChange { service, path, old, new, by_hand: false }
        });
        let text = change_lines(&changes).concat();
        assert!(text.contains("built-in front") && text.contains("10.0.0.9"), "{text}");
        assert!(!text.contains("fetch.sh"), "{text}");
        assert!(change_lines(&changes[1..]).concat().contains("fetch.sh"));
    }

    #[test]
    fn a_change_has_the_names_of_the_compose_file() {
        for (fields, expected) in [
            (["shop-web", "spec.image", "a", "b"], "web: image a -> b"),
            (["shop-web", "health.interval", "1s", "2s"], "web: healthcheck.interval 1s -> 2s"),
            (["shop-web", "update.order", "", "overlap"], "web: update_config.order start-first (new)"),
            (["shopping", "after_stop", "a", "b"], "shopping: after_stop a -> b"),
        ] {
            let [service, path, old, new] = fields.map(str::to_owned);
            let worded = word_change("shop", &FieldChange { service, path, old, new, by_hand: false });
            assert_eq!(format!("{}: {}", worded.service, worded.to_text()), expected);
        }
    }
}
