//! Warnings for `plan`, `deploy` and `check` about parts of a service file that are valid but almost certainly a
//! mistake. Nothing is rejected here.

use std::collections::BTreeMap;

use super::{HealthProbe, ServiceSpec, UnitSource, UnitWorkload, Workload};
use crate::document::command_text;
use crate::ids::ServiceName;
use crate::job::notes_on_schedule;

/// Shell operators.
const SHELL_OPERATORS: [&str; 11] = ["&&", "||", "|", ";", "&", ">", ">>", "<", "2>", "2>&1", "&>"];
/// Programs whose own language has words that begin with a dollar sign.
const INTERPRETERS: [&str; 10] =
    ["awk", "gawk", "mawk", "perl", "php", "ruby", "envsubst", "jq", "sed", "confd"];
/// Options whose argument is a script.
const SCRIPT_OPTIONS: [&str; 5] = ["-c", "-e", "-r", "--eval", "--command"];
const SHELLS: [&str; 7] = ["sh", "bash", "dash", "ash", "zsh", "ksh", "busybox"];
/// Variables that users expect to be expanded.
const FILLED_IN_ELSEWHERE: [&str; 8] =
    ["PATH", "HOME", "USER", "PORT", "HOST", "PWD", "HOSTNAME", "LD_LIBRARY_PATH"];

/// The warnings about one service.
pub fn notes_on(spec: &ServiceSpec) -> Vec<String> {
    let mut notes: Vec<String> = notes_on_unread_syntax(spec).collect();
    if let Some(folder) = spec.workload.working_dir().filter(|folder| folder.starts_with(['~', '$'])) {
        notes.push(format!("spec.working_dir: {folder} is taken as written; write the whole path"));
    }
    if let Some(policy) = &spec.job {
        let of_schedules =
            policy.schedules.iter().flat_map(|text| notes_on_schedule(text, &policy.time_zone));
        notes.extend(of_schedules.map(|note| format!("schedule: {note}")));
        if commands_of(spec).iter().any(|(_, command)| command.iter().any(|word| word.contains(r"\%"))) {
            notes.push(
                r"spec.command: \% is passed on with its backslash, which only cron removes; write %"
                    .to_owned(),
            );
        }
    }
    notes.extend(super::state::note_on_copies(&spec.state, spec.claim_grace()));
    let file = spec.assets.configs.iter().find_map(|config| config.path.as_ref());
    if let Some(path) =
        file.filter(|_| spec.workload.working_dir().is_some() && spec.assets.artifact.is_none())
    {
        notes.push(format!("configs: {path} is written to $QUORATE_INSTANCE_DIR, not to spec.working_dir"));
    }
    notes.into_iter().map(|note| format!("{}: {note}", spec.name)).collect()
}

/// Warnings about shell syntax and variables in places that no shell interprets.
pub fn notes_on_unread_syntax(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let commands = commands_of(spec).into_iter().filter_map(|(path, command)| note_on_command(path, command));
    let environment = spec
        .workload
        .environment()
        .into_iter()
        .flat_map(|all| all.iter().filter_map(move |(name, value)| note_on_variable(name, value, all)));
    commands.chain(environment).filter(|_| !spec.has_inserted_values())
}

/// Warnings about service names that differ only in case, and therefore name two services.
pub fn notes_on_names<'a>(
    specs: &[&'a ServiceSpec],
    others: impl Iterator<Item = &'a ServiceName>,
) -> Vec<String> {
    let mut seen: BTreeMap<String, &ServiceName> =
        others.map(|name| (name.as_str().to_lowercase(), name)).collect();
    let mut notes = Vec::new();
    for spec in specs {
        let other = seen.insert(spec.name.as_str().to_lowercase(), &spec.name);
        if let Some(other) = other.filter(|other| **other != spec.name) {
            notes.push(format!(
                "{} and {other} are two services: their names differ by capitals alone",
                spec.name
            ));
        }
    }
    notes
}

/// A warning for each group whose network has services that may run on different nodes.
pub fn notes_on_networks(specs: &[&ServiceSpec]) -> Vec<String> {
    let by_name: BTreeMap<_, _> = specs.iter().map(|spec| (&spec.name, *spec)).collect();
    let mut first_roots = BTreeMap::new();
    let mut notes = BTreeMap::new();
    for &spec in specs {
        let Some(group) = spec.network_group() else { continue };
        let root =
            super::relation_rules::list_hosts(spec, &|name| by_name.get(name).copied()).pop().unwrap_or(spec);
        // Where a service of another file runs is not known here.
        if root.is_on_every_node() || root.relations().with.is_some() {
            continue;
        }
        let name = &root.name;
        let first_root = *first_roots.entry(group).or_insert(root);
        let first = &first_root.name;
        let shares_pin = root.placement.constraints.iter().any(|constraint| {
            constraint.attribute == "node"
                && constraint.equal
                && first_root.placement.constraints.contains(constraint)
        });
        if first != name && !shares_pin {
            notes.entry(group).or_insert(format!(
                "{name}: names on the network of {group} resolve only within a node; to keep {name} on the node of \
                 {first}, write placement: {{with: {first}}}"
            ));
        }
    }
    notes.into_values().collect()
}

fn commands_of(spec: &ServiceSpec) -> Vec<(&'static str, &[String])> {
    let mut commands: Vec<(&'static str, &[String])> = Vec::new();
    match &spec.workload {
        Workload::Process(process) => commands.push(("spec.command", &process.command)),
        Workload::Unit(UnitWorkload { source: UnitSource::Transient { command, .. }, .. }) => {
            commands.push(("spec.command", command));
        }
        Workload::Container(container) => {
            // If the entry point is a shell, that shell interprets the command.
            if !container.entrypoint.first().is_some_and(|program| is_shell(program)) {
                commands.push(("spec.command", &container.command));
            }
            commands.push(("spec.entrypoint", &container.entrypoint));
        }
        Workload::Unit(_) | Workload::Machine(_) => {}
    }
    if let Some(HealthProbe::Exec { command }) = spec.health.check.as_ref().map(|health| &health.probe) {
        commands.push(("health.exec.command", command));
    }
    let snapshot = spec.state.capture().and_then(|(_, snapshot)| snapshot);
    commands.extend(snapshot.map(|hook| ("state.snapshot", &hook.command[..])));
    for (key, hooks) in spec.hooks.by_key() {
        commands.extend(hooks.iter().map(|hook| (key, &hook.command[..])));
    }
    commands
}

fn program_name(program: &str) -> &str {
    program.rsplit('/').next().unwrap_or(program)
}

fn is_shell(program: &str) -> bool {
    SHELLS.contains(&program_name(program))
}

fn note_on_command(path: &str, command: &[String]) -> Option<String> {
    let program = command.first()?;
    if is_shell(program) {
        return note_on_shell(path, command);
    }
    if INTERPRETERS.contains(&program_name(program)) {
        return None;
    }
    let is_script = |at: usize| at > 0 && SCRIPT_OPTIONS.contains(&command[at - 1].as_str());
    let read_by_shell = |word: &str| {
        if SHELL_OPERATORS.contains(&word) || word.starts_with("~/") {
            return Some(word.to_owned());
        }
        find_variable(word)
            .map(|name| format!("${name}"))
            .or_else(|| word.contains("$(").then(|| "$(..)".to_owned()))
    };
    let (at, found) = command
        .iter()
        .enumerate()
        .filter(|(at, _)| !is_script(*at))
        .find_map(|(at, word)| Some((at, read_by_shell(word)?)))?;
    let line = command.iter().map(|word| quote_for_shell(word)).collect::<Vec<_>>().join(" ");
    let in_shell = command_text(["/bin/sh", "-c", &line]);
    Some(format!(
        "{path}[{at}]: {found} is passed on as written, since no shell reads this list; for one write {in_shell}"
    ))
}

/// `sh -c` runs only the next argument as a script; any further arguments become the script's own.
fn note_on_shell(path: &str, command: &[String]) -> Option<String> {
    let at = command.iter().position(|word| word == "-c")? + 1;
    let script = command.get(at)?;
    let rest = command.get(at + 1..)?;
    if let Some(name) = find_doubled_variable(script) {
        return Some(format!(
            "{path}: ${name} is written with two dollar signs, as Compose wants it; the shell reads $$ as its own number, \
             so write one"
        ));
    }
    let uses_arguments = script.contains('$') || script.contains(char::is_whitespace);
    (!rest.is_empty() && !uses_arguments).then(|| {
        let line = [std::slice::from_ref(script), rest].concat().join(" ");
        let whole = command_text([program_name(&command[0]), "-c", &line]);
        format!("{path}: the shell runs {script} alone, without what follows it; write {whole}")
    })
}

fn note_on_variable(name: &str, value: &str, environment: &BTreeMap<String, String>) -> Option<String> {
    if value.len() > 1
        && value.starts_with('"')
        && value.ends_with('"')
        && !value[1..value.len() - 1].contains('"')
    {
        return Some(format!("spec.environment.{name}: the quotes are part of the text; remove them"));
    }
    let inner = find_variable(value)?;
    let expected = FILLED_IN_ELSEWHERE.contains(&inner)
        || environment.contains_key(inner)
        || inner.starts_with("QUORATE_");
    expected.then(|| format!("spec.environment.{name}: ${inner} is not filled in here; write the whole text"))
}

/// The first shell variable in the text, such as `PORT` in `--port=$PORT`.
fn find_variable(text: &str) -> Option<&str> {
    text.match_indices('$').find_map(|(at, _)| {
        let rest = &text[at + 1..];
        let rest = rest.strip_prefix('{').unwrap_or(rest);
        let end = rest
            .find(|c: char| !(c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_'))
            .unwrap_or(rest.len());
        let starts_well = rest.starts_with(|c: char| c.is_ascii_uppercase() || c == '_');
        (end > 1 && starts_well).then(|| &rest[..end])
    })
}

/// Finds a variable written with `$$`, which is how Compose escapes it for the shell.
fn find_doubled_variable(text: &str) -> Option<&str> {
    text.match_indices("$$").find_map(|(at, _)| {
        let name = find_variable(&text[at + 1..])?;
        text[at + 2..].trim_start_matches('{').starts_with(name).then_some(name)
    })
}

/// Quotes a word for a shell command line, leaving operators and variables for the shell to interpret.
fn quote_for_shell(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=@%+,~$&|;<>{}".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else if word.contains(['"', '`', '\\']) || !word.contains('$') {
        format!("'{}'", word.replace('\'', "'\\''"))
    } else {
        format!("\"{word}\"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{SpecDefaults, parse_services};

    fn notes(spec: &str) -> Vec<String> {
        let text = format!("name: web\nspec: {{{spec}}}\n");
        let specs = parse_services(&text, &SpecDefaults::default())
            .unwrap_or_else(|errors| panic!("{errors}\n{text}"));
        specs.iter().flat_map(notes_on).collect()
    }

    #[test]
    fn what_only_a_shell_reads_is_noted_with_the_line_for_one() {
        for (spec, words) in [
            ("command: [python3, -m, http.server, $PORT]", "spec.command[3]: $PORT is passed on as written"),
            ("command: [python3, -m, http.server, $PORT]", "[/bin/sh, -c, \"python3 -m http.server $PORT\"]"),
            ("command: [web, '--port=${PORT}']", "$PORT"),
            ("command: [echo, ready, '&&', sleep, '9']", "\"echo ready && sleep 9\""),
            ("command: [ls, '~/data']", "~/data is passed on"),
            ("command: [echo, $(date)]", "$(..)"),
            ("command: [sh, -c, echo, hello]", "the shell runs echo alone"),
            ("command: [sh, -c, 'exec web --port $$PORT']", "$PORT is written with two dollar signs"),
            ("command: [sh, -c, run], environment: {PATH: '/opt/bin:$PATH'}", "$PATH is not filled in"),
            ("command: [run], environment: [A=\"b\"]", "the quotes are part of the text"),
            ("command: [run], working_dir: ~/web", "write the whole path"),
        ] {
            let notes = notes(spec);
            assert!(
                notes.len() == 1 && notes[0].contains(words) && notes[0].starts_with("web: "),
                "{spec}: {notes:?}"
            );
        }
    }

    #[test]
    fn what_is_meant_is_not_noted() {
        for spec in [
            "command: [sh, -c, 'exec web --port $PORT']",
            "command: [sh, -c, 'exec \"$@\"', sh, a]",
            "command: [sh, -c, 'echo $$ > pid; exec web $PORT']",
            "command: [awk, '{print $NF}', /srv/a]",
            "command: [psql, -c, 'select $A']",
            "command: [grep, 'a$', '$1'], environment: {PASSWORD: 'pa$$WORDS', PRICE: '$5', A: 'say \"x\"'}",
        ] {
            assert_eq!(notes(spec), Vec::<String>::new(), "{spec}");
        }
    }

    #[test]
    fn names_that_differ_by_capitals_alone_are_noted() {
        let text = "name: web\nspec: {command: [a]}\n---\nname: Web\nspec: {command: [a]}\n";
        let specs = parse_services(text, &SpecDefaults::default()).unwrap();
        let specs: Vec<&ServiceSpec> = specs.iter().collect();
        let name = |text: &str| text.parse::<ServiceName>().unwrap();
        assert_eq!(notes_on_names(&specs, [name("web"), name("db")].iter()).len(), 1);
        assert_eq!(notes_on_names(&specs[..1], [name("WEB")].iter()).len(), 1);
        assert_eq!(notes_on_names(&specs[..1], [name("web")].iter()).len(), 0);
    }
}
