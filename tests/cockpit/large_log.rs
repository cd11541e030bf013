//! Searches of logs: on other nodes, and in a log that is far larger than what the cockpit holds in memory.
//! `QUORATE_MEGABYTES` sets the size of that log.

use std::fs::{self, OpenOptions};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_rig::wait::await_some;

use super::attached::{ESC, HeadlessDemo};
use super::screen::Screen;

const LIMIT: Duration = Duration::from_secs(120);
const SERVICE: &str = "name: large\nplacement: {constraints: [node == n1]}\nspec: {command: [sh, -c, 'echo begun; exec sleep 3600']}\n";
const NEEDLE: &str =
    "ERROR POST /pay\nTraceback (most recent call last):\n  File \"views.py\"\nKeyError: 'coupon-4711'\n";

/// A node keeps far less by itself, so the test writes to the file of a stopped instance.
fn write_log(demo: &HeadlessDemo, megabytes: u64) -> PathBuf {
    let file = Path::new(&demo.dir).join("large.yaml");
    fs::write(&file, SERVICE).unwrap();
    demo.run(&["deploy", "-f", file.to_str().unwrap(), "--wait"]);
    demo.run(&["stop", "large", "--wait"]);
    let found = Command::new("find").args([&demo.dir, "-path", "*/logs/large*/current"]).output().unwrap();
    let path = PathBuf::from(String::from_utf8(found.stdout).unwrap().trim());
    let mut log = BufWriter::new(OpenOptions::new().append(true).open(&path).unwrap());
    let block = String::from_iter((0..10_000).map(|number| {
        let (order, time) = (number * 7_919, number % 300);
        format!("2027-01-05 10:00:00 INFO GET /orders/{order:08} of customer {number:05} took {time:3} ms, from the cache\n")
    }));
    let blocks = (megabytes << 20) / block.len() as u64;
    for number in 0..blocks {
        log.write_all(block.as_bytes()).unwrap();
        if number == 2 {
            log.write_all(NEEDLE.as_bytes()).unwrap();
        }
    }
    log.write_all(b"\x1b]0;title\x07\x1b[2J\x1b[Hthe last line\n").unwrap();
    log.flush().unwrap();
    path
}

fn time_keys(cockpit: &mut Screen, keys: &str, wanted: &str) -> Duration {
    let began = Instant::now();
    cockpit.press(keys);
    while !cockpit.text().contains(wanted) {
        assert!(began.elapsed() < LIMIT, "{wanted} is not shown:\n{}", cockpit.text());
        std::thread::sleep(Duration::from_millis(2));
    }
    began.elapsed()
}

fn read_peak_mib(cockpit: &Screen) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", cockpit.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim_end_matches("kB").trim().parse::<u64>().unwrap() / 1_024
}

#[test]
fn a_search_finds_a_whole_trace_far_back_in_bounded_memory_and_can_be_cancelled() {
    let megabytes = std::env::var("QUORATE_MEGABYTES").map_or(48, |text| text.parse().unwrap());
    let demo = HeadlessDemo::start();
    let path = write_log(&demo, megabytes);
    let mut cockpit = demo.attach(&[], &[]);
    time_keys(&mut cockpit, ":logs large", "logs large");
    let opening = time_keys(&mut cockpit, "\r", "the last line");
    assert!(cockpit.text().contains("[6] LOGS large"), "the output has cleared the screen");
    let before = read_peak_mib(&cockpit);

    let pattern = "coupon-47[0-9]+|refund-[0-9]+";
    time_keys(&mut cockpit, &format!("/{pattern}"), pattern);
    let search = time_keys(&mut cockpit, "\r", "KeyError: 'coupon-4711'");
    assert!(cockpit.text().contains("ERROR POST /pay"), "{}", cockpit.text());
    let began = Instant::now();
    let grep = Command::new("grep").args(["-E", "-c", pattern]).arg(&path).output().unwrap();
    let grep_time = began.elapsed();
    assert_eq!(grep.stdout, b"1\n");

    // No word is part of this pattern, so the cockpit has to read every line itself.
    time_keys(&mut cockpit, "G/[#%]{3}", "[#%]{3}");
    time_keys(&mut cockpit, "\r", "searching the nodes");
    let cancelling = time_keys(&mut cockpit, ESC, "LOGS large: following");
    let after = read_peak_mib(&cockpit);
    println!(
        "{megabytes} MiB: first screen after {opening:.0?}; search {search:.2?}, grep -E {grep_time:.2?}, ratio {:.2}; \
         cancelled after {cancelling:.0?}; peak memory {before} MiB before, {after} MiB after",
        search.as_secs_f64() / grep_time.as_secs_f64()
    );
    assert!(after < before + 32, "{before} MiB before the searches, {after} MiB after them");
    let errors = demo.run(&["logs", "large", "-E", "coupon-47[0-9]+", "--level", "error", "-n", "4"]);
    assert_eq!(errors, NEEDLE);
}

#[test]
fn a_search_of_the_command_line_reads_the_node_that_an_instance_has_left() {
    let demo = HeadlessDemo::start();
    let file = Path::new(&demo.dir).join("mover.yaml");
    fs::write(&file, "name: mover\nspec: {command: [sh, -c, 'echo begun; exec sleep 3600']}\n").unwrap();
    demo.run(&["deploy", "-f", file.to_str().unwrap(), "--wait"]);
    demo.run(&["migrate", "mover", "--wait"]);
    await_some("both runs are found", || {
        let found = demo.run(&["logs", "mover", "--grep", "begun"]);
        if found == "begun\nbegun\n" { Ok(()) } else { Err(found) }
    });
    assert_eq!(demo.run(&["logs", "mover"]), "begun\n");
}
