//! Runs the real cockpit on pseudo-terminals, attached to the leader and to a follower of a demo with varying load.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::Context;
use quorate_host::local_discovery::DemoFile;
use quorate_host::progress::print_progress;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use serde::Serialize;

use super::private_folder::create_private_folder;
use super::report::percentiles;
use super::scale::to_ms;

pub(super) const SCREEN_SIZE: (u16, u16) = (200, 50);
const KEYS: usize = 300;
const KEY_GAP: Duration = Duration::from_millis(15);
const PATIENCE: Duration = Duration::from_secs(10);
const FRAME_END: &str = "\x1b[?2026l";

#[derive(Debug, Default, Serialize)]
pub(super) struct TerminalFigures {
    pub name: String,
    pub first_paint_ms: f64,
    pub first_data_ms: f64,
    /// From a key to the last byte of its frame: median and 99th percentile.
    pub key_ms: [f64; 2],
    pub idle_bytes_s: f64,
}

struct MeasuredTerminal {
    child: Child,
    keys: File,
    output: Receiver<(Instant, Vec<u8>)>,
    figures: TerminalFigures,
}

impl MeasuredTerminal {
    fn open_cockpit(program: &Path, demo: &DemoFile, node: usize) -> anyhow::Result<Self> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let keys = File::from(openpt(flags)?);
        unlockpt(&keys)?;
        tcsetwinsize(
            &keys,
            Winsize { ws_col: SCREEN_SIZE.0, ws_row: SCREEN_SIZE.1, ws_xpixel: 0, ws_ypixel: 0 },
        )?;
        let far_end = ioctl_tiocgptpeer(&keys, flags)?;
        let mut reader = keys.try_clone()?;
        let (send, output) = channel();
        std::thread::spawn(move || {
            let mut chunk = [0; 65_536];
            while let Ok(count @ 1..) = reader.read(&mut chunk) {
                drop(send.send((Instant::now(), chunk[..count].to_vec())));
            }
        });
        // Start the cockpit in its own session, or it would use the size of the benchmark's own terminal.
        let mut command = Command::new("setsid");
        command.arg("-c").arg(program).args(["--attach", &demo.endpoints[node], "--secret-file"]);
        command.arg(DemoFile::node_dir(&demo.dir, &demo.nodes[node].name).join("secret"));
        command.env_clear().envs([
            ("TERM", "xterm-256color"),
            ("COLORTERM", "truecolor"),
            ("LANG", "C.UTF-8"),
        ]);
        command.env("HOME", demo.dir.with_extension(rand::random::<u32>().to_string()));
        let started_at = Instant::now();
        let child =
            command.stdin(far_end.try_clone()?).stdout(far_end).spawn().context("cannot run setsid")?;
        let mut this = Self { child, keys, output, figures: TerminalFigures::default() };
        let mut seen = String::new();
        this.figures.first_paint_ms = to_ms(this.wait_for_text(&mut seen, FRAME_END)? - started_at);
        this.figures.first_data_ms = to_ms(this.wait_for_text(&mut seen, "worker")? - started_at);
        Ok(this)
    }

    /// Reads output until it contains `text`. Returns the time at which the text arrived.
    fn wait_for_text(&self, seen: &mut String, text: &str) -> anyhow::Result<Instant> {
        let mut arrived_at = Instant::now();
        let deadline = Instant::now() + PATIENCE;
        while !seen.contains(text) {
            let bytes;
            (arrived_at, bytes) = self
                .output
                .recv_timeout(deadline - Instant::now())
                .with_context(|| format!("the cockpit does not show {text:?}"))?;
            seen.push_str(&String::from_utf8_lossy(&bytes));
        }
        Ok(arrived_at)
    }

    /// Discards the output that has not been read yet, and returns its size in bytes.
    fn count_bytes(&self) -> usize {
        self.output.try_iter().map(|(_, bytes)| bytes.len()).sum()
    }

    fn time_key(&mut self, key: &str) -> anyhow::Result<f64> {
        std::thread::sleep(KEY_GAP);
        self.count_bytes();
        let started_at = Instant::now();
        self.keys.write_all(key.as_bytes())?;
        Ok(to_ms(self.wait_for_text(&mut String::new(), FRAME_END)? - started_at))
    }
}

impl Drop for MeasuredTerminal {
    fn drop(&mut self) {
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}

pub(super) fn measure_terminals(program: &Path, time: Duration) -> anyhow::Result<Vec<TerminalFigures>> {
    let folder = std::env::temp_dir().join(format!("quorate-bench-{:08x}", rand::random::<u32>()));
    create_private_folder(&folder)?;
    let mut command = Command::new(program);
    command
        .args(["demo", "--headless", "--busy", "--direct", "--profile", "default", "--dir"])
        .arg(folder.join("demo"));
    let mut demo =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("cannot start the demo")?;
    let line = demo.stdout.take().and_then(|out| BufReader::new(out).lines().next()?.ok());
    let figures = line
        .context("the demo did not come up")
        .and_then(|line| measure_over_demo(program, &serde_json::from_str(&line)?, time));
    // `wait` closes the demo's stdin, which makes the demo exit.
    demo.wait()?;
    std::fs::remove_dir_all(&folder)?;
    figures
}

fn measure_over_demo(
    program: &Path,
    demo: &DemoFile,
    time: Duration,
) -> anyhow::Result<Vec<TerminalFigures>> {
    let mut terminals = Vec::new();
    for (node, role) in ["leader", "follower"].into_iter().enumerate() {
        for (screen, key) in [("home", "1"), ("services", "3"), ("events", "5")] {
            let mut terminal = MeasuredTerminal::open_cockpit(program, demo, node)?;
            terminal.keys.write_all(key.as_bytes())?;
            let took = ["j", "k"].into_iter().cycle().take(KEYS).map(|key| terminal.time_key(key));
            terminal.figures.key_ms = percentiles(took.collect::<anyhow::Result<_>>()?);
            terminal.figures.name = format!("{screen} on the {role}");
            terminals.push(terminal);
        }
    }
    print_progress(&format!("counting bytes for {} s", time.as_secs()));
    let _while_typing: usize = terminals.iter().map(MeasuredTerminal::count_bytes).sum();
    std::thread::sleep(time);
    let finish = |terminal: &mut MeasuredTerminal| TerminalFigures {
        idle_bytes_s: terminal.count_bytes() as f64 / time.as_secs_f64(),
        ..std::mem::take(&mut terminal.figures)
    };
    Ok(terminals.iter_mut().map(finish).collect())
}
