//! Writes a scenario as YAML that reads back the same.

use std::fmt::Write;

use quorate_model::document::{YamlValue, yaml_text};
use quorate_model::units::Millis;

use crate::scenario::parse::{device_word, profile_word, state_word};
use crate::scenario::{DEFAULT_LASTS_MS, Scenario, WorldSource, node_name};
use crate::script::{ClusterShape, ExpectedFact, StepAction};

impl Scenario {
    /// The whole file.
    pub fn to_yaml(&self) -> String {
        let mut out = format!("about: {}\nseed: {}\n", yaml_text(&self.about).to_inline_yaml(), self.seed);
        match &self.world {
            WorldSource::Written { shape, services } => {
                out.push_str(&shape_to_yaml(shape).to_yaml());
                if !services.is_empty() {
                    let _ = writeln!(out, "services: [{}]", services.join(", "));
                }
            }
            WorldSource::Drawn { site, faults, operators, chance, upgrades } => {
                out.push_str(
                    "# Hosts, services and chance are drawn from the seed; only the faults are written.\n",
                );
                // Older scenarios do not have these keys.
                let site = if *site { ", site: true" } else { "" };
                let upgrades = if *upgrades { ", upgrades: true" } else { "" };
                let _ = writeln!(
                    out,
                    "drawn: {{faults: {faults}, operators: {operators}, chance: {chance}{upgrades}{site}}}"
                );
            }
        }
        if self.lasts_ms != DEFAULT_LASTS_MS {
            let _ = writeln!(out, "lasts: {}", Millis(self.lasts_ms));
        }
        if !self.steps.is_empty() {
            out.push_str("steps:\n");
        }
        for step in &self.steps {
            let key = match step.deed {
                StepAction::Fault(_) => "do",
                StepAction::Ask(_) => "ask",
            };
            let _ = writeln!(
                out,
                "  - {{at: {}, {key}: {}}}",
                format_moment(step.at_us),
                quote_if_needed(&step.to_text())
            );
        }
        if !self.expect.is_empty() {
            out.push_str("expect:\n");
        }
        for expectation in &self.expect {
            let _ = writeln!(
                out,
                "  - {{at: {}, {}}}",
                format_moment(expectation.at_us),
                expectation.fact.to_yaml()
            );
        }
        out
    }
}

impl ExpectedFact {
    fn to_yaml(&self) -> String {
        match self {
            ExpectedFact::Leads(Some(host)) => format!("leader: {}", node_name(*host)),
            ExpectedFact::Leads(None) => "leader: nobody".to_owned(),
            ExpectedFact::Runs { slot, on } => {
                let on: Vec<String> = on.iter().map(|host| node_name(*host)).collect();
                let on = if on.is_empty() { "nowhere".to_owned() } else { format!("[{}]", on.join(", ")) };
                format!("runs: {{{slot}: {on}}}")
            }
            ExpectedFact::NodeState { node, state } => {
                format!("nodes: {{{}: {}}}", node_name(*node), state_word(*state))
            }
            ExpectedFact::WhySays { subject, words } => {
                format!(
                    "why: {{{}: {}}}",
                    yaml_text(subject).to_inline_yaml(),
                    yaml_text(words).to_inline_yaml()
                )
            }
            ExpectedFact::ScreenSays { node, words } => {
                format!("sees: {{{}: {}}}", node_name(*node), yaml_text(words).to_inline_yaml())
            }
        }
    }
}

/// A text, unquoted where YAML allows it.
fn quote_if_needed(words: &str) -> String {
    let simple = |c: char| c.is_ascii_alphanumeric() || " ./-_".contains(c);
    if words.starts_with(|c: char| c.is_ascii_alphabetic()) && words.chars().all(simple) {
        words.to_owned()
    } else {
        yaml_text(words).to_inline_yaml()
    }
}

/// A time, exact to the microsecond where needed.
pub(crate) fn format_moment(at_us: u64) -> String {
    // Whole minutes are written in seconds too: times have no other unit.
    match (at_us / 1_000_000, at_us % 1_000_000) {
        (seconds, 0) => format!("{seconds}s"),
        _ if at_us.is_multiple_of(1_000) => format!("{}ms", at_us / 1_000),
        (seconds, rest) => format!("{seconds}.{rest:06}s"),
    }
}

fn shape_to_yaml(shape: &ClusterShape) -> YamlValue {
    let bare = |value: String| YamlValue::Unquoted(value);
    let nodes =
        |hosts: &[usize]| YamlValue::List(hosts.iter().map(|host| yaml_text(node_name(*host))).collect());
    let mut keys = vec![
        ("nodes", bare(shape.hosts.to_string())),
        ("profile", yaml_text(profile_word(shape.profile))),
        ("armed", bare(shape.armed.to_string())),
        ("silence", bare(shape.silence_counts.to_string())),
        ("fencing", yaml_text(device_word(shape.fencing))),
    ];
    if shape.max_loss != ClusterShape::default().max_loss {
        keys.push(("max_loss", yaml_text(shape.max_loss.name())));
    }
    if !shape.witnesses.is_empty() {
        keys.push(("witnesses", nodes(&shape.witnesses)));
    }
    if !shape.older.is_empty() {
        keys.push(("older", nodes(&shape.older)));
    }
    if !shape.containers.is_empty() {
        keys.push(("containers", nodes(&shape.containers)));
    }
    let drift = shape.drift_ppm.iter().enumerate().filter(|(_, ppm)| **ppm != 0);
    let drift: Vec<(String, YamlValue)> =
        drift.map(|(host, ppm)| (node_name(host), bare(ppm.to_string()))).collect();
    if !drift.is_empty() {
        keys.push(("drift_ppm", YamlValue::Map(drift)));
    }
    let keys = keys.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    YamlValue::Map(vec![("cluster".to_owned(), YamlValue::Map(keys))])
}
