//! Translates the commands of a unit, and the variables that they use.

use quorate_model::document::{yaml_text, yaml_text_list};
use quorate_model::env_file::Variables;
use quorate_model::units::Millis;

use super::syntax::{expand_variables, parse_environment_file, split_words};
use super::{DEFAULT_TIMEOUT, UnitTranslation};
use crate::configs::{MAX_VARIABLES, VariableFiles};
use crate::context::SourceKey;
use crate::draft::yaml_map;

/// Runs its arguments as a command, and succeeds even if that fails.
const IGNORE_FAILURE: [&str; 4] = ["/bin/sh", "-c", "\"$@\" || true", "sh"];
/// Variables that systemd sets when it starts a command.
const RUNTIME_VARIABLES: [&str; 9] =
    ["HOME", "USER", "LOGNAME", "PATH", "SHELL", "MAINPID", "SERVICE_RESULT", "EXIT_CODE", "EXIT_STATUS"];

impl UnitTranslation<'_> {
    pub(super) fn translate_commands(&mut self, start_timeout: Millis) {
        let variables = self.translate_variables();
        let mut starts = self.take_all("ExecStart");
        if let Some((_, at)) = starts.get(1) {
            self.context.refuse(at, "a service has only one command", "make the earlier ones ExecStartPre");
        }
        match starts.pop() {
            Some((line, at)) => {
                let (words, may_fail) = self.read_command(&line, &at, &variables).unwrap_or_default();
                if may_fail {
                    self.context.note(&at, "the prefix - is dropped: every exit code but 0 is a failure");
                }
                self.draft.set("spec.command", yaml_text_list(&words), at);
            }
            None if !self.context.errors.is_empty() => {}
            None => self.context.refuse(
                self.draft.origin(),
                "the unit has no ExecStart",
                "import a .service file that has one",
            ),
        }
        for (key, path, timeout) in
            [("ExecStartPre", "before_start", start_timeout), ("ExecStopPost", "after_stop", DEFAULT_TIMEOUT)]
        {
            for (line, at) in self.take_all(key) {
                let Some((words, may_fail)) = self.read_command(&line, &at, &variables) else { continue };
                let wrapper = if may_fail { IGNORE_FAILURE.map(str::to_owned).into() } else { Vec::new() };
                let command = yaml_text_list(&[wrapper, words].concat());
                self.draft.push(path, yaml_map([("command", command), ("timeout", yaml_text(timeout))]), at);
            }
        }
    }

    /// Returns all variables that the commands see.
    fn translate_variables(&mut self) -> Variables {
        let context = self.context;
        let mut files = VariableFiles::default();
        let paths = self.take_all("EnvironmentFile");
        for (path, at) in &paths {
            match context.read_text(at, path.trim_start_matches('-'), !path.starts_with('-')) {
                Some(file) => files.add_file(
                    context,
                    &mut self.draft,
                    &self.name,
                    &file,
                    parse_environment_file(&file.text),
                ),
                None => context
                    .note(at, format!("dropped, because {} does not exist", path.trim_start_matches('-'))),
            }
        }
        if let Some((_, at)) = paths.first() {
            files.write_differences(context, &mut self.draft, at);
        }
        let mut variables = files.wanted.clone();
        for (line, at) in self.take_all("Environment") {
            for word in self.accept(&at, split_words(&line)).unwrap_or_default() {
                match word.split_once('=') {
                    _ if variables.len() > MAX_VARIABLES => {
                        context.refuse(&at, "too many variables are set", "remove some");
                    }
                    Some((name, _)) if files.wanted.contains_key(name) => {
                        context.note(&at, format!("{name} is dropped, because EnvironmentFile overrides it"));
                    }
                    Some((name, value)) => {
                        self.draft.set_variable(name, value, &at);
                        variables.insert(name.to_owned(), value.to_owned());
                    }
                    None => context.refuse(
                        &at,
                        "a word is not NAME=value",
                        "put quotes around an assignment with spaces",
                    ),
                }
            }
        }
        variables
    }

    fn accept<T>(&self, at: &SourceKey, result: Result<T, String>) -> Option<T> {
        result.map_or_else(|why| self.context.fail(at, why, ""), Some)
    }

    /// Returns the words of a command, and whether systemd ignores its failure.
    fn read_command(&self, line: &str, at: &SourceKey, variables: &Variables) -> Option<(Vec<String>, bool)> {
        let command = line.trim_start_matches(['-', ':', '@', '+', '!', '|']);
        let prefixes = &line[..line.len() - command.len()];
        if let Some(prefix) = prefixes.chars().find(|c| !matches!(c, '-' | ':')) {
            return self.context.fail(
                at,
                format!("the prefix {prefix} is not supported"),
                "remove it; all commands run as User",
            );
        }
        let mut words = self.accept(at, split_words(command))?;
        if !prefixes.contains(':') {
            let expanded = words
                .iter()
                .map(|word| expand_variables(word, |name| self.find_variable(name, at, variables)));
            words = self.accept(at, expanded.collect::<Result<Vec<_>, _>>())?.concat();
        }
        Some((words, prefixes.contains('-')))
    }

    fn find_variable(&self, name: &str, at: &SourceKey, variables: &Variables) -> String {
        match variables.get(name) {
            Some(value) if self.context.count_bytes(at, value.len()).is_some() => {
                self.context.note(at, format!("the current value of ${name} is written into the command"));
                return value.clone();
            }
            Some(_) => {}
            None if RUNTIME_VARIABLES.contains(&name) => {
                self.context.refuse(at, format!("only systemd knows ${name}"), "write its value");
            }
            None => self.context.note(at, format!("${name} is not set, so it is empty")),
        }
        String::new()
    }
}
