//! Translates the commands of a unit, and the variables that they use.

use std::collections::BTreeSet;

use quorate_model::document::{yaml_text, yaml_text_list};
use quorate_model::env_file::Variables;
use quorate_model::units::Millis;

use super::shell_wrapper::quote_word;
use super::syntax::{WordPart, matches_pattern, parse_environment_file, split_references, split_words};
use super::{DEFAULT_TIMEOUT, UnitTranslation};
use crate::configs::{MAX_VARIABLES, VariableFiles};
use crate::context::{SourceKey, USE_COMMAND_LINE};
use crate::draft::yaml_map;
use crate::names::{file_name, parent_folder};

/// Runs its arguments as a command, and succeeds even if that fails.
const IGNORE_FAILURE: [&str; 4] = ["/bin/sh", "-c", "\"$@\" || true", "sh"];
/// Variables that systemd sets when it starts a command.
const RUNTIME_VARIABLES: [&str; 9] =
    ["HOME", "USER", "LOGNAME", "PATH", "SHELL", "MAINPID", "SERVICE_RESULT", "EXIT_CODE", "EXIT_STATUS"];

/// What the commands of a unit are started with.
struct CommandSetting {
    /// The variables of `Environment`.
    public: Variables,
    /// The variables of `EnvironmentFile`. A shell inserts them at each start, so they stay out of the service file.
    secret: Variables,
    /// The single words of the secret values that a shell would split differently than systemd does.
    secret_words: Variables,
    preparations: Vec<String>,
}

/// A word of a command.
struct CommandWord {
    /// `None` if the word contains a secret value.
    text: Option<String>,
    script: String,
}

impl CommandWord {
    fn of_text(text: String) -> Self {
        Self { script: quote_word(&text), text: Some(text) }
    }
}

impl UnitTranslation<'_> {
    pub(super) fn translate_commands(&mut self, start_timeout: Millis) {
        let mut files = VariableFiles::new(self.context, BTreeSet::new());
        self.translate_files(&mut files);
        let mut setting = CommandSetting {
            public: self.translate_variables(&files.variables),
            secret: files.variables.clone(),
            secret_words: Variables::new(),
            preparations: self.translate_preparations(),
        };
        let mut starts = self.take_all("ExecStart");
        if let Some((_, at)) = starts.get(1) {
            self.context.refuse(at, "a service has only one command", "make the earlier ones ExecStartPre");
        }
        match starts.pop() {
            Some((line, at)) => {
                let (words, may_fail) = self.read_command(&line, &at, &mut setting).unwrap_or_default();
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
                let Some((words, may_fail)) = self.read_command(&line, &at, &mut setting) else { continue };
                let wrapper = if may_fail { IGNORE_FAILURE.map(str::to_owned).into() } else { Vec::new() };
                let command = yaml_text_list(&[wrapper, words].concat());
                self.draft.push(path, yaml_map([("command", command), ("timeout", yaml_text(timeout))]), at);
            }
        }
        let at = self.draft.origin();
        let name = format!("{}-arguments", self.name);
        files.add_values(&mut self.draft, &name, &self.context.find_path(&at), setting.secret_words, &at);
    }

    fn translate_files(&mut self, files: &mut VariableFiles<'_>) {
        let context = self.context;
        for (written, at) in self.take_all("EnvironmentFile") {
            let pattern = written.trim_start_matches('-');
            for path in self.list_matches(pattern, &at).unwrap_or_default() {
                match context.read_text(&at, &path, !written.starts_with('-')) {
                    Some(file) => files.add_file(
                        &mut self.draft,
                        &self.name,
                        &file,
                        parse_environment_file(&file.text),
                        &at,
                    ),
                    None => context.note_about(&at, "optional files that do not exist are dropped", &path),
                }
            }
        }
    }

    /// Returns the files that a path with wildcards stands for, or the path itself if there are none.
    fn list_matches(&self, pattern: &str, at: &SourceKey) -> Option<Vec<String>> {
        let context = self.context;
        let folder = parent_folder(pattern);
        if folder.contains(['*', '?']) || pattern.contains(['[', '{']) {
            return context.fail(
                at,
                "only * and ? in a file's own name are expanded",
                "list the files one by one",
            );
        }
        if !pattern.contains(['*', '?']) {
            return Some(vec![pattern.to_owned()]);
        }
        let Some(host) = context.host else {
            return context.fail(at, format!("{pattern} cannot be read here"), USE_COMMAND_LINE);
        };
        let listed =
            host.list_names(&format!("{folder}/")).map_err(|why| format!("{folder} cannot be read: {why}"));
        let mut names = self.accept(at, listed)?;
        names.retain(|name| matches_pattern(file_name(pattern), name));
        names.sort();
        if names.is_empty() {
            return Some(vec![pattern.to_owned()]);
        }
        context.note(at, "the files that match now are stored; deploy again after adding one");
        Some(names.iter().map(|name| format!("{folder}/{name}")).collect())
    }

    /// Returns the variables of `Environment` that no file overrides.
    fn translate_variables(&mut self, of_files: &Variables) -> Variables {
        let context = self.context;
        let mut variables = Variables::new();
        for (line, at) in self.take_all("Environment") {
            for word in self.accept(&at, split_words(&line)).unwrap_or_default() {
                match word.split_once('=') {
                    _ if variables.len() > MAX_VARIABLES => {
                        context.refuse(&at, "too many variables are set", "remove some");
                    }
                    Some((name, _)) if of_files.contains_key(name) => {
                        context.note_about(&at, "variables that EnvironmentFile overrides are dropped", name);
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
    fn read_command(
        &self,
        line: &str,
        at: &SourceKey,
        setting: &mut CommandSetting,
    ) -> Option<(Vec<String>, bool)> {
        let command = line.trim_start_matches(['-', ':', '@', '+', '!', '|']);
        let prefixes = &line[..line.len() - command.len()];
        if let Some(prefix) = prefixes.chars().find(|c| !matches!(c, '-' | ':')) {
            return self.context.fail(
                at,
                format!("the prefix {prefix} is not supported"),
                "remove it; all commands run as User",
            );
        }
        let mut words = Vec::new();
        for word in self.accept(at, split_words(command))? {
            if prefixes.contains(':') {
                words.push(CommandWord::of_text(word));
            } else {
                words.extend(self.expand_word(&word, at, setting)?);
            }
        }
        let texts: Option<Vec<String>> = words.iter().map(|word| word.text.clone()).collect();
        if texts.is_none() {
            self.context.note(
                at,
                "sh inserts the variables of EnvironmentFile at each start, so their values stay secret",
            );
        }
        let plain = texts.filter(|texts| texts.is_empty() || setting.preparations.is_empty());
        let command = plain.unwrap_or_else(|| {
            let start = format!(
                "set -f; exec {}",
                Vec::from_iter(words.iter().map(|word| word.script.as_str())).join(" ")
            );
            let script = [setting.preparations.clone(), vec![start]].concat().join("; ");
            vec!["/bin/sh".to_owned(), "-c".to_owned(), script]
        });
        Some((command, prefixes.contains('-')))
    }

    fn expand_word(
        &self,
        word: &str,
        at: &SourceKey,
        setting: &mut CommandSetting,
    ) -> Option<Vec<CommandWord>> {
        let mut expanded = CommandWord { text: Some(String::new()), script: String::new() };
        for part in split_references(word) {
            let text = match part {
                WordPart::Words(name) => return self.expand_to_words(name, at, setting),
                WordPart::Value(name) if setting.secret.contains_key(name) => {
                    expanded.text = None;
                    expanded.script.extend(["\"${", name, "}\""]);
                    continue;
                }
                WordPart::Value(name) => self.find_variable(name, at, &setting.public),
                WordPart::Text(text) => text.to_owned(),
            };
            if !text.is_empty() {
                expanded.script.push_str(&quote_word(&text));
            }
            expanded.text = expanded.text.map(|before| before + &text);
        }
        Some(vec![expanded.text.clone().map_or(expanded, CommandWord::of_text)])
    }

    fn expand_to_words(
        &self,
        name: &str,
        at: &SourceKey,
        setting: &mut CommandSetting,
    ) -> Option<Vec<CommandWord>> {
        let Some(value) = setting.secret.get(name) else {
            let words = self.accept(at, split_words(&self.find_variable(name, at, &setting.public)))?;
            return Some(words.into_iter().map(CommandWord::of_text).collect());
        };
        self.context.count_bytes(at, value.len())?;
        let words = self.accept(
            at,
            split_words(value).map_err(|_| format!("the value of ${name} cannot be split into words")),
        )?;
        if words.iter().map(String::as_str).eq(value.split([' ', '\t', '\n']).filter(|word| !word.is_empty()))
        {
            return Some(vec![CommandWord { text: None, script: format!("${name}") }]);
        }
        let mut references = Vec::new();
        for (number, word) in (1..).zip(words) {
            let variable = format!("{name}_WORD_{number}");
            references.push(CommandWord { text: None, script: format!("\"${variable}\"") });
            setting.secret_words.insert(variable, word);
        }
        Some(references)
    }

    fn find_variable(&self, name: &str, at: &SourceKey, variables: &Variables) -> String {
        match variables.get(name) {
            Some(value) if self.context.count_bytes(at, value.len()).is_some() => {
                self.context.note_about(
                    at,
                    "the values of these variables are written into the command",
                    name,
                );
                return value.clone();
            }
            Some(_) => {}
            None if RUNTIME_VARIABLES.contains(&name) => {
                self.context.refuse(at, format!("only systemd knows ${name}"), "write its value");
            }
            None => self.context.note_about(at, "variables that are not set are empty", name),
        }
        String::new()
    }
}
