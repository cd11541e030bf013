//! Translates crontabs as Debian's cron reads them: one job for each line.

use std::collections::BTreeSet;

use quorate_model::document::{YamlValue, yaml_text};
use quorate_model::env_file::Variables;
use quorate_model::job::CrontabLine;
use quorate_model::spec::{ServiceSpec, Workload};

use crate::configs::MAX_VARIABLES;
use crate::context::{ImportContext, SourceKey};
use crate::draft::ServiceDraft;
use crate::input::InputFile;
use crate::names::{file_name, make_name, parent_folder, take_free_name};

const MAX_JOBS: usize = 1_000;
/// Commands that only prepare for the one after which a job is named.
const PREPARATIONS: [&str; 10] = ["if", "[", "[[", "test", "command", "cd", ".", "source", "sleep", "export"];
/// Words that precede the program after which a job is named.
const WRAPPERS: [&str; 15] = [
    "then", "exec", "env", "nice", "ionice", "timeout", "sh", "bash", "php", "perl", "python", "python3",
    "node", "ruby", "bundle",
];

fn split_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

fn is_comment(line: &str) -> bool {
    line.is_empty() || line.starts_with('#')
}

fn split_assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once('=')?;
    let name = name.trim_end();
    let value = value.trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_-.".contains(c));
    // Despite its manual, Debian's cron removes final blanks inside quotes too.
    is_name.then_some((name, unquoted.unwrap_or(value).trim_end()))
}

/// Splits a line into the fields of its schedule, and the rest.
fn split_schedule(line: &str) -> (Vec<&str>, &str) {
    let count = if line.starts_with('@') { 1 } else { 5 };
    (line.split_whitespace().take(count).collect(), (0..count).fold(line, |rest, _| split_word(rest).1))
}

fn list_job_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split(['\n', '\r'])
        .map(str::trim)
        .filter(|line| !is_comment(line) && split_assignment(line).is_none())
}

pub(crate) fn is_crontab(text: &str) -> bool {
    list_job_lines(text).next().is_some_and(|line| {
        line.starts_with('@')
            || (line.starts_with(|c: char| c == '*' || c.is_ascii_digit()) && line.contains([' ', '\t']))
    })
}

/// Cron tells the two kinds of crontab apart by their place. For a copy elsewhere, a usual account decides.
pub(crate) fn has_account_column(path: &str, text: &str) -> bool {
    let mut lines = list_job_lines(text).filter_map(CrontabLine::parse);
    path.ends_with("/etc/crontab")
        || file_name(parent_folder(path)) == "cron.d"
        || (find_owner(path).is_none() && lines.any(|line| line.user.is_some()))
}

/// The account after which a file in cron's spool folder is named.
fn find_owner(path: &str) -> Option<&str> {
    path.contains("/spool/cron/").then(|| file_name(path))
}

pub(crate) fn translate_crontabs(
    context: &ImportContext<'_>,
    files: &[InputFile],
    has_accounts: bool,
) -> Vec<ServiceDraft> {
    let mut jobs = Vec::new();
    for file in files {
        let (first_line, text) = context.add_file(file, "");
        let mut table = CronTable::new(context, &file.path, has_accounts);
        for (number, line) in (first_line..).zip(text.lines().map(str::trim)).filter(|it| !is_comment(it.1)) {
            let at = SourceKey::at_line(number, "");
            if jobs.len() == MAX_JOBS || table.variables.len() > MAX_VARIABLES {
                let message = format!("there are more than {MAX_JOBS} jobs or {MAX_VARIABLES} variables");
                context.refuse(at, message, "split the file");
                return Vec::new();
            }
            match split_assignment(line) {
                Some((name, value)) => table.assign(SourceKey::at_line(number, name), value),
                None => jobs.extend(table.translate_line(&at, line)),
            }
        }
    }
    if jobs.is_empty() && context.errors.is_empty() {
        context.refuse(SourceKey::at_line(1, ""), "the crontab has no job", "");
    }
    name_jobs(&context.options.deployed, jobs)
}

/// A job that has no name yet.
struct CronJob {
    draft: ServiceDraft,
    group: String,
    script: String,
    wanted_name: String,
}

impl CronJob {
    fn is_deployed_as(&self, spec: &ServiceSpec) -> bool {
        spec.job.is_some()
            && spec.group.as_ref().is_some_and(|group| group.as_str() == self.group)
            && matches!(&spec.workload, Workload::Process(process) if process.command.last() == Some(&self.script))
    }
}

/// Jobs of the same program are numbered. A deployed job keeps its name, so that removing a line renames no other.
fn name_jobs(deployed: &[ServiceSpec], jobs: Vec<CronJob>) -> Vec<ServiceDraft> {
    let mut taken = BTreeSet::new();
    let mut kept_names = Vec::new();
    for job in &jobs {
        let mut names =
            deployed.iter().filter(|spec| job.is_deployed_as(spec)).map(|spec| spec.name.to_string());
        kept_names.push(names.find(|name| taken.insert(name.clone())));
    }
    let named = jobs.into_iter().zip(kept_names).map(|(mut job, kept)| {
        job.draft.set_text("job", &kept.unwrap_or_else(|| take_free_name(&job.wanted_name, &mut taken)));
        job.draft
    });
    named.collect()
}

/// What the earlier lines of a crontab have set.
struct CronTable<'a> {
    context: &'a ImportContext<'a>,
    group: String,
    has_accounts: bool,
    owner: Option<&'a str>,
    variables: Variables,
    /// The size of all assignments, which each job repeats.
    assigned_bytes: usize,
    time_zone: Option<(String, SourceKey)>,
}

impl<'a> CronTable<'a> {
    fn new(context: &'a ImportContext<'a>, path: &'a str, has_accounts: bool) -> Self {
        let owner = find_owner(path).or(context.options.user.as_deref());
        let stem = make_name(file_name(path).split('.').next().unwrap_or_default());
        // Every host has a crontab of root.
        let unnamed = format!(
            "cron-{}-{}",
            context.options.local_node,
            owner.filter(|_| !has_accounts).unwrap_or_default()
        );
        let group = context.options.name.clone().unwrap_or(
            if stem.is_empty() || stem == "crontab" || find_owner(path).is_some() {
                make_name(&unnamed)
            } else {
                stem
            },
        );
        Self {
            context,
            group,
            has_accounts,
            owner,
            variables: Variables::new(),
            assigned_bytes: 0,
            time_zone: None,
        }
    }

    fn assign(&mut self, at: SourceKey, value: &str) {
        self.assigned_bytes += at.key.len() + value.len();
        self.variables.insert(at.key.clone(), value.to_owned());
        let note = match at.key.as_str() {
            "CRON_TZ" => {
                self.time_zone = (!value.is_empty()).then(|| (value.to_owned(), at));
                return;
            }
            "MAILTO" | "MAILFROM" if !value.is_empty() => {
                "no mail is sent; a failed run raises an alert, and `quorate job logs` shows its output"
            }
            "RANDOM_DELAY" => "the jobs are not delayed; to delay them, give them the key spread",
            "TZ" => "as in cron, this applies to the commands and not to their schedules; CRON_TZ does that",
            _ => return,
        };
        self.context.note(at, note);
    }

    fn translate_line(&self, at: &SourceKey, line: &str) -> Option<CronJob> {
        let context = self.context;
        context.count_bytes(at, self.assigned_bytes)?;
        let (fields, rest) = split_schedule(line);
        if fields == ["@reboot"] {
            context.note(at, "@reboot lines are dropped, because a cluster has no boot; keep them in the host's crontab, or deploy their commands as services");
            return None;
        }
        let (account, command) = match split_word(rest) {
            (account, command) if self.has_accounts => (Some(account), command),
            _ => (self.owner, rest),
        };
        if command.is_empty() {
            let account = if self.has_accounts { ", an account" } else { "" };
            return context.fail(
                at,
                "the line has no command",
                &format!("write five time fields{account} and a command"),
            );
        }
        let mut draft = ServiceDraft::new(at);
        let shell = self.variables.get("SHELL").map_or("/bin/sh", String::as_str);
        let script = self.read_command(at, command)?;
        let wanted_name = match find_program(&blank_quoted(command)) {
            program if program.starts_with(&self.group) => program.to_owned(),
            program => format!("{}-{program}", self.group),
        };
        draft.set_text("group", &self.group);
        draft.set_text("schedule", &write_schedule(&fields));
        draft.set_text("executor", "process");
        draft.set_text("missed", "skip");
        // Cron never repeats a command, so the command may not tolerate that.
        draft.set_text("on_lost", "fail");
        draft.set("spec.command", YamlValue::List([shell, "-c", &script].map(yaml_text).into()), at);
        self.set_account(&mut draft, account);
        self.set_time_zone(&mut draft);
        self.variables.iter().for_each(|(name, value)| draft.set_variable(name, value, at));
        context.note(
            at,
            "each job runs once in the whole cluster, and a run waits until the previous one has ended",
        );
        match &context.options.node {
            Some(node) => draft.pin_to_node(node),
            None => {
                context.note(at, "the jobs may run on any node; if they need the files of one, use --node");
            }
        }
        Some(CronJob { draft, group: self.group.clone(), script, wanted_name })
    }

    /// Returns the text that cron passes to the shell.
    fn read_command(&self, at: &SourceKey, command: &str) -> Option<String> {
        let first = split_word(command).0;
        if !self.has_accounts
            && first != command
            && self.context.host.is_some_and(|it| it.find_home(first).is_some())
        {
            self.context
                .note(at, format!("{first} is read as a program; if it is the account, use --from cron.d"));
        }
        let mut script = String::new();
        let mut chars = command.chars().peekable();
        while let Some(c) = chars.next() {
            match c {
                '\\' => script.push(chars.next_if(|next| matches!(next, '%' | '\\')).unwrap_or(c)),
                '%' => {
                    let remedy = r"write \% for a percent sign, or pass the input with printf and a pipe";
                    return self.context.fail(
                        at,
                        "cron ends the command at %, and sends the rest as input",
                        remedy,
                    );
                }
                _ => script.push(c),
            }
        }
        if ["docker exec", "docker compose", "docker-compose"].iter().any(|words| script.contains(words)) {
            let message = "Docker does not know the containers of a cluster by their Compose names; to reach one of those, use `quorate exec`";
            self.context.note(at, message);
        }
        if has_background_command(&script) {
            self.context
                .note(at, "wait is added for the command before &, because a run ends when its shell exits");
            script.push_str("\ncode=$?; wait; exit $code");
        }
        Some(script)
    }

    fn set_account(&self, draft: &mut ServiceDraft, account: Option<&str>) {
        let context = self.context;
        match account {
            Some(account) => draft.set_text("spec.user", account),
            None => {
                context.note(draft.origin(), "the crontab names no account, so the jobs run as the node's");
            }
        }
        if let Some(owner) = account.filter(|_| !self.has_accounts) {
            context.note(draft.origin(), format!("the jobs run as {owner}; --user names another account"));
        }
        match self.variables.get("HOME").cloned().or_else(|| context.host?.find_home(account?)) {
            Some(home) => draft.set_text("spec.working_dir", &home),
            None => {
                let account = account.unwrap_or("the account");
                let effect =
                    "so its jobs start in folders of their own; to choose one, set HOME in the crontab";
                context.note(draft.origin(), format!("the home folder of {account} is not known, {effect}"));
            }
        }
    }

    fn set_time_zone(&self, draft: &mut ServiceDraft) {
        if let Some((zone, at)) = &self.time_zone {
            return draft.set("time_zone", yaml_text(zone), at);
        }
        let zone = self.context.options.time_zone.as_deref().unwrap_or("UTC");
        draft.set_text("time_zone", zone);
        self.context.note(
            draft.origin(),
            format!("the times are in {zone}; for another zone, set CRON_TZ in the crontab"),
        );
    }
}

/// Replaces what is quoted or escaped with blanks.
fn blank_quoted(command: &str) -> String {
    let mut blanked = String::new();
    let mut quote = None;
    let mut chars = command.chars();
    while let Some(c) = chars.next() {
        blanked.push(if quote.is_some() || matches!(c, '"' | '\'' | '\\') { ' ' } else { c });
        match (c, quote) {
            ('\\', None | Some('"')) => _ = chars.next(),
            ('"' | '\'', None) => quote = Some(c),
            _ => quote = quote.filter(|open| *open != c),
        }
    }
    blanked
}

fn has_background_command(script: &str) -> bool {
    let others = ["&&", ">&", "<&", "|&"];
    others.iter().fold(blank_quoted(script), |text, operator| text.replace(operator, " ")).contains('&')
}

fn write_schedule(fields: &[&str]) -> String {
    match *fields {
        // Cron requires both the day and the weekday if either begins with a star. Here a plus sign says so.
        [minute, hour, day, month, weekday]
            if day != "*" && weekday != "*" && (day.starts_with('*') || weekday.starts_with('*')) =>
        {
            format!("{minute} {hour} {day} {month} +{weekday}")
        }
        _ => fields.join(" "),
    }
}

/// Guesses the main program of a command. Unlike a line number, it stays the same when lines are added.
fn find_program(command: &str) -> &str {
    let is_program = |word: &&str| word.starts_with(char::is_alphabetic) && !WRAPPERS.contains(word);
    let mut programs = command.split([';', '&', '|']).filter_map(|part| {
        let mut words = part.split_whitespace().filter(|word| !word.contains('=')).map(file_name);
        words.find(|word| is_program(word) || PREPARATIONS.contains(word))
    });
    let program = programs.find(|word| !PREPARATIONS.contains(word)).unwrap_or("job");
    program.split('.').next().unwrap_or(program)
}
