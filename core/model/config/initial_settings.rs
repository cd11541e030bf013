//! Reads the cluster settings in a node's file, including the keys of its predecessor, pulsar.

use std::collections::BTreeSet;

use crate::config::parse::ConfigFile;
use crate::settings::{ClusterSettings, SETTING_NAMES, SettingsError, read_setting};
use crate::units::Millis;

impl ConfigFile<'_> {
    /// The cluster settings, and the names of those that the file sets.
    pub(super) fn parse_settings(&self) -> (ClusterSettings, BTreeSet<&'static str>) {
        let mut settings = ClusterSettings::default();
        let mut given = BTreeSet::new();
        if self.apply_setting("timing.profile", &mut settings) {
            given.extend(
                SETTING_NAMES
                    .iter()
                    .filter(|name| name.starts_with("timing.") || name.starts_with("heartbeat.")),
            );
        }
        self.apply_pulsar_timing(&mut settings, &mut given);
        for name in SETTING_NAMES {
            if self.apply_setting(name, &mut settings) {
                given.insert(name);
            }
        }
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
