//! The story of a world, as an operator would tell it: faults, elections, decisions with their evidence, and what runs
//! where. One line for each thing worth knowing.

use std::fmt::{self, Arguments};
use std::sync::Arc;

use serde::Serialize;

use crate::event::{Event, EventRecord};
use crate::ids::Revision;
use crate::observation::{ExitKind, ExitReason, FenceOutcome};
use crate::sim::host::context::SimContext;
use crate::sim::host::{SimHost, SimProcess};
use crate::sim::releases;
use crate::sim::scenario::node_name;
use crate::spec::ServiceSpec;
use crate::units::Millis;

/// The limit on lines; later ones are dropped.
const MAX_LINES: usize = 20_000;

/// The last revision of the log that all hosts begin with.
const SETUP_REVISION: Revision = Revision(2);

/// One line of the story.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StoryLine {
    /// True time in milliseconds.
    pub at_ms: u64,
    /// A node, a service, or a word for the kind of line, such as `fault`, `operator`, `decided`, `runs` or `expect`.
    pub who: String,
    /// What happened.
    pub what: String,
}

impl fmt::Display for StoryLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (s, ms) = (self.at_ms / 1_000, self.at_ms % 1_000);
        write!(f, "{s:>4}.{ms:03}  {:<8}  {}", self.who, self.what)
    }
}

impl SimContext {
    /// Adds a line to the story, if one is wanted.
    pub(in crate::sim) fn tell_story(&mut self, who: &str, what: Arguments<'_>) {
        let at_ms = self.now_us / 1_000;
        if let Some(story) = self.story.as_mut().filter(|story| story.len() < MAX_LINES) {
            story.push(StoryLine { at_ms, who: who.to_owned(), what: what.to_string() });
        }
    }

    /// Adds a line about a node to transcript and story.
    pub(in crate::sim) fn log_event(&mut self, who: &impl fmt::Display, what: Arguments<'_>) {
        self.write_transcript(format_args!("{who} {what}"));
        // How a world starts is not worth a line.
        if self.now_us > 0 && self.story.is_some() {
            self.tell_story(&who.to_string(), what);
        }
    }
}

/// Tells of a decision once, when the first node applies it.
pub(in crate::sim) fn tell_decision(ctx: &mut SimContext, record: &EventRecord) {
    if ctx.story.is_none() || record.revision <= SETUP_REVISION {
        return;
    }
    let text = record.describe();
    match &record.event {
        // The first line has this already, or another line tells it.
        Event::NodeUpdated(_) | Event::ServiceDeployed { .. } => {}
        // A move shows in what starts and ends.
        Event::OperationAdvanced { what, .. } if what.starts_with("move of ") => {}
        Event::OperationBegan { operation, .. }
        | Event::OperationAdvanced { operation, .. }
        | Event::OperationEnded { operation, .. } => {
            ctx.tell_story("decided", format_args!("operation {operation}: {text}"));
        }
        _ => ctx.tell_story("decided", format_args!("{text}")),
    }
}

pub(in crate::sim) fn tell_start(ctx: &mut SimContext, host: usize, process: &SimProcess) {
    let SimProcess { slot, token, restart, .. } = process;
    match restart {
        0 => ctx.tell_story(&node_name(host), format_args!("{slot} runs under token {token}")),
        _ => {
            ctx.tell_story(
                &node_name(host),
                format_args!("{slot} runs again in place, restart {restart} under {token}"),
            );
        }
    }
}

pub(in crate::sim) fn tell_end(
    ctx: &mut SimContext,
    host: usize,
    process: &SimProcess,
    end: Option<ExitKind>,
) {
    let slot = &process.slot;
    match end {
        None => ctx.tell_story(&node_name(host), format_args!("{slot} is gone with its host")),
        Some(ExitKind::LeaseExpired) => {
            ctx.tell_story(&node_name(host), format_args!("{slot} has ended, as the lease ran out"));
        }
        Some(kind) => {
            let reason = ExitReason { kind, code: None, signal: None };
            ctx.tell_story(&node_name(host), format_args!("{slot} has ended: {reason}"));
        }
    }
}

/// Tells what the device answered.
pub(in crate::sim) fn tell_fence_outcome(
    ctx: &mut SimContext,
    by: usize,
    target: usize,
    outcome: &FenceOutcome,
) {
    let said = match outcome {
        FenceOutcome::ProvenOff { .. } => "is read back as off".to_owned(),
        FenceOutcome::Failed { output } => format!("is not proven off: {output}"),
        FenceOutcome::SwitchedOn { .. } => "is switched on again".to_owned(),
        FenceOutcome::Withheld { why } => format!("is not touched: {why}"),
    };
    ctx.tell_story(&node_name(by), format_args!("fencing: {} {said}", node_name(target)));
}

/// Tells which hosts run what now.
pub(in crate::sim) fn tell_running(ctx: &mut SimContext, hosts: &[SimHost]) {
    if ctx.story.is_none() {
        return;
    }
    let of = |host: &SimHost| {
        let mut slots: Vec<String> = host.processes.iter().map(|process| process.slot.to_string()).collect();
        slots.sort();
        let power = if host.powered_on { "-" } else { "off" };
        let name = if host.paused.is_some() {
            format!("{} (stands still)", host.name)
        } else {
            host.name.to_string()
        };
        let slots = if slots.is_empty() { power.to_owned() } else { slots.join(" ") };
        format!("{name}: {slots}")
    };
    let line = hosts.iter().map(of).collect::<Vec<_>>().join("; ");
    ctx.tell_story("runs", format_args!("{line}"));
}

/// Tells what the world is made of.
pub(in crate::sim) fn tell_setup(ctx: &mut SimContext, hosts: &[SimHost], services: &[Arc<ServiceSpec>]) {
    for host in hosts {
        let mut words = Vec::new();
        if host.witness {
            words.push("a witness".to_owned());
        }
        words.push(if host.twin.is_some() { "armed" } else { "not armed" }.to_owned());
        if !host.facts.silence_counts {
            words.push("its silence proves nothing".to_owned());
        }
        words.push(
            if host.facts.fencing.is_empty() { "no fence device" } else { "a fence device" }.to_owned(),
        );
        if host.facts.release != releases::NEWEST {
            words.push(format!("release {}", host.facts.release));
        }
        if host.drift_ppm != 0 {
            words.push(format!("clock off by {} ppm", host.drift_ppm));
        }
        ctx.tell_story(host.name.as_str(), format_args!("{}", words.join(", ")));
    }
    for spec in services {
        ctx.tell_story("service", format_args!("{}", describe_service(spec)));
    }
}

fn describe_service(spec: &ServiceSpec) -> String {
    let exclusive = if spec.exclusive == Some(true) { "exclusive" } else { "may run twice" };
    let copies = if spec.replicas == 1 { "1 copy".to_owned() } else { format!("{} copies", spec.replicas) };
    let keeps = if spec.keep_on_isolation { ", kept on isolation" } else { "" };
    let grace = match spec.stop.grace {
        Millis(0) => "no grace".to_owned(),
        grace => format!("grace {grace}"),
    };
    format!("{}: {}, {exclusive}, {copies}, {grace}{keeps}", spec.name, spec.priority)
}
