//! Advice for an operator about a run that ended. Known causes are recognized from the spec, the exit reason and the
//! last lines of output, and each comes with a remedy. If no cause matches there is no advice, because an unhelpful
//! guess is worse than none.

use quorate_model::observation::{ExitKind, InstancePhase, InstanceReport, RunEnd};
use quorate_model::spec::{ServiceSpec, Workload, notes_on_unread_syntax};
use quorate_model::units::Millis;

/// A program that exits successfully sooner than this is assumed not to have run as a server.
const MOMENTS: Millis = Millis(30_000);

/// A run that ended, or could not start.
#[derive(Debug, Clone, Copy)]
pub struct AdvisedRun<'a> {
    pub spec: &'a ServiceSpec,
    pub end: &'a RunEnd,
    pub ran: Millis,
    /// Its last lines, oldest first.
    pub output: &'a [&'a str],
}

/// The most likely cause with its remedy.
pub fn advise_on_end(run: &AdvisedRun<'_>) -> Option<String> {
    let RunEnd::Exited(reason) = run.end else {
        // The start error already states the reason.
        return notes_on_unread_syntax(run.spec).next();
    };
    match reason.kind {
        ExitKind::Stopped | ExitKind::Killed | ExitKind::LeaseExpired | ExitKind::Moved | ExitKind::Lost => {
            None
        }
        ExitKind::OutOfMemory => Some(advise_on_memory(run.spec)),
        ExitKind::Completed => notes_on_unread_syntax(run.spec).next().or_else(|| {
            let background = reason.signal.is_some();
            (run.ran < MOMENTS).then(|| advise_on_early_end(&run.spec.workload, background)).flatten()
        }),
        ExitKind::Failed | ExitKind::Signaled | ExitKind::Unhealthy => advise_on_output(run.spec, run.output)
            .or_else(|| notes_on_unread_syntax(run.spec).next())
            .or_else(|| advise_on_code(reason.code?)),
    }
}

/// Like [`advise_on_end`], for the last exit of a reported instance. An exit is ignored once the instance has been
/// running again for a while.
pub fn advise_on_report(spec: &ServiceSpec, report: &InstanceReport) -> Option<String> {
    let ended = match &report.phase {
        InstancePhase::Exited(reason) => Some(RunEnd::Exited(reason.clone())),
        InstancePhase::StartFailed(why) => Some(RunEnd::StartFailed(why.clone())),
        InstancePhase::Running if report.phase_age >= MOMENTS => None,
        InstancePhase::Running | InstancePhase::Starting => report.last_exit.clone().map(RunEnd::Exited),
        InstancePhase::Stopping | InstancePhase::Unknown(_) => return None,
    };
    let output: Vec<&str> = report.last_output().collect();
    match ended.filter(|_| report.restarts > 0 || !report.phase.may_run()) {
        Some(end) => {
            advise_on_end(&AdvisedRun { spec, end: &end, ran: report.last_run_length, output: &output })
        }
        None => notes_on_unread_syntax(spec).next(),
    }
}

fn advise_on_memory(spec: &ServiceSpec) -> String {
    match spec.workload.limits().memory {
        Some(limit) => {
            format!("it needed more than its memory_limit of {limit}: raise that, or have it use less")
        }
        None => {
            "the host had no memory left: give it a memory_limit, or place it on a larger node".to_owned()
        }
    }
}

/// Servers that daemonize by default, with the switch that keeps each in the foreground.
const FOREGROUND_SWITCHES: [(&str, &str); 22] = [
    ("nginx", "-g 'daemon off;'"),
    ("httpd", "-D FOREGROUND"),
    ("apache2", "-D FOREGROUND"),
    ("apachectl", "-D FOREGROUND"),
    ("apache2ctl", "-D FOREGROUND"),
    ("sshd", "-D"),
    ("php-fpm", "--nodaemonize"),
    ("redis-server", "--daemonize no"),
    ("haproxy", "-db"),
    ("lighttpd", "-D"),
    ("dnsmasq", "--keep-in-foreground"),
    ("named", "-f"),
    ("crond", "-n"),
    ("cron", "-f"),
    ("rsyslogd", "-n"),
    ("squid", "-N"),
    ("supervisord", "--nodaemon"),
    ("varnishd", "-F"),
    ("snmpd", "-f"),
    ("chronyd", "-d"),
    ("keepalived", "--dont-fork"),
    ("proftpd", "--nodaemon"),
];

/// Finds a known server in the command, including inside a shell command line.
fn find_foreground_switch(workload: &Workload) -> Option<(&'static str, &'static str)> {
    let Workload::Process(process) = workload else { return None };
    let words = process.command.iter().flat_map(|item| item.split([' ', ';', '&', '|', '\t', '\n']));
    let programs: Vec<&str> = words.filter_map(|word| word.rsplit('/').next()).collect();
    // Distributions add a version, as in php-fpm8.2.
    let is_named = |program: &str, name: &str| {
        program.strip_prefix(name).is_some_and(|rest| rest.chars().all(|c| c.is_ascii_digit() || c == '.'))
    };
    FOREGROUND_SWITCHES.into_iter().find(|(name, _)| programs.iter().any(|program| is_named(program, name)))
}

fn advise_on_early_end(workload: &Workload, background: bool) -> Option<String> {
    match (find_foreground_switch(workload), background) {
        (Some((name, switch)), _) => {
            Some(format!("{name} went to the background: run it in the foreground, with {switch}"))
        }
        (None, true) => Some(
            "it went to the background: something of it went on when its first process ended, and was ended with it. \
             Run it in the foreground; most servers have a switch for that"
                .to_owned(),
        ),
        (None, false) if matches!(workload, Workload::Process(_)) => Some(
            "its work was done at once: if that is all it is for, write restart: {policy: never}; if it is a server, run \
             it in the foreground"
                .to_owned(),
        ),
        (None, false) => None,
    }
}

/// Advice for the exit codes that have a fixed meaning in shells.
fn advise_on_code(code: i32) -> Option<String> {
    let text = match code {
        127 => "a command in it was not found: give its full path, or extend PATH in its environment",
        126 => "a command in it may not be run: check that it is a program, and its rights",
        _ => return None,
    };
    Some(text.to_owned())
}

fn advise_on_output(spec: &ServiceSpec, output: &[&str]) -> Option<String> {
    output.iter().rev().find_map(|line| advise_on_line(spec, line)).or_else(|| {
        // Many programs tolerate a missing file, so ignore such lines if another error follows them.
        let last_error = output.iter().rposition(|line| names_error(line)).unwrap_or(0);
        output[last_error..].iter().rev().find_map(|line| advise_on_file(spec, line))
    })
}

fn names_error(line: &str) -> bool {
    let lower = line.to_lowercase();
    ["error: ", "error] ", "fatal: ", "panic: ", "exception: "].iter().any(|word| lower.contains(word))
}

/// Recognizes the error messages of common runtimes.
fn advise_on_line(spec: &ServiceSpec, line: &str) -> Option<String> {
    let lower = line.to_lowercase();
    let contains_any = |words: &[&str]| words.iter().any(|word| lower.contains(word));
    if contains_any(&["address already in use", "eaddrinuse", "address in use", "already allocated"])
        || (lower.contains("port") && lower.contains("already in use"))
    {
        return Some(advise_on_port(spec, &lower));
    }
    if contains_any(&["\\r': command not found", "bad interpreter: no such file or directory"])
        || line.contains("\r: ")
        || line.contains("\u{fffd}: ")
        || (lower.contains("env: ") && (line.contains("\\r") || line.contains('\r')))
    {
        return Some(
            "its script was saved with Windows line ends: remove them, such as with `sed -i 's/\\r$//' FILE`"
                .to_owned(),
        );
    }
    if let Some(name) = find_unset_variable(line) {
        return Some(format!("the variable {name} is not set: set it under spec.environment"));
    }
    if contains_any(&["error while loading shared libraries", "error loading shared library"]) {
        let library = line.split(": ").find(|part| part.contains(".so")).unwrap_or("a library");
        return Some(format!(
            "{} is missing on its node: install the package that has it",
            first_word(library)
        ));
    }
    if lower.contains("glibc_") && lower.contains("not found") {
        return Some(
            "it was built for a newer system than its node has: take a build for that one".to_owned(),
        );
    }
    if contains_any(&["exec format error", "cannot execute binary file"]) {
        return Some(
            "a program in it was built for another kind of processor: take a build for its node's".to_owned(),
        );
    }
    if contains_any(&[
        "java.lang.outofmemoryerror",
        "heap out of memory",
        "memoryerror",
        "bad_alloc",
        "cannot allocate memory",
    ]) {
        return Some(
            "it ran out of memory: raise memory_limit, or the heap that its runtime allows it".to_owned(),
        );
    }
    if let Some(module) =
        quoted_after(line, &["No module named ", "Cannot find module ", "ModuleNotFoundError: "])
        && !module.starts_with('/')
    {
        return Some(format!(
            "the module {module} is missing on its node, or for the account it runs as: install it, or name the \
             environment that has it"
        ));
    }
    None
}

/// Recognizes errors about missing files and denied permissions.
fn advise_on_file(spec: &ServiceSpec, line: &str) -> Option<String> {
    let lower = line.to_lowercase();
    let contains_any = |words: &[&str]| words.iter().any(|word| lower.contains(word));
    if contains_any(&["permission denied", "eacces", "operation not permitted"]) {
        return Some(advise_on_rights(spec, &lower));
    }
    if contains_any(&[
        "no such file or directory",
        "enoent",
        "unable to access jarfile",
        "cannot find module",
        "filenotfound",
    ]) && spec.workload.working_dir().is_none()
        && matches!(spec.workload, Workload::Process(_))
    {
        return Some(
            "a file was not found: relative names are looked for in the instance's own folder; set spec.working_dir, or \
             give full paths"
                .to_owned(),
        );
    }
    None
}

fn advise_on_port(spec: &ServiceSpec, line: &str) -> String {
    let (listen_port, named) = (spec.workload.listen_port(), list_named_ports(line));
    let port = listen_port.filter(|port| named.contains(port)).or(named.last().copied()).or(listen_port);
    match port {
        Some(port) => format!(
            "port {port} is taken on its node: `ss -ltnp 'sport = :{port}'` there names who has it; end that, or take \
             another port"
        ),
        // The service declares no port, so the line may as well be about another host.
        None => "its output says that an address is in use; `ss -ltnp` on its node names the programs that listen there".to_owned(),
    }
}

/// The numbers that a line writes as ports. A log's prefix has others of the same size, such as the year and the pid.
fn list_named_ports(line: &str) -> Vec<u16> {
    let mut before = "";
    let mut ports = Vec::new();
    for chunk in line.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        let text = str::from_utf8(chunk).unwrap_or_default();
        if let Ok(number) = text.parse::<u16>() {
            // Python writes `('0.0.0.0', 8000)`. A small number after a colon is probably part of a time.
            let follows_host = before.ends_with(':') || before.ends_with("', ");
            let is_usual = number >= 1_000 || matches!(number, 80 | 443);
            if before.trim_end_matches([' ', ':', '=']).ends_with("port") || (follows_host && is_usual) {
                ports.push(number);
            }
        }
        before = text;
    }
    ports
}

fn advise_on_rights(spec: &ServiceSpec, line: &str) -> String {
    let account = spec.workload.host_user().unwrap_or("the node's account");
    let low_port = spec.workload.listen_port().is_some_and(|port| port < 1_024);
    if line.contains("bind") || line.contains("listen") || (low_port && line.contains("port")) {
        return format!(
            "{account} may not listen there: ports below 1024 need a node that runs as root, and have to be named in \
             spec.port or spec.ports; or take a higher one"
        );
    }
    format!("it runs as {account}, which may not do that: change the rights of what it needs, or spec.user")
}

/// The name of the variable that a shell or runtime reports as unset.
fn find_unset_variable(line: &str) -> Option<String> {
    let before = |words: &str| line.split(words).next().filter(|_| line.contains(words));
    let name = before(": parameter not set")
        .or_else(|| before(": unbound variable"))
        .or_else(|| before(": parameter null or not set"))
        .and_then(|text| text.rsplit([' ', ':']).next())
        .map(ToOwned::to_owned)
        .or_else(|| quoted_after(line, &["KeyError: ", "environment variable ", "Environment variable "]))?;
    let name = name.trim_start_matches('$');
    let is_variable = name.len() > 1
        && name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
        && name.starts_with(|c: char| c.is_ascii_uppercase() || c == '_');
    let is_missing = ["not set", "unbound", "KeyError", "missing", "required", "not found", "undefined"];
    (is_variable && is_missing.iter().any(|word| line.contains(word))).then(|| name.to_owned())
}

/// The word after one of these texts, without its quotes.
fn quoted_after(line: &str, texts: &[&str]) -> Option<String> {
    let rest = texts.iter().find_map(|text| line.split_once(text).map(|(_, rest)| rest))?;
    let word = first_word(rest).trim_matches(['\'', '"', '`', ',', ';', ':', '\u{2018}', '\u{2019}']);
    (!word.is_empty()).then(|| word.to_owned())
}

fn first_word(text: &str) -> &str {
    text.split_whitespace().next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::observation::ExitReason;
    use quorate_model::spec::{SpecDefaults, parse_services};

    fn spec(process: &str) -> ServiceSpec {
        let text = format!("name: web\nexecutor: process\nspec: {process}\n");
        parse_services(&text, &SpecDefaults::default()).unwrap().remove(0)
    }

    fn advise(process: &str, kind: ExitKind, code: i32, signal: Option<i32>, output: &[&str]) -> String {
        let end = RunEnd::Exited(ExitReason { kind, code: Some(code), signal });
        let run = AdvisedRun { spec: &spec(process), end: &end, ran: Millis(200), output };
        advise_on_end(&run).unwrap_or_default()
    }

    #[test]
    fn programs_that_name_their_trouble_get_its_remedy() {
        for (line, words) in [
            ("OSError: [Errno 98] Address already in use", "port 8080 is taken"),
            ("Error: listen EADDRINUSE: address already in use :::3000", "port 3000 is taken"),
            ("Web server failed to start. Port 8081 was already in use.", "port 8081 is taken"),
            ("nginx: [emerg] bind() to 0.0.0.0:80 failed (98: Address already in use)", "port 80 is taken"),
            (
                "2027-01-10 01:45:58.925 UTC [2793] LOG:  could not bind IPv4 address \"127.0.0.1\": Address already in use",
                "port 8080 is taken",
            ),
            ("[2027-01-10 01:45:58 +0000] [1443] [ERROR] Address already in use", "port 8080 is taken"),
            (
                "[Errno 98] error while attempting to bind on address ('0.0.0.0', 8000): address already in use",
                "port 8000 is taken",
            ),
            (
                "2793:M 10 Jan 2027 01:45:58.925 # listening socket *:6379: bind: Address already in use",
                "port 6379 is taken",
            ),
            ("Bind to port 22 on 0.0.0.0 failed: Address already in use.", "port 22 is taken"),
            ("/bin/sh: 1: DATABASE_URL: parameter not set", "DATABASE_URL is not set"),
            ("start.sh: line 3: TOKEN: unbound variable", "TOKEN is not set"),
            ("KeyError: 'API_KEY'", "API_KEY is not set"),
            ("./app: error while loading shared libraries: libpq.so.5: cannot open", "libpq.so.5 is missing"),
            ("ModuleNotFoundError: No module named 'flask'", "the module flask is missing"),
            ("./app: /lib/libc.so.6: version `GLIBC_2.38' not found", "built for a newer system"),
            ("java.lang.OutOfMemoryError: Java heap space", "ran out of memory"),
            ("cat: /etc/shadow: Permission denied", "runs as the node's account"),
            (
                "python3: can't open file 'app.py': [Errno 2] No such file or directory",
                "set spec.working_dir",
            ),
            ("Error: Unable to access jarfile app.jar", "set spec.working_dir"),
            ("./run.sh: 2: ./tool: Exec format error", "another kind of processor"),
            ("run.sh: line 2: $'\\r': command not found", "Windows line ends"),
            ("env: \u{2018}python3\\r\u{2019}: No such file or directory", "Windows line ends"),
        ] {
            let said = advise(
                "{command: [serve], port: 8080}",
                ExitKind::Failed,
                1,
                None,
                &["starting", line, "bye"],
            );
            assert!(said.contains(words), "{line}: {said:?}");
        }
        assert_eq!(
            advise("{command: [serve]}", ExitKind::Failed, 3, None, &["KeyError: 'name'", "oops"]),
            ""
        );
        let got_over = ["cat: /etc/extra: No such file or directory", "Error: no route to the database"];
        assert_eq!(advise("{command: [serve]}", ExitKind::Failed, 1, None, &got_over), "");
        assert!(advise("{command: [serve]}", ExitKind::Failed, 127, None, &[]).contains("not found"));
    }

    #[test]
    fn what_went_to_the_background_is_to_stay_in_front() {
        let said = |process, signal| advise(process, ExitKind::Completed, 0, signal, &[]);
        assert!(said("{command: [/usr/sbin/nginx]}", None).contains("-g 'daemon off;'"));
        assert!(said("{command: [sh, -c, 'mkdir -p run; php-fpm8.2']}", Some(9)).contains("--nodaemonize"));
        assert!(said("{command: [serve]}", Some(9)).contains("went to the background"));
        assert!(said("{command: [backup]}", None).contains("restart: {policy: never}"));
    }

    #[test]
    fn memory_and_shells_are_told_by_the_spec() {
        let said = advise("{command: [serve], memory_limit: 64}", ExitKind::OutOfMemory, 137, None, &[]);
        assert!(said.contains("memory_limit of 64 MiB"), "{said}");
        let said =
            advise("{command: [echo, ready, '&&', sleep, '9']}", ExitKind::Completed, 0, None, &["ready"]);
        assert!(said.contains("no shell reads"), "{said}");
    }
}
