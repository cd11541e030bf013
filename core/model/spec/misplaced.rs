//! Recognises a service whose keys stand at the wrong place, or that ask for another executor, and says in one error what
//! to write. Without this, each of its keys would be called unknown.

use super::ExecutorKind;
use super::job::JOB_KEYS;
use super::keys::SERVICE_KEYS;
use crate::document::{DocumentError, Field, Fields, YamlValue};

/// Keys by which files of Compose, Kubernetes and Nomad are known.
const FOREIGN_FILES: [&str; 4] = ["services", "apiVersion", "job", "Job"];
/// How files that are no YAML begin, what they are, and how the same is written here.
const FOREIGN_SYNTAXES: [(&str, &str, &str); 7] = [
    ("[Unit]", "a unit of systemd", UNIT_REMEDY),
    ("[Service]", "a unit of systemd", UNIT_REMEDY),
    ("[Install]", "a unit of systemd", UNIT_REMEDY),
    ("[Container]", "a Quadlet of Podman", "write name: web, executor: podman and spec: {image: nginx:1.27}"),
    ("[program:", "a file of Supervisor", "write name: web and spec: {command: [program, argument]}"),
    ("job \"", "a job of Nomad", "write name: web, executor: docker and spec: {image: nginx:1.27}"),
    ("FROM ", "a Dockerfile", "build and push its image, and name that: spec: {image: NAME}"),
];
const UNIT_REMEDY: &str = "write name: web and spec: {command: [program, argument]}; to run the unit as it is, \
                           executor: systemd and spec: {unit: web.service}";
/// Files begin with no longer comment.
const MAX_COMMENT_LINES: usize = 200;
/// The longest remedy that still helps.
const MAX_SHOWN_BYTES: usize = 400;

/// Says what a text is that another tool reads, by its first line that is no comment.
pub(super) fn find_foreign_syntax(text: &str) -> Option<DocumentError> {
    let is_comment = |line: &str| line.is_empty() || line.starts_with([';', '#']);
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
    let (line, first) = lines.take(MAX_COMMENT_LINES).find(|(_, line)| !is_comment(line))?;
    let (_, what, remedy) = FOREIGN_SYNTAXES.iter().find(|(start, ..)| first.starts_with(start))?;
    Some(DocumentError {
        line,
        column: 1,
        field: String::new(),
        message: format!("this is {what}, not a service file"),
        remedy: (*remedy).to_owned(),
    })
}

fn is_known_to(executor: &str, key: &str) -> bool {
    let mut rows = SERVICE_KEYS.keys.iter().filter(|doc| doc.parent() == "spec" && doc.name() == key);
    rows.any(|doc| doc.executors.contains(&executor))
}

/// The executors that know all these keys.
fn executors_for(keys: &[&str]) -> Vec<&'static str> {
    let names = ExecutorKind::ALL.map(ExecutorKind::name).into_iter();
    names.filter(|name| keys.iter().all(|key| is_known_to(name, key))).collect()
}

/// Refuses a service without `spec` whose top holds what belongs there.
pub(super) fn check_spec_is_there(root: &Field<'_>, default_executor: &str) -> Option<()> {
    let entries = root.entries();
    // Files of other tools have nothing else in common with a service.
    if let Some((key, field)) = entries.iter().find(|(key, field)| {
        FOREIGN_FILES.contains(key) && !(key.eq_ignore_ascii_case("job") && field.is_scalar())
    }) {
        let (message, remedy) = SERVICE_KEYS.explain_unknown_key("", key, &[]);
        return field.report_error(message, remedy);
    }
    let of_job = entries.iter().find(|(key, _)| *key != "spread" && JOB_KEYS.contains(key));
    if let Some((key, field)) = of_job.filter(|_| entries.iter().all(|(key, _)| *key != "job")) {
        return field.report_error(
            format!("{key} is a key of jobs, and this is a service"),
            "for a job write job: in place of name:",
        );
    }
    let is_top_key = |key: &str| SERVICE_KEYS.find(key).is_some();
    let belongs_below = |key: &str| !is_top_key(key) && SERVICE_KEYS.find(&format!("spec.{key}")).is_some();
    let stray: Vec<&(&str, Field<'_>)> = entries.iter().filter(|(key, _)| belongs_below(key)).collect();
    let (Some((_, first)), false) = (stray.first(), entries.iter().any(|(key, _)| *key == "spec")) else {
        return Some(());
    };
    let keys: Vec<&str> = stray.iter().map(|(key, _)| *key).collect();
    let fitting = executors_for(&keys);
    let executor = match fitting.first() {
        Some(executor)
            if !fitting.contains(&default_executor) && entries.iter().all(|(key, _)| *key != "executor") =>
        {
            format!("executor: {executor} and ")
        }
        _ => String::new(),
    };
    let inner = stray.iter().map(|(key, field)| ((*key).to_owned(), field.to_yaml_value())).collect();
    let spec = YamlValue::Map(inner).to_inline_yaml();
    let spec = if spec.len() > MAX_SHOWN_BYTES { format!("{{{}: ..}}", keys.join(": .., ")) } else { spec };
    let verb = if keys.len() == 1 { "belongs" } else { "belong" };
    first.report_error(
        format!("{} {verb} under spec", keys.join(", ")),
        format!("write {executor}spec: {spec}"),
    )
}

/// Refuses a `spec` that only another executor can read.
pub(super) fn check_executor_fits(map: &Fields<'_>, executor: ExecutorKind) -> Option<()> {
    // A virtual machine has better words for the keys of others.
    let Some(spec) = map.get("spec").filter(|_| executor != ExecutorKind::Libvirt) else { return Some(()) };
    let entries = spec.entries();
    let Some((key, field)) = entries.iter().find(|(key, _)| !is_known_to(executor.name(), key)) else {
        return Some(());
    };
    let fitting = executors_for(&entries.iter().map(|(key, _)| *key).collect::<Vec<_>>());
    let Some(first) = fitting.first() else { return Some(()) };
    let others = fitting.join(" and ");
    let why = match map.get("executor") {
        Some(_) => format!("{key} is a key of {others}, not of {executor}"),
        None => format!(
            "{key} is a key of {others}, and a service that names no executor runs as {executor} here"
        ),
    };
    field.report_error(why, format!("add executor: {first}, beside name"))
}
