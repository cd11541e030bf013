//! Runs programs for events, as serf does: the event in variables, its payload on stdin, and a query's answer from
//! stdout. No shell takes part, and nothing that another member sent becomes an argument.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quorate_api::ports::name_gossip_event;
use quorate_gossip::limits::MAX_ANSWER_BYTES;
use quorate_gossip::{GossipEvent, GossipHandle, MemberTags};
use quorate_host::file_modes::find_entry_open_to_others;
use quorate_host::layout::DEFAULT_PATH;
use quorate_host::system;
use quorate_host::system::Account;
use quorate_model::config::HandlerConfig;
use quorate_model::text::clean_line;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

/// Enough for the joins of the largest cluster.
const MAX_WAITING_RUNS: usize = 4_096;
const MAX_LOGGED_BYTES: usize = 1_024;

struct HandlerRun {
    event: GossipEvent,
    arrived_at: Instant,
    gossip: GossipHandle,
}

/// The event handlers. Each processes its events in order, and does not block other handlers.
pub(super) struct EventHandlers(Vec<(HandlerConfig, mpsc::Sender<HandlerRun>)>);

impl EventHandlers {
    pub(super) fn start(configs: &[HandlerConfig], dir: &Path) -> Self {
        let start = |config: &HandlerConfig| {
            let (queue, runs) = mpsc::channel(MAX_WAITING_RUNS);
            tokio::spawn(serve_runs(config.clone(), dir.to_owned(), runs));
            (config.clone(), queue)
        };
        Self(configs.iter().map(start).collect())
    }

    /// A query has one answer, so only the first handler that matches gets it.
    pub(super) fn enqueue_event(&self, event: &GossipEvent, gossip: &GossipHandle) {
        let Some((kind, name)) = name_gossip_event(event) else { return };
        let matching = self.0.iter().filter(|(config, _)| config.events.is_match(kind, name));
        let mut is_matched = false;
        for (config, queue) in matching.take(if kind == "query" { 1 } else { usize::MAX }) {
            is_matched = true;
            let run = HandlerRun { event: event.clone(), arrived_at: Instant::now(), gossip: gossip.clone() };
            if queue.try_send(run).is_err() {
                tracing::warn!(config.path, kind, name, "a handler is too far behind, and misses an event");
                answer_if_query(event, gossip, None);
            }
        }
        if !is_matched {
            answer_if_query(event, gossip, Some(Vec::new()));
        }
    }
}

/// Answers the event if it is a query. `output` is `None` if the handler failed.
fn answer_if_query(event: &GossipEvent, gossip: &GossipHandle, output: Option<Vec<u8>>) {
    let GossipEvent::Query(query) = event else { return };
    let sent = gossip.call_engine(|engine, now| match output {
        Some(output) => engine.answer_query(now, query.id, Some(output).filter(|it| !it.is_empty())),
        None => engine.fail_query(now, query.id),
    });
    if let Err(error) = sent {
        tracing::info!(query.name, "a query is not answered: {error}");
    }
}

async fn serve_runs(config: HandlerConfig, dir: PathBuf, mut runs: mpsc::Receiver<HandlerRun>) {
    while let Some(run) = runs.recv().await {
        let output = run_handler(&config, &dir, &run).await.inspect_err(|error| {
            let (kind, name) = name_gossip_event(&run.event).unwrap_or_default();
            tracing::warn!(
                config.path,
                kind,
                name,
                "a handler failed: {}",
                clean_line(&format!("{error:#}"))
            );
        });
        answer_if_query(&run.event, &run.gossip, output.ok());
    }
}

/// Kills a handler's process group when dropped, so on every exit path.
struct HandlerGroup(Option<Pid>);

impl Drop for HandlerGroup {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // Usually the group is already empty.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Runs a handler and returns its stdout.
async fn run_handler(config: &HandlerConfig, dir: &Path, run: &HandlerRun) -> anyhow::Result<Vec<u8>> {
    let is_query = matches!(run.event, GossipEvent::Query(_));
    if let GossipEvent::Query(query) = &run.event {
        ensure!(
            run.arrived_at.elapsed() < query.timeout,
            "the query ended while earlier events were handled"
        );
    }
    let (name, tags) = run.gossip.read_engine(|engine, _| (engine.name().to_owned(), engine.tags().clone()));
    let mut command = prepare_command(config)?;
    for (key, value) in list_variables(&run.event, &name, &tags) {
        command.env(format!("QUORATE_{key}"), &value).env(format!("SERF_{key}"), value);
    }
    let mut child = command.env("QUORATE_DATA_DIR", dir).spawn().context("it cannot be started")?;
    let group = HandlerGroup(child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)));
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let write = async {
        if let Some(mut stdin) = stdin {
            // A handler that does not read is no failure.
            let _ = stdin.write_all(&format_input(&run.event)).await;
        }
    };
    let wait = async {
        let status = child.wait().await;
        // Processes that the handler left behind would keep the pipes open.
        drop(group);
        status
    };
    let all = async {
        tokio::join!(
            write,
            wait,
            read_head(stdout, MAX_ANSWER_BYTES + 1),
            read_head(stderr, MAX_LOGGED_BYTES)
        )
    };
    let Ok(((), status, output, errors)) = timeout(Duration::from_millis(config.timeout.0), all).await else {
        bail!("it did not end within {} and was killed", config.timeout);
    };
    let status = status?;
    ensure!(status.success(), "{status}: {}", String::from_utf8_lossy(&errors).trim());
    ensure!(
        !is_query || output.len() <= MAX_ANSWER_BYTES,
        "its answer has more than {MAX_ANSWER_BYTES} bytes"
    );
    Ok(output)
}

/// Checks for problems that would make every run of this handler fail.
pub fn check_handler(config: &HandlerConfig) -> anyhow::Result<()> {
    prepare_command(config).map(drop).with_context(|| format!("the handler {} cannot run", config.path))
}

fn prepare_command(config: &HandlerConfig) -> anyhow::Result<Command> {
    let own = Account::current()?;
    let account = match &config.user {
        Some(name) => Account::find(name)?.with_context(|| format!("there is no account {name:?}"))?,
        None => own.clone(),
    };
    // Do not resolve symbolic links: a program may choose its behaviour by the name it is called by.
    let path = std::path::absolute(&config.path)?;
    ensure!(path.metadata()?.permissions().mode() & 0o111 != 0, "it is not executable; use chmod +x");
    if account.uid == 0
        && let Some(entry) = find_entry_open_to_others(&path)?
    {
        bail!("others than root can change {}; close it, or name a user for the handler", entry.display());
    }
    let mut command = Command::new(path);
    command.env_clear().envs([("PATH", DEFAULT_PATH), ("LANG", "C.UTF-8"), ("HOME", &account.home)]);
    if account.uid != own.uid {
        command.uid(account.uid).gid(account.gid);
    }
    command
        .current_dir("/")
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    system::with_original_umask(command.as_std_mut());
    Ok(command)
}

/// Returns the environment variables of an event, without their `QUORATE_` or `SERF_` prefix.
fn list_variables(event: &GossipEvent, own_name: &str, own_tags: &MemberTags) -> Vec<(String, String)> {
    let mut variables = vec![
        ("EVENT", name_gossip_event(event).unwrap_or_default().0.to_owned()),
        ("SELF_NAME", own_name.to_owned()),
        ("SELF_ROLE", own_tags.get("role").cloned().unwrap_or_default()),
    ];
    match event {
        GossipEvent::User(it) => variables.extend([
            ("USER_EVENT", it.name.clone()),
            ("USER_LTIME", it.time.to_string()),
            ("SENDER", it.from.clone()),
        ]),
        GossipEvent::Query(it) => variables.extend([
            ("QUERY_NAME", it.name.clone()),
            ("QUERY_LTIME", it.id.time.to_string()),
            ("SENDER", it.from.clone()),
        ]),
        GossipEvent::Member(_, member) => variables.push(("ACCUSERS", member.accusers.join(","))),
        GossipEvent::NameConflict { .. } | GossipEvent::Progress(..) => {}
    }
    let tags = own_tags.iter().map(|(key, value)| {
        let key = key.to_ascii_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        (format!("TAG_{key}"), value.clone())
    });
    variables.into_iter().map(|(key, value)| (key.to_owned(), value)).chain(tags).collect()
}

/// Returns a handler's stdin. It ends with a newline, which a shell's `read` needs. Names and tags have no tabs or
/// newlines.
fn format_input(event: &GossipEvent) -> Vec<u8> {
    let mut input = match event {
        GossipEvent::User(event) => event.payload.clone(),
        GossipEvent::Query(query) => query.payload.clone(),
        GossipEvent::Member(_, member) => {
            let tags: Vec<_> = member.tags.iter().map(|(key, value)| format!("{key}={value}")).collect();
            let role = member.tags.get("role").map_or("", String::as_str);
            format!("{}\t{}\t{role}\t{}", member.name, member.address.ip(), tags.join(",")).into_bytes()
        }
        GossipEvent::NameConflict { name, holder, claimant } => {
            format!("{name}\t{holder}\t{claimant}").into_bytes()
        }
        GossipEvent::Progress(..) => Vec::new(),
    };
    if input.last().is_some_and(|last| *last != b'\n') {
        input.push(b'\n');
    }
    input
}

/// Reads to the end but keeps only the beginning, so that a talkative handler is never blocked.
async fn read_head(from: Option<impl AsyncRead + Unpin>, most: usize) -> Vec<u8> {
    let mut head = Vec::new();
    if let Some(mut from) = from {
        // After a read error, use what was read so far.
        let _ = (&mut from).take(most as u64).read_to_end(&mut head).await;
        let _ = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
    }
    head
}
