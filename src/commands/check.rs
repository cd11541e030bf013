//! `quorate check`: validates service files and node files, summarises them, and points out likely mistakes. Starts
//! nothing, contacts no node and changes nothing.

use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_cli::host_labels::note_on_hosts;
use quorate_cli::import::{GivenFiles, TranslationArgs};
use quorate_cli::output_format::{OutputFormat, print, print_json};
use quorate_formats::stored::Stored;
use quorate_host::local_discovery::{NodeLockFile, default_data_dir, is_node_dir};
use quorate_identity::data_dir::{check_node_name, read_identity};
use quorate_model::config::Config;
use quorate_model::document::{ErrorCollector, Field, parse_documents};
use quorate_model::job::describe_next_times;
use quorate_model::settings::ClusterSettings;
use quorate_model::spec::{EXECUTORS, ServiceSpec, notes_on, notes_on_names, notes_on_networks};
use quorate_proto::error::ApiError;
use quorate_state::codec;
use quorate_state::limits::SPEC_BYTES;
use serde::Serialize;

/// Top-level keys that distinguish a node's file from a service file.
const KEYS_OF_NODES: [&str; 5] = ["node_id", "bind_addr", "grpc_port", "data_dir", "bootstrap"];

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate check web.yaml
  quorate check shop/              the service files of a folder, as one deploy
  quorate check /etc/quorate/node.yaml

Exits with 0 if all files are valid, and with 2 otherwise. To also check a service against the
cluster, such as its node labels, run `quorate plan -f FILE`.")]
pub(super) struct CheckArgs {
    /// Service files, folders of them, and node config files; `-` reads one from stdin
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

#[derive(Debug, Serialize)]
struct FileReport {
    file: String,
    /// `service` or `node`.
    kind: &'static str,
    means: Vec<String>,
    notes: Vec<String>,
}

pub(super) fn check_files(args: &CheckArgs, output: OutputFormat) -> Result<(), ApiError> {
    let mut reports = Vec::new();
    let mut errors = Vec::new();
    for file in &args.files {
        match check_file(file) {
            Ok(report) => reports.push(report),
            Err(error) => errors.push(error),
        }
    }
    print_reports(&reports, output)?;
    match errors.len() {
        0 => Ok(()),
        1 => Err(errors.remove(0)),
        _ => {
            let messages: Vec<String> = errors.into_iter().map(|error| error.message).collect();
            Err(ApiError::usage(messages.join("\n"), ""))
        }
    }
}

/// `quorate node --check`.
pub(super) fn check_node(file: &Path, output: OutputFormat) -> Result<(), ApiError> {
    print_reports(&[check_node_file(file, quorate_node::read_config(file))?], output)
}

fn print_reports(reports: &[FileReport], output: OutputFormat) -> Result<(), ApiError> {
    if output == OutputFormat::Json {
        return print_json(&serde_json::json!({ "items": reports }));
    }
    let mut text = String::new();
    for FileReport { file, means, notes, .. } in reports {
        text.push_str(&format!("{file}: can be used\n"));
        text.extend(means.iter().map(|line| format!("  {line}\n")));
        text.extend(notes.iter().map(|note| format!("note: {note}\n")));
    }
    print(&text)
}

fn check_file(file: &Path) -> Result<FileReport, ApiError> {
    let (text, mut notes) = match TranslationArgs::default().read_files(&[file.to_owned()])? {
        GivenFiles::Own(text) => (text, Vec::new()),
        GivenFiles::Foreign(files) => {
            files.translate_here(None).map(|(imported, notes)| (imported.text.into(), notes))?
        }
    };
    let errors = ErrorCollector::default();
    let documents = parse_documents(&text.text, &errors);
    let is_node_file = documents.iter().any(|document| {
        Field::root(document, &errors).entries().iter().any(|(key, _)| KEYS_OF_NODES.contains(key))
    });
    if is_node_file {
        return check_node_file(file, quorate_node::parse_config(&text.text, file));
    }
    let (specs, executor) = text.parse().map_err(|mut error| {
        if !text.is_joined() {
            error.message = format!("{}: {}", file.display(), error.message);
        }
        error
    })?;
    quorate_cli::deploy::check_templates(&specs)?;
    check_sizes(&specs)?;
    notes.extend(specs.iter().flat_map(notes_on));
    notes.extend(specs.iter().filter_map(note_on_hosts));
    notes.extend(note_on_long_grace(&specs));
    notes.extend(notes_on_names(&specs.iter().collect::<Vec<_>>(), std::iter::empty()));
    notes.extend(notes_on_networks(&specs.iter().collect::<Vec<_>>()));
    if executor != EXECUTORS[0] {
        notes.push(format!(
            "no executor is named: this can be used only where a node's file says executor_type: {executor}"
        ));
    }
    let means = specs.iter().map(describe_service).collect();
    Ok(FileReport { file: file.display().to_string(), kind: "service", means, notes })
}

/// Applies the limit that a cluster has for a stored service.
fn check_sizes(specs: &[ServiceSpec]) -> Result<(), ApiError> {
    match specs.iter().find(|spec| codec::encode(&Stored(*spec)).len() > SPEC_BYTES) {
        Some(spec) => Err(ApiError::usage(
            format!("{} has more than the {SPEC_BYTES} bytes that a cluster stores for a service", spec.name),
            "store long texts with `quorate config put NAME -f FILE`, and name them under configs",
        )),
        None => Ok(()),
    }
}

fn note_on_long_grace(specs: &[ServiceSpec]) -> Option<String> {
    let default = ClusterSettings::default().max_grace;
    let longest = specs.iter().max_by_key(|spec| spec.stop.grace).filter(|spec| spec.stop.grace > default)?;
    Some(format!(
        "{}: a cluster refuses a stop.grace above {default} by default; to allow it, run `quorate settings set stop.max_grace={}`",
        longest.name, longest.stop.grace
    ))
}

fn describe_service(spec: &ServiceSpec) -> String {
    if let Some(policy) = &spec.job {
        let next = describe_next_times(&spec.name, policy, quorate_host::system::wall_now(), 1);
        let next = next.first().and_then(|line| line.split("  ").next()).map(|at| format!(", next at {at}"));
        let runner = match &policy.workers {
            Some(group) => format!("workers of {group}"),
            None => spec.workload.executor_kind().to_string(),
        };
        return format!(
            "{}: job ({runner}), runs {}{}",
            spec.name,
            policy.describe_triggers(),
            next.unwrap_or_default()
        );
    }
    // The members of a database are judged by their replication.
    let is_checked = spec.health.check.is_some() || spec.has_primary();
    let health = if is_checked { "" } else { ", healthy as long as it runs" };
    format!(
        "{}: {} {}, {}{health}",
        spec.name,
        spec.workload.executor_kind(),
        spec.describe_replicas(),
        spec.priority
    )
}

fn check_node_file(file: &Path, config: anyhow::Result<Config>) -> Result<FileReport, ApiError> {
    let config = config.map_err(|error| ApiError::usage(format!("{error:#}"), ""))?;
    let dir = config.data_dir.as_ref().map_or_else(default_data_dir, PathBuf::from);
    let has_data = is_node_dir(&dir);
    // If this account cannot read the identity, skip the check. The node repeats it at startup.
    if let Ok(Some(identity)) = read_identity(&dir) {
        check_node_name(&dir, &identity, &config.node)
            .map_err(|error| ApiError::usage(format!("{}: {error:#}", file.display()), ""))?;
    }
    let missing = quorate_node::check_data_not_missing(file, &dir, &config.node)
        .err()
        .filter(|_| config.join.token.is_none());
    let startup = match (has_data, config.bootstrap, config.join.addresses.is_empty()) {
        (true, ..) => "continues with the data there".to_owned(),
        (false, ..) if missing.is_some() => "does not start, since its data are missing".to_owned(),
        (false, true, _) => "creates a new cluster, since the folder holds no data of a node".to_owned(),
        (false, false, false) => "joins a cluster".to_owned(),
        (false, false, true) => "waits to be told which cluster to join (--join and --token-file)".to_owned(),
    };
    let means = vec![
        format!("node {}: it listens at {}", config.node, config.bind),
        format!("API at port {}, REST and health at port {}", config.grpc_port, config.http_port),
        format!("data in {}: {startup}", std::path::absolute(&dir).unwrap_or_else(|_| dir.clone()).display()),
    ];
    let mut notes = config.notes();
    notes.extend(missing.map(|error| error.to_string()));
    if config.data_dir.is_none() {
        notes.push(format!("data_dir: not named, so it is that of this account, {}", dir.display()));
    }
    notes.extend(notes_on_ports(&config, &dir));
    Ok(FileReport { file: file.display().to_string(), kind: "node", means, notes })
}

/// Returns a note for each port that the node could not listen on now.
fn notes_on_ports(config: &Config, dir: &Path) -> Vec<String> {
    // A host name could resolve to anything, so only IP addresses are checked.
    let host = if config.bind.host == "localhost" { "127.0.0.1" } else { &config.bind.host };
    let Ok(address) = host.parse::<IpAddr>() else { return Vec::new() };
    let own = NodeLockFile::read(dir).ok().flatten();
    let running_node = own.filter(|lock| Path::new(&format!("/proc/{}", lock.pid)).exists());
    let named =
        [("bind_addr", config.bind.port), ("grpc_port", config.grpc_port), ("http_port", config.http_port)];
    let check_port =
        |(key, port): (&str, u16)| match TcpListener::bind((address, port)).map_err(|error| error.kind()) {
            Err(ErrorKind::AddrInUse) => Some(match &running_node {
                Some(lock) => {
                    format!("{key}: port {port} is in use; node {} runs here (pid {})", lock.node, lock.pid)
                }
                None => format!(
                    "{key}: port {port} is in use by another program; stop it, or choose another port"
                ),
            }),
            Err(ErrorKind::AddrNotAvailable) => Some(format!("{key}: this host has no address {host}")),
            Err(ErrorKind::PermissionDenied) => {
                Some(format!("{key}: this account may not listen at port {port}"))
            }
            Ok(_) | Err(_) => None,
        };
    named.into_iter().filter(|(_, port)| *port != 0).filter_map(check_port).collect()
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_services};
    use rustix::time::{ClockId, clock_gettime};

    /// Processor time in milliseconds of the slower of two answers, as a service file and as a node's: what else runs on
    /// this machine does not count.
    fn measure(text: &str) -> f64 {
        let now = || {
            let time = clock_gettime(ClockId::ThreadCPUTime);
            time.tv_sec as f64 * 1e3 + time.tv_nsec as f64 / 1e6
        };
        let begun = now();
        let _ = parse_services(text, &SpecDefaults::default());
        let between = now();
        let _ = quorate_model::config::parse(text);
        (between - begun).max(now() - between)
    }

    #[test]
    fn wording_a_database_is_not_said_to_be_healthy_just_because_it_runs() {
        let files = ["name: web\nspec: {command: [a]}", "name: db\nreplicas: 3\ndatabase: redis"];
        let is_unchecked = files.map(|file| {
            let specs = parse_services(file, &SpecDefaults::default()).unwrap();
            super::describe_service(&specs[0]).contains("as long as it runs")
        });
        assert_eq!(is_unchecked, [true, false]);
    }

    #[test]
    fn a_file_of_any_kind_is_answered_at_once() {
        let repeat = |text: &str, bytes: usize| text.repeat(bytes / text.len());
        let numbered = |line: fn(usize) -> String, bytes: usize| {
            let mut text = String::new();
            for at in 0.. {
                let line = line(at);
                if text.len() + line.len() > bytes {
                    return text;
                }
                text.push_str(&line);
            }
            text
        };
        let kinds: [(&str, &dyn Fn(usize) -> String); 12] = [
            ("brackets", &|bytes| repeat("[", bytes)),
            ("dashes", &|bytes| repeat("- ", bytes)),
            ("one long word", &|bytes| repeat("x", bytes)),
            ("one long command", &|bytes| {
                format!("name: a\nspec: {{command: '{}'}}", repeat("a $B ", bytes))
            }),
            ("unknown keys", &|bytes| numbered(|at| format!("key{at}: 1\n"), bytes)),
            ("anchors", &|bytes| numbered(|at| format!("k{at}: &a{at} [1]\n"), bytes)),
            ("aliases", &|bytes| format!("a: &a [x, x, x]\nb: [{}]", repeat("*a, ", bytes))),
            ("merges", &|bytes| {
                numbered(|at| format!("k{}: &k{} {{<<: *k{at}, x{at}: 1}}\n", at + 1, at + 1), bytes)
            }),
            ("documents", &|bytes| repeat("name: a\nspec: {command: [a]}\n---\n", bytes)),
            ("quotes", &|bytes| repeat("\"a\": '\u{a0}", bytes)),
            ("blanks", &|bytes| repeat("\u{a0}", bytes)),
            ("variables", &|bytes| {
                format!(
                    "name: a\nspec:\n  command: [a]\n  environment:\n{}",
                    numbered(|at| format!("    A{at}: $A{at}\n"), bytes)
                )
            }),
        ];
        // These limits are for a build without optimisation, which takes many times as long.
        let most = 3_000.0;
        let factor = 8.0;
        for (kind, make) in kinds {
            let quarter = measure(&make(250_000));
            let whole = measure(&make(1_000_000));
            assert!(whole < most, "{kind}: 1 MB takes {whole:.0} ms");
            assert!(
                whole < quarter * factor + 10.0,
                "{kind}: {quarter:.0} ms for 250 KB, {whole:.0} ms for 1 MB"
            );
        }
    }
}
