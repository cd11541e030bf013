//! Reads and writes settings as text, under the names shared by files, `settings get` and `settings set`. This module
//! does not check who may change them.
//!
//! `set` runs inside `apply`, so it must parse values exactly as release 0.1 did, or nodes would diverge.
//! [`normalize_setting`] converts other spellings into that form beforehand.

use super::{ClusterSettings, SettingChange, SettingsError, TimingProfile};
use crate::document::{DocumentNode, DocumentValue, ErrorCollector, Field, TextPosition, nearest_word};
use crate::spec::{PRIORITY_NAMES, Priority};
use crate::units::{Millis, SizeUnit};

/// Every readable setting, in order. `timing.profile` can also be set, as a shorthand for all the timings.
pub const SETTING_NAMES: [&str; 14] = [
    "heartbeat.interval",
    "heartbeat.timeout",
    "timing.kill_margin",
    "timing.clock_drift",
    "timing.raft_heartbeat",
    "timing.election_min",
    "timing.election_max",
    "split_brain.autonomous_shutdown",
    "fencing.auto",
    "fencing.delay",
    "stop.max_grace",
    "service.default_priority",
    "kv.quota_mib",
    "kv.max_value_kib",
];

const MAX_DURATION: Millis = Millis(86_400_000);
const MAX_KV_MIB: u64 = 16 * 1024;
/// What `apply` and a node's file accept, as in every release.
const MAX_VALUE_KIB: u64 = 8 * 1024;
/// What fits into a log entry.
const MAX_USABLE_VALUE_KIB: u64 = 1024;

/// Explains why this value of `kv.max_value_kib` has no effect, if it is larger than a write can be.
pub fn explain_oversized_values(kib: u64) -> Option<String> {
    (kib > MAX_USABLE_VALUE_KIB).then(|| {
        format!(
            "kv.max_value_kib: {kib} has no effect, because a write holds at most {MAX_USABLE_VALUE_KIB} KiB"
        )
    })
}

impl TimingProfile {
    pub const ALL: [(&'static str, TimingProfile); 4] = [
        ("default", TimingProfile::Default),
        ("lan", TimingProfile::Lan),
        ("fast", TimingProfile::Fast),
        ("wan", TimingProfile::Wan),
    ];
}

/// Prepares changes for the log. A profile comes first, because it sets all timings. It is followed by those of its
/// timings that differ from what its name means in the log, unless `changes` sets them itself.
pub fn spell_out_profile(mut changes: Vec<SettingChange>) -> Vec<SettingChange> {
    changes.sort_by_key(|change| change.name != "timing.profile");
    let named = changes.first().filter(|change| change.name == "timing.profile");
    let Some(Ok(profile)) =
        named.map(|change| parse_choice(&change.name, &change.value, &TimingProfile::ALL))
    else {
        return changes;
    };
    let logged = ClusterSettings::with_timings(profile.logged_timings());
    for (name, value) in ClusterSettings::from_profile(profile).named_values() {
        if logged.get(name).as_ref() != Some(&value) && changes.iter().all(|change| change.name != name) {
            changes.push(SettingChange { name: name.to_owned(), value });
        }
    }
    changes
}

impl ClusterSettings {
    /// Every setting with its value as `settings set` takes it, in the order of [`SETTING_NAMES`].
    pub fn named_values(&self) -> Vec<(&'static str, String)> {
        SETTING_NAMES.iter().filter_map(|name| Some((*name, self.get(name)?))).collect()
    }

    /// The value of one setting as text.
    pub fn get(&self, name: &str) -> Option<String> {
        let switch = |on: bool| if on { "on" } else { "off" }.to_owned();
        Some(match name {
            "heartbeat.interval" => self.terms.heartbeat.to_string(),
            "heartbeat.timeout" => self.terms.lease.to_string(),
            "timing.kill_margin" => self.terms.kill_margin.to_string(),
            "timing.clock_drift" => format_percent(self.terms.clock_drift_pcm),
            "timing.raft_heartbeat" => self.raft.heartbeat.to_string(),
            "timing.election_min" => self.raft.election_min.to_string(),
            "timing.election_max" => self.raft.election_max.to_string(),
            "split_brain.autonomous_shutdown" => switch(self.autonomous_shutdown),
            "fencing.auto" => switch(self.fencing_auto),
            "fencing.delay" => self.fencing_delay.to_string(),
            "stop.max_grace" => self.max_grace.to_string(),
            "service.default_priority" => self.default_priority.to_string(),
            "kv.quota_mib" => (self.kv_quota_bytes / (1024 * 1024)).to_string(),
            "kv.max_value_kib" => (self.kv_max_value_bytes / 1024).to_string(),
            _ => return None,
        })
    }

    /// Returns these settings with all the changes applied, validated as a whole. Changed lease terms get the next
    /// number.
    pub fn with_changes(&self, changes: &[SettingChange]) -> Result<ClusterSettings, SettingsError> {
        let mut new = self.clone();
        for change in changes {
            new.set(&change.name, &change.value)?;
        }
        if new.terms != self.terms {
            new.terms.number = self.terms.number.saturating_add(1);
        }
        new.validate()?;
        Ok(new)
    }

    /// Changes one setting, without validating the settings as a whole.
    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), SettingsError> {
        match name {
            "timing.profile" => {
                let (terms, raft) = parse_choice(name, value, &TimingProfile::ALL)?.logged_timings();
                self.terms = crate::lease::LeaseTerms { number: self.terms.number, ..terms };
                self.raft = raft;
            }
            "heartbeat.interval" => self.terms.heartbeat = parse_duration(name, value)?,
            "heartbeat.timeout" => self.terms.lease = parse_duration(name, value)?,
            "timing.kill_margin" => self.terms.kill_margin = parse_duration(name, value)?,
            "timing.clock_drift" => self.terms.clock_drift_pcm = parse_percent(name, value)?,
            "timing.raft_heartbeat" => self.raft.heartbeat = parse_duration(name, value)?,
            "timing.election_min" => self.raft.election_min = parse_duration(name, value)?,
            "timing.election_max" => self.raft.election_max = parse_duration(name, value)?,
            "split_brain.autonomous_shutdown" => self.autonomous_shutdown = parse_switch(name, value)?,
            "fencing.auto" => self.fencing_auto = parse_switch(name, value)?,
            "fencing.delay" => self.fencing_delay = parse_duration(name, value)?,
            "stop.max_grace" => self.max_grace = parse_duration(name, value)?,
            "service.default_priority" => {
                self.default_priority = parse_choice::<Priority>(name, value, &PRIORITY_NAMES)?;
            }
            "kv.quota_mib" => self.kv_quota_bytes = parse_unsigned(name, value, 1, MAX_KV_MIB)? * 1024 * 1024,
            "kv.max_value_kib" => {
                self.kv_max_value_bytes = parse_unsigned(name, value, 1, MAX_VALUE_KIB)? * 1024;
            }
            _ => return Err(unknown_setting_error(name)),
        }
        Ok(())
    }
}

/// Thousandths of a percent as percent.
fn format_percent(pcm: u32) -> String {
    let text = format!("{}.{:03}", pcm / 1000, pcm % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn unknown_setting_error(name: &str) -> SettingsError {
    let known: Vec<&str> = SETTING_NAMES.into_iter().chain(["timing.profile"]).collect();
    let near = nearest_word(name, &known).or_else(|| {
        // If only the last component matches, suggest the setting that ends with it.
        known.iter().find(|known| known.rsplit('.').next() == name.rsplit('.').next()).copied()
    });
    SettingsError::Unknown { name: shorten_text(name), nearest: near.unwrap_or(SETTING_NAMES[0]).to_owned() }
}

fn invalid_value_error(name: &str, value: &str, expected: impl Into<String>) -> SettingsError {
    SettingsError::Value { name: name.to_owned(), value: shorten_text(value), expected: expected.into() }
}

fn shorten_text(text: &str) -> String {
    text.chars().take(64).collect()
}

/// Parses a setting's value into the canonical form that `set` accepts. Errors are reported on the field.
pub(crate) fn read_setting(name: &str, field: &Field<'_>) -> Option<String> {
    let size = |most, unit| field.parse_size(1..=most, unit).map(|size| size.to_string());
    match name {
        "heartbeat.interval"
        | "heartbeat.timeout"
        | "timing.kill_margin"
        | "timing.raft_heartbeat"
        | "timing.election_min"
        | "timing.election_max"
        | "fencing.delay"
        | "stop.max_grace" => field.parse_duration(Millis(0)..=MAX_DURATION).map(|length| length.to_string()),
        "split_brain.autonomous_shutdown" | "fencing.auto" => {
            field.parse_bool().map(|on| if on { "on" } else { "off" }.to_owned())
        }
        "timing.profile" => field.parse_choice(&TimingProfile::ALL).map(|profile| profile.to_string()),
        "service.default_priority" => {
            field.parse_choice(&PRIORITY_NAMES).map(|priority| priority.to_string())
        }
        "kv.quota_mib" => size(MAX_KV_MIB, SizeUnit::Mib),
        "kv.max_value_kib" => size(MAX_VALUE_KIB, SizeUnit::Kib),
        _ => field.parse_text(64),
    }
}

/// Converts user input into the form that `set` accepts. An invalid value is returned unchanged, for `set` to reject.
pub fn normalize_setting(name: &str, value: &str) -> String {
    let node = DocumentNode {
        place: TextPosition { line: 1, column: 1 },
        value: DocumentValue::Scalar { text: value.to_owned(), plain: true },
    };
    let errors = ErrorCollector::default();
    read_setting(name, &Field::root(&node, &errors)).unwrap_or_else(|| value.to_owned())
}

/// Parses a number and a unit, exactly as release 0.1 did.
fn parse_released_duration(text: &str) -> Option<Millis> {
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic())?);
    let scale = match unit {
        "ms" => 1.0,
        "s" => 1_000.0,
        "m" => 60_000.0,
        "h" => 3_600_000.0,
        "d" => 86_400_000.0,
        _ => return None,
    };
    let ms = number.trim().parse::<f64>().ok()? * scale;
    (0.0..=3_155_760_000_000.0).contains(&ms).then(|| Millis(ms.round() as u64))
}

fn parse_duration(name: &str, value: &str) -> Result<Millis, SettingsError> {
    let length = parse_released_duration(value)
        .ok_or_else(|| invalid_value_error(name, value, "use a length of time such as 250ms or 5s"))?;
    if length > MAX_DURATION {
        Err(invalid_value_error(name, value, "use a day at most"))
    } else {
        Ok(length)
    }
}

fn parse_switch(name: &str, value: &str) -> Result<bool, SettingsError> {
    parse_choice(name, value, &[("on", true), ("off", false), ("true", true), ("false", false)])
}

fn parse_choice<T: Copy>(name: &str, value: &str, words: &[(&str, T)]) -> Result<T, SettingsError> {
    let known = || words.iter().map(|(word, _)| *word).collect::<Vec<_>>().join(", ");
    let found = words.iter().find(|(word, _)| *word == value).map(|(_, meaning)| *meaning);
    found.ok_or_else(|| invalid_value_error(name, value, format!("use one of {}", known())))
}

fn parse_unsigned(name: &str, value: &str, low: u64, high: u64) -> Result<u64, SettingsError> {
    let number = value.parse().ok().filter(|number| (low..=high).contains(number));
    number.ok_or_else(|| invalid_value_error(name, value, format!("use a whole number from {low} to {high}")))
}

fn parse_percent(name: &str, value: &str) -> Result<u32, SettingsError> {
    let number = value.trim_end_matches('%').parse::<f64>().ok().filter(|n| (0.0..=50.0).contains(n));
    let number =
        number.ok_or_else(|| invalid_value_error(name, value, "use a percentage such as 1 or 0.5"))?;
    Ok((number * 1000.0).round() as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(name: &str, value: &str) -> SettingChange {
        SettingChange { name: name.to_owned(), value: value.to_owned() }
    }

    #[test]
    fn values_are_brought_into_the_form_of_the_first_release() {
        for (name, typed, wanted) in [
            ("heartbeat.timeout", "1m30s", "90s"),
            ("heartbeat.timeout", " 5 Seconds", "5s"),
            ("heartbeat.timeout", "5", "5"),
            ("fencing.auto", "Yes", "on"),
            ("fencing.auto", "perhaps", "perhaps"),
            ("service.default_priority", "HIGH", "high"),
            ("timing.profile", "LAN", "lan"),
            ("kv.quota_mib", "1g", "1024"),
            ("kv.max_value_kib", "2m", "2048"),
            ("timing.clock_drift", "0.5%", "0.5%"),
            ("nothing", "x", "x"),
        ] {
            assert_eq!(normalize_setting(name, typed), wanted, "{name}={typed}");
        }
        // Every node of a cluster reads a logged change alike, also one of release 0.1.
        let mut settings = ClusterSettings::default();
        for later in ["1m30s", "0", "5 s ", "1w"] {
            assert!(settings.set("fencing.delay", later).is_err(), "{later:?} was taken");
        }
    }

    #[test]
    fn every_setting_listed_can_be_set_to_what_it_lists() {
        let wanted = ClusterSettings {
            autonomous_shutdown: false,
            fencing_auto: false,
            fencing_delay: Millis(7_000),
            default_priority: Priority::Low,
            kv_quota_bytes: 3 * 1024 * 1024,
            ..ClusterSettings::from_profile(TimingProfile::Lan)
        };
        assert_eq!(wanted.named_values().len(), SETTING_NAMES.len());
        let changes: Vec<_> = wanted.named_values().iter().map(|(name, value)| change(name, value)).collect();
        let mut made = ClusterSettings::default().with_changes(&changes).unwrap();
        assert_eq!(made.terms.number, 2, "new terms have the next number");
        made.terms.number = 1;
        assert_eq!(made, wanted);
    }

    #[test]
    fn a_profile_sets_all_timings_and_the_whole_is_checked_at_the_end() {
        let lan = ClusterSettings::default().with_changes(&[change("timing.profile", "lan")]).unwrap();
        assert_eq!((lan.terms.lease, lan.raft.election_max), (Millis(1_000), Millis(150)));
        let shrunk = [change("heartbeat.timeout", "600ms"), change("heartbeat.interval", "100ms")];
        assert!(ClusterSettings::default().with_changes(&shrunk).is_ok(), "the order of changes matters");
        let error = ClusterSettings::default().with_changes(&shrunk[..1]).unwrap_err().to_string();
        assert!(error.contains("heartbeat.timeout 600ms is under three times"), "{error}");
    }

    #[test]
    fn unknown_names_and_values_are_refused_with_what_would_fit() {
        let refuse = |name, value| {
            ClusterSettings::default().with_changes(&[change(name, value)]).unwrap_err().to_string()
        };
        assert!(refuse("fencing.autp", "on").contains("did you mean \"fencing.auto\""));
        assert!(refuse("max_grace", "1s").contains("did you mean \"stop.max_grace\""));
        assert!(refuse("fencing.auto", "maybe").contains("use one of on, off"));
        assert!(refuse("heartbeat.interval", "1").contains("length of time"));
        assert!(refuse("kv.quota_mib", "-1").contains("whole number"));
        assert!(refuse("timing.clock_drift", "NaN").contains("percentage"));
    }

    #[test]
    fn every_profile_reaches_the_log_whole_and_its_lease_outlasts_a_change_of_leader() {
        for (name, profile) in TimingProfile::ALL {
            let changes = spell_out_profile(vec![change("timing.profile", name)]);
            let settings = ClusterSettings::default().with_changes(&changes).unwrap();
            assert_eq!(settings.named_values(), ClusterSettings::from_profile(profile).named_values());
            assert!(settings.terms.lease >= settings.lease_for_leader_change(), "{name}");
        }
        let replayed = ClusterSettings::default().with_changes(&[change("timing.profile", "wan")]).unwrap();
        assert_eq!(replayed.terms.lease, Millis(5_000), "an old log keeps its meaning");
    }

    #[test]
    fn kept_terms_keep_their_number() {
        let same = ClusterSettings::default().with_changes(&[change("fencing.auto", "off")]).unwrap();
        assert_eq!(same.terms.number, 1);
    }
}
