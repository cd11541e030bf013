//! Enforces the limits of one plugin call. This process is a subreaper, so it finds every process that the plugin
//! leaves behind, without needing root or control groups.

use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use quorate_model::config::PluginConfig;
use rustix::process::{Pid, Signal, getpid, kill_process_group, set_child_subreaper, setpriority_pgrp};
use serde_json::{Value, json};

use super::{PROTOCOL_VERSION, PluginCall, shorten_text};
use crate::descendants::{kill_descendants, list_descendants};
use crate::layout::DEFAULT_PATH;
use crate::system::{Account, resident_kib};

/// The limit for stdout and for stderr, each.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
const MAX_PROCESSES: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The interval between scans of the host's processes.
const SURVEY_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the call. Returns the answer, a JSON object, or an error that names the plugin. No process of the plugin is
/// left afterwards.
pub fn supervise_call(call: &PluginCall) -> Result<Value, String> {
    run_call(call).map_err(|error| format!("plugin {} {error:#}", call.plugin.name))
}

fn run_call(call: &PluginCall) -> anyhow::Result<Value> {
    let PluginCall { plugin, node, call, data } = call;
    let request = json!({"quorate": PROTOCOL_VERSION, "call": call, "within_ms": plugin.timeout, "node": node, "config": plugin.config, "data": data});
    set_child_subreaper(Some(getpid()))?;
    catch_interrupts();
    let mut child = spawn_plugin(plugin).with_context(|| format!("cannot be started: {}", plugin.path))?;
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let has_flooded = AtomicBool::new(false);
    let (ended, stdout, stderr) = scope(|threads| {
        // A plugin need not read its input, so write errors are ignored.
        threads.spawn(|| stdin.map(|mut to| to.write_all(format!("{request}\n").as_bytes())));
        let stdout = threads.spawn(|| read_output(stdout, &has_flooded));
        let stderr = threads.spawn(|| read_output(stderr, &has_flooded));
        let ended = wait_within_limits(&mut child, plugin, &has_flooded);
        kill_descendants(&[]);
        (ended, stdout.join().unwrap_or_default(), stderr.join().unwrap_or_default())
    });
    set_child_subreaper(None)?;
    ensure!(!has_flooded.into_inner(), "wrote more than {} MiB and was killed", MAX_OUTPUT_BYTES >> 20);
    interpret_answer(ended?, &stdout, &stderr, &data["password"])
}

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Catches termination signals. The plugin has its own process group, so it would otherwise survive Ctrl-C.
#[expect(unsafe_code, reason = "this process has no runtime that would handle signals")]
fn catch_interrupts() {
    extern "C" fn note_interrupt(_: libc::c_int) {
        IS_INTERRUPTED.store(true, Ordering::Relaxed);
    }
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
        // SAFETY: the handler only stores to an atomic.
        unsafe { libc::signal(signal, note_interrupt as *const () as libc::sighandler_t) };
    }
}

fn spawn_plugin(plugin: &PluginConfig) -> anyhow::Result<Child> {
    let own = Account::current()?;
    let account = match &plugin.user {
        Some(name) => Account::find(name)?.with_context(|| format!("there is no account {name:?}"))?,
        None => own.clone(),
    };
    let path = std::fs::canonicalize(&plugin.path)?;
    if account.uid == 0
        && let Some(entry) = crate::file_modes::find_entry_open_to_others(Path::new(&plugin.path))?
    {
        let remedy = "close it, or name a user for the plugin or its service";
        bail!("others than root can change {}; {remedy}", entry.display());
    }
    let mut command = Command::new(if plugin.is_python { Path::new("python3") } else { &path });
    command.args(plugin.is_python.then_some(&path)).env_clear().envs([
        ("PATH", DEFAULT_PATH),
        ("LANG", "C.UTF-8"),
        ("HOME", &account.home),
    ]);
    if account.uid != own.uid {
        command.uid(account.uid).gid(account.gid);
    }
    let child = command
        .current_dir("/")
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    // Lower the plugin's priority, and make it the first OOM victim in case memory runs out between two scans.
    let _ = setpriority_pgrp(Some(Pid::from_child(&child)), 5);
    let _ = std::fs::write(format!("/proc/{}/oom_score_adj", child.id()), "1000");
    Ok(child)
}

fn read_output(from: Option<impl Read>, has_flooded: &AtomicBool) -> String {
    let mut bytes = Vec::new();
    let read = from.map(|from| io::copy(&mut from.take(MAX_OUTPUT_BYTES + 1), &mut bytes));
    has_flooded.fetch_or(matches!(read, Some(Ok(count)) if count > MAX_OUTPUT_BYTES), Ordering::Relaxed);
    String::from_utf8_lossy(&bytes).into_owned()
}

fn wait_within_limits(
    child: &mut Child,
    plugin: &PluginConfig,
    has_flooded: &AtomicBool,
) -> anyhow::Result<ExitStatus> {
    let began = Instant::now();
    let mut surveyed = Instant::now();
    let excess = loop {
        if IS_INTERRUPTED.load(Ordering::Relaxed) {
            break "was interrupted".to_owned();
        }
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        if has_flooded.load(Ordering::Relaxed) || began.elapsed() > Duration::from_millis(plugin.timeout.0) {
            break format!("did not answer within {}", plugin.timeout);
        }
        if surveyed.elapsed() > SURVEY_INTERVAL {
            let all = list_descendants(&[]);
            if all.len() > MAX_PROCESSES {
                break format!("ran more than {MAX_PROCESSES} processes");
            }
            if all.into_iter().filter_map(resident_kib).sum::<u64>() * 1_024 > plugin.memory.to_bytes() {
                break format!("took more than {} of memory", plugin.memory);
            }
            surveyed = Instant::now();
        }
        sleep(POLL_INTERVAL);
    };
    // Kill the whole group at once, so that no process escapes by forking.
    let _ = kill_process_group(Pid::from_child(child), Signal::KILL);
    bail!("{excess} and was killed")
}

fn interpret_answer(
    status: ExitStatus,
    stdout: &str,
    stderr: &str,
    password: &Value,
) -> anyhow::Result<Value> {
    // Look for the password before the text is shortened or quoted, which could make it unrecognisable.
    let quote_text = |text: &str| match password.as_str() {
        Some(plain) if text.contains(plain) || text.contains("password") => {
            "(hidden: it may hold the password)".to_owned()
        }
        _ => shorten_text(text),
    };
    let stdout = stdout.trim_start_matches('\u{feff}').trim();
    let answer = serde_json::from_str(stdout).ok().filter(Value::is_object);
    if !status.success() {
        let message = answer
            .as_ref()
            .and_then(|it| it["msg"].as_str())
            .or(stderr.trim_end().lines().last())
            .unwrap_or(stdout);
        bail!("failed ({status}): {}", quote_text(if message.is_empty() { "no output" } else { message }));
    }
    answer.with_context(|| format!("answered with no JSON object: {:?}", quote_text(stdout)))
}
