//! Tests that the data stored by each release are read, applied and written exactly as that release did. Each release's
//! own code wrote the recordings beside this file (tests/parts/released-log.sh), and they never change. A change that
//! breaks them also breaks running clusters.

mod format;

use std::collections::BTreeSet;

use format::{Log, Outcome, Released};
use quorate_formats::spec::RunDigest;
use quorate_model::ids::Revision;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{OnFailure, SpecDefaults, parse_services};
use quorate_state::command::{Command, OperationStep};
use quorate_state::{State, codec};
use xxhash_rust::xxh3::xxh3_64;

/// A release that has a recording.
struct Release {
    name: &'static str,
    level: FeatureLevel,
    /// The number of command kinds that the release knew. The kinds of later releases are numbered after them.
    commands: u8,
    /// The number of kinds of operation steps that the release knew.
    steps: u8,
    files: Recording,
}

/// The files that a release recorded.
struct Recording {
    logs: &'static [u8],
    service_files: &'static str,
    /// The digests that the release computed for each service in those files.
    service_digests: &'static str,
}

macro_rules! recording_in {
    ($folder:literal) => {
        Recording {
            logs: include_bytes!(concat!($folder, "/released.log")),
            service_files: include_str!(concat!($folder, "/services.yaml")),
            service_digests: include_str!(concat!($folder, "/services.txt")),
        }
    };
}

static RELEASES: [Release; 13] = [
    Release { name: "0.1", level: FeatureLevel(3), commands: 29, steps: 12, files: recording_in!(".") },
    Release { name: "0.2", level: FeatureLevel::V0_2, commands: 33, steps: 12, files: recording_in!("0.2") },
    Release { name: "0.3", level: FeatureLevel::V0_3, commands: 40, steps: 12, files: recording_in!("0.3") },
    Release { name: "0.4", level: FeatureLevel::V0_4, commands: 47, steps: 16, files: recording_in!("0.4") },
    Release { name: "0.5", level: FeatureLevel::V0_5, commands: 53, steps: 16, files: recording_in!("0.5") },
    Release { name: "0.6", level: FeatureLevel::V0_6, commands: 55, steps: 16, files: recording_in!("0.6") },
    Release { name: "0.7", level: FeatureLevel::V0_7, commands: 57, steps: 16, files: recording_in!("0.7") },
    Release { name: "0.8", level: FeatureLevel::V0_8, commands: 59, steps: 16, files: recording_in!("0.8") },
    Release { name: "0.9", level: FeatureLevel::V0_9, commands: 60, steps: 16, files: recording_in!("0.9") },
    Release {
        name: "0.10",
        level: FeatureLevel::V0_10,
        commands: 60,
        steps: 16,
        files: recording_in!("0.10"),
    },
    Release {
        name: "0.11",
        level: FeatureLevel::V0_11,
        commands: 61,
        steps: 16,
        files: recording_in!("0.11"),
    },
    Release {
        name: "0.12",
        level: FeatureLevel::V0_12,
        commands: 64,
        steps: 16,
        files: recording_in!("0.12"),
    },
    Release {
        name: "0.13",
        level: FeatureLevel::V0_13,
        commands: 72,
        steps: 16,
        files: recording_in!("0.13"),
    },
];

impl Release {
    fn read_logs(&self) -> Released {
        postcard::from_bytes(self.files.logs).unwrap()
    }
}

/// Applies a log as a node does, and compares each entry's outcome with the recorded one.
fn replay(name: &str, log: &Log, proposals: &[&[u8]]) -> State {
    let mut state = State::empty();
    for (entry, revision) in log.entries.iter().zip(1..) {
        let entry_proposals: Vec<&[u8]> = entry.proposals.iter().map(|at| proposals[*at as usize]).collect();
        let (answers, applied) = state.apply_encoded(Revision(revision), &entry_proposals);
        let outcome = Outcome::of(&state, &answers, &applied);
        if outcome != entry.outcome {
            let read: Vec<_> = entry_proposals.iter().map(|bytes| codec::decode_proposal(bytes)).collect();
            panic!(
                "revision {revision} of {name} is the first to differ\nrecorded {:?}\nnow      {outcome:?}\n\
                 proposals {read:#?}\nnow {applied:#?}",
                entry.outcome
            );
        }
    }
    state
}

#[test]
fn every_entry_of_a_released_log_leads_to_the_same_state_answers_and_events() {
    for release in &RELEASES {
        let released = release.read_logs();
        let proposals: Vec<&[u8]> = released.proposals.iter().map(|bytes| bytes.as_slice()).collect();
        let mut recoveries = 0;
        for log in &released.logs {
            let name = format!("{:?} of release {}", log.name, release.name);
            let state = replay(&name, log, &proposals);
            let stored = codec::decode_state(&log.stored).unwrap();
            // The hash does not cover the events that State keeps.
            assert!(state.events == stored.events, "{name} keeps other events");
            assert!(state == stored, "{name} ends in another State");
            assert!(codec::encode_state(&stored) == log.stored.as_slice(), "{name} is written otherwise");
            assert_eq!(stored.level, release.level, "{name}");
            recoveries += u32::from(state.cluster.recovery.is_some());
        }
        assert!(recoveries > 0, "no log of release {} has a recovery", release.name);
    }
}

#[test]
fn every_release_before_this_one_is_recorded() {
    for level in (FeatureLevel::FIRST.0..FeatureLevel::NEWEST.0).map(FeatureLevel) {
        let name = level.first_release();
        assert!(
            RELEASES.iter().any(|release| release.name == name && release.level == level),
            "record release {name} with tests/parts/released-log.sh"
        );
    }
}

#[test]
fn released_proposals_of_every_kind_are_written_as_they_were_read() {
    // Each release's recording must contain every kind that the earlier recordings lack.
    let mut commands = BTreeSet::new();
    let mut steps = BTreeSet::new();
    for release in &RELEASES {
        for bytes in release.read_logs().proposals {
            let proposal = codec::decode_proposal(&bytes).unwrap();
            assert!(
                codec::encode_proposal(&proposal) == bytes.as_slice(),
                "{proposal:?} is written otherwise"
            );
            commands.insert(kind(&proposal.command));
            if let Command::Advance { step, .. } = &proposal.command {
                steps.insert(kind::<OperationStep>(step));
            }
        }
        assert_eq!(commands, (0..release.commands).collect(), "kinds of commands up to {}", release.name);
        // These two steps are never proposed: `apply` derives them from the command that steers a rollout.
        let unproposed = [OperationStep::Pause, OperationStep::Resume].map(|step| kind(&step));
        let proposed = (0..release.steps).filter(|step| !unproposed.contains(step));
        assert_eq!(steps, proposed.collect(), "kinds of steps up to {}", release.name);
    }
}

/// Returns the number of a variant in its stored form.
fn kind<T: serde::Serialize>(value: &T) -> u8 {
    codec::encode(value)[1]
}

#[test]
fn a_cluster_from_before_rollbacks_holds_a_failed_rollout() {
    for release in RELEASES.iter().filter(|release| release.level < FeatureLevel::V0_4) {
        for log in release.read_logs().logs {
            assert_eq!(codec::decode_state(&log.stored).unwrap().on_failure, OnFailure::Hold);
        }
    }
}

#[test]
fn released_service_files_mean_the_same_and_run_alike() {
    for release in &RELEASES {
        let specs = parse_services(release.files.service_files, &SpecDefaults::default()).unwrap();
        let recorded = release.files.service_digests;
        for (spec, line) in specs.iter().zip(recorded.lines()) {
            let [name, runs, whole] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
            assert_eq!(spec.name.as_str(), name);
            let digest = format!("{:016x}", spec.run_digest());
            assert_eq!(digest, runs, "what runs of {name} of release {} would be replaced", release.name);
            // The first release did not record that a file names the default signal, and passes that flag on unread.
            let names_sigterm = spec.stop.names_sigterm && release.level > FeatureLevel::FIRST;
            let mut as_stored = spec.clone();
            as_stored.stop.names_sigterm = names_sigterm;
            let stored = codec::encode(&quorate_formats::stored::Stored(&as_stored));
            assert_eq!(format!("{:016x}", xxh3_64(&stored)), whole, "release {}: {spec:#?}", release.name);
        }
        assert_eq!(specs.len(), recorded.lines().count());
    }
}
