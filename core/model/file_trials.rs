//! How a new version of a configuration is tried on a running instance, and what the instance returns to if it fails.
//!
//! A check cannot tell whether a program will load a file: `haproxy -c` binds no port. So each version is on trial until
//! the instance has stayed healthy with it. The way back is the last *source* that passed, not the file made from it,
//! because a proxy has to keep following the catalogue while a newer template is refused.

use serde::{Deserialize, Serialize};

use crate::ids::Version;
use crate::spec::{ConfigUse, OnChange, ServiceSpec};
use crate::units::Millis;

const SHORTEST_TRIAL: Millis = Millis(2_000);
const LONGEST_TRIAL: Millis = Millis(10_000);

/// For each configuration that is tried before it counts: its stored version, or its text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSources(Vec<Option<(u64, Option<String>)>>);

impl FileSources {
    /// Identifies these sources in reports. It reveals nothing about a secret, which is always a stored version.
    pub fn digest(&self) -> u64 {
        postcard::to_vec(self).map_or(0, |bytes| xxhash_rust::xxh3::xxh3_64(&bytes))
    }
}

fn is_tried(config: &ConfigUse) -> bool {
    !config.is_plain() && matches!(config.on_change, OnChange::Rewrite(_))
}

impl ServiceSpec {
    /// The sources of the files that are rendered or checked while an instance runs, if there are any.
    pub fn file_sources(&self) -> Option<FileSources> {
        let configs = &self.assets.configs;
        let read = |config: &ConfigUse| is_tried(config).then(|| (config.version, config.text.clone()));
        (self.job.is_none() && configs.iter().any(is_tried))
            .then(|| FileSources(configs.iter().map(read).collect()))
    }

    /// The configurations with other sources, which have to come from a spec with the same run digest.
    pub fn configs_from(&self, sources: &FileSources) -> Vec<ConfigUse> {
        let mut configs = self.assets.configs.clone();
        for (config, source) in configs.iter_mut().zip(&sources.0).filter(|(config, _)| is_tried(config)) {
            if let Some((version, text)) = source {
                config.version = *version;
                config.text.clone_from(text);
            }
        }
        configs
    }

    /// The names of those files, for a message.
    pub fn name_tried_files(&self) -> String {
        Vec::from_iter(self.assets.configs.iter().filter(|it| is_tried(it)).map(|it| it.name.as_str()))
            .join(", ")
    }

    /// How long an instance has to stay healthy after it was told of new files: long enough for its check to fail.
    pub fn file_trial_time(&self) -> Millis {
        let checked = self.health.check.as_ref().map_or(Millis(0), |check| {
            Millis(check.interval.0.saturating_mul(check.failures.into())) + check.timeout
        });
        checked.clamp(SHORTEST_TRIAL, LONGEST_TRIAL)
    }
}

/// How far an instance is with the newest sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FilesStage {
    /// Another instance tries them first.
    Waiting,
    /// The instance has them, and is being watched.
    Trying,
    /// The instance has taken them.
    Loaded,
    /// They could not be rendered, failed their check, or were not loaded. The instance keeps earlier ones.
    Refused,
}

/// What a node reports about the files of one instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesReport {
    /// The digest of the newest sources that the node knows.
    pub sources: u64,
    /// The version of the service that named them. A refusal does not outlast it.
    pub version: Version,
    pub stage: FilesStage,
}

/// Sources that an instance has, and that have not passed yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTrial {
    pub sources: FileSources,
    /// True if they were given to a running instance, false if it started with them.
    pub is_reload: bool,
}

/// Sources that a running instance did not take. They are not tried again until the service has a new version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct FileRefusal {
    sources: u64,
    version: Version,
    why: String,
}

/// What a node remembers about the files of one slot, also across reboots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileHistory {
    /// The run digest of the spec that all of this is about.
    pub run_digest: u64,
    /// The sources that passed last.
    pub loaded: Option<FileSources>,
    pub trial: Option<FileTrial>,
    refusal: Option<FileRefusal>,
}

impl FileHistory {
    /// Returns this history if it is about the spec with this run digest, or else an empty one.
    #[must_use]
    pub fn for_spec(self, run_digest: u64) -> Self {
        if self.run_digest == run_digest { self } else { Self { run_digest, ..Self::default() } }
    }

    pub fn explain_refusal(&self, sources: &FileSources, version: Version) -> Option<&str> {
        let refusal = self.refusal.as_ref()?;
        (refusal.version == version && refusal.sources == sources.digest()).then_some(refusal.why.as_str())
    }

    pub fn pass_trial(&mut self) {
        if let Some(trial) = self.trial.take() {
            self.refusal.take_if(|refusal| refusal.sources == trial.sources.digest());
            self.loaded = Some(trial.sources);
        }
    }

    pub fn fail_trial(&mut self, version: Version, why: String) {
        if let Some(trial) = self.trial.take() {
            self.refusal = Some(FileRefusal { sources: trial.sources.digest(), version, why });
        }
    }

    /// Lists the sources for a start, of which the first that renders and passes its check is used. After a failed run
    /// the order is the opposite of that run's, because the earlier sources may be the ones that no longer work.
    ///
    /// `earlier` are the other sources in the service's history, newest first. They serve a node that has never run it.
    pub fn choose_for_start(
        &mut self,
        wanted: FileSources,
        version: Version,
        restart: u32,
        mut earlier: Vec<FileSources>,
    ) -> Vec<FileSources> {
        let failed = self.trial.clone().filter(|_| restart > 0);
        if failed.as_ref().is_some_and(|trial| trial.is_reload && trial.sources == wanted) {
            self.fail_trial(version, "files: it failed after it was given the new ones".to_owned());
        }
        self.trial = None;
        if let Some(loaded) = &self.loaded {
            earlier = Vec::from_iter((*loaded != wanted).then(|| loaded.clone()));
        } else if !earlier.is_empty() {
            let failed_ones = restart as usize / 2 % earlier.len();
            earlier.rotate_left(failed_ones);
        }
        let goes_back = failed
            .map_or_else(|| self.explain_refusal(&wanted, version).is_some(), |it| it.sources == wanted);
        earlier.insert(if goes_back { earlier.len() } else { 0 }, wanted);
        earlier
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Version = Version(1);

    fn sources(version: u64) -> FileSources {
        FileSources(vec![Some((version, None))])
    }

    /// Starts with version 9 wanted and 8 and 7 in the history, and returns the version that is tried.
    fn start(history: &mut FileHistory, version: Version, restart: u32) -> u64 {
        let chosen =
            history.choose_for_start(sources(9), version, restart, vec![sources(8), sources(7)]).remove(0);
        history.trial = Some(FileTrial { sources: chosen.clone(), is_reload: false });
        chosen.0[0].as_ref().unwrap().0
    }

    #[test]
    fn a_reload_that_kills_the_instance_is_not_repeated_until_the_service_is_restarted() {
        let trial = Some(FileTrial { sources: sources(9), is_reload: true });
        let mut history = FileHistory { loaded: Some(sources(5)), trial, ..FileHistory::default() };
        assert_eq!(start(&mut history, FIRST, 1), 5);
        history.pass_trial();
        assert!(history.explain_refusal(&sources(9), FIRST).is_some());
        assert_eq!(start(&mut history, FIRST, 0), 5, "after a reboot");
        assert_eq!(start(&mut history, Version(2), 0), 9);
    }

    #[test]
    fn failed_starts_alternate_between_the_newest_sources_and_earlier_ones() {
        let mut history = FileHistory::default();
        assert_eq!([0, 1, 2, 3, 4].map(|restart| start(&mut history, FIRST, restart)), [9, 8, 9, 7, 9]);
        history.pass_trial();
        assert_eq!([5, 6].map(|restart| start(&mut history, FIRST, restart)), [9, 9], "these have worked");
    }
}
