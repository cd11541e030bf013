//! Reads the cluster settings in a node's file, including the keys of its predecessor, pulsar.

use std::collections::BTreeSet;

use crate::config::parse::ConfigFile;
use crate::settings::{ClusterSettings, SETTING_NAMES, SettingsError, TimingProfile, read_setting};
use crate::units::Millis;

impl ConfigFile<'_> {
    /// The cluster settings, and the names of those that the file sets.
    pub(super) fn parse_settings(&self) -> (ClusterSettings, BTreeSet<&'static str>) {
        let mut settings = ClusterSettings::default();
        let mut given = BTreeSet::new();
        let mut profile = TimingProfile::Default;
        if self.apply_setting("timing.profile", &mut settings) {
            profile = self
                .get("timing.profile")
                .and_then(|field| field.parse_choice(&TimingProfile::ALL))
                .unwrap_or(profile);
            given.extend(
                SETTING_NAMES
                    .iter()
                    .filter(|name| name.starts_with("timing.") || name.starts_with("heartbeat.")),
            );
        }
        let mut explicit = BTreeSet::new();
        self.apply_pulsar_timing(&mut settings, &mut explicit);
        for name in SETTING_NAMES {
            if self.apply_setting(name, &mut settings) {
                explicit.insert(name);
            }
        }
        let settings = complete_timings(settings, profile, &explicit);
        given.extend(explicit);
        if let Err(error) = settings.validate() {
            let place = ["timing", "heartbeat", "raft"].iter().find_map(|section| self.root.get(section));
            let remedy = "choose a timing.profile or change the values together";
            place.as_ref().unwrap_or(self.root.as_field()).report_error::<()>(error.to_string(), remedy);
        }
        (settings, given)
    }

    fn apply_setting(&self, name: &str, settings: &mut ClusterSettings) -> bool {
        let Some(field) = self.get(name) else { return false };
        let Some(text) = read_setting(name, &field) else { return false };
        match settings.set(name, &text) {
            Ok(()) => true,
            Err(SettingsError::Value { value, expected, .. }) => {
                field.report_error::<()>(format!("{value:?} is not a value that this key accepts"), expected);
                false
            }
            Err(error) => {
                field.report_error::<()>(error.to_string(), "correct it");
                false
            }
        }
    }

    /// Translates pulsar's Raft keys. `heartbeat_timeout` is the shortest election timeout, the sum of both keys is the
    /// longest, and the heartbeat interval is a tenth of `heartbeat_timeout`.
    fn apply_pulsar_timing(&self, settings: &mut ClusterSettings, given: &mut BTreeSet<&'static str>) {
        let fields = [self.get("raft.heartbeat_timeout"), self.get("raft.election_timeout")];
        let ([Some(first), _] | [None, Some(first)]) = &fields else { return };
        let native_keys = ["timing.raft_heartbeat", "timing.election_min", "timing.election_max"];
        if let Some(other) = native_keys.iter().find(|key| self.get(key).is_some()) {
            first.report_error::<()>(format!("{other} sets the same value"), "keep one of the two");
            return;
        }
        let raft = &mut settings.raft;
        let spread = raft.election_max - raft.election_min;
        let lengths =
            fields.map(|field| field.and_then(|field| field.parse_duration(Millis(10)..=Millis(600_000))));
        let shortest = lengths[0].unwrap_or(raft.election_min);
        if lengths[0].is_some() {
            raft.heartbeat = Millis((shortest.0 / 10).max(1));
        }
        raft.election_min = shortest;
        raft.election_max = shortest + lengths[1].unwrap_or(spread);
        given.extend(native_keys);
    }
}

/// Takes the timings that the file does not set from the profile. `settings` has the shorter ones of earlier releases
/// in their place. Those stay if only they fit the file's own values, so that such a file keeps working.
fn complete_timings(
    settings: ClusterSettings,
    profile: TimingProfile,
    explicit: &BTreeSet<&str>,
) -> ClusterSettings {
    let (terms, raft) = profile.timings();
    let mut completed = settings.clone();
    for (name, timing, value) in [
        ("heartbeat.timeout", &mut completed.terms.lease, terms.lease),
        ("timing.raft_heartbeat", &mut completed.raft.heartbeat, raft.heartbeat),
        ("timing.election_min", &mut completed.raft.election_min, raft.election_min),
        ("timing.election_max", &mut completed.raft.election_max, raft.election_max),
    ] {
        if !explicit.contains(name) {
            *timing = value;
        }
    }
    let fit = |it: &ClusterSettings| (it.validate().is_ok(), it.terms.lease >= it.lease_for_leader_change());
    if fit(&completed) >= fit(&settings) { completed } else { settings }
}
