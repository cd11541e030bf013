//! How the fields of [`State`] are stored. The first fields are those of release 0.1, and every other one is a section. A
//! section's row decides how it is stored and hashed, and a change of any section wakes the control loop.

use std::sync::Arc;

use quorate_model::data::MaxLoss;
use quorate_model::encoding::{ReadError, WriteError};
use quorate_model::level::FeatureLevel;
use quorate_model::patience::IsolationDefault;
use quorate_model::spec::OnFailure;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::incident::Incident;
use crate::table::hash_of;
use crate::{ClusterBackup, RebuildRecord, RecordTable, SecretChange, State};

/// The part of a State with which every snapshot begins.
pub(crate) struct FirstFields<S>(pub(crate) S);

/// One row of the table.
pub(crate) struct Section {
    /// Identifies the section in a snapshot. A tag is never reused.
    pub(crate) tag: u32,
    pub(crate) is_written: fn(&State) -> bool,
    pub(crate) encode: fn(&State) -> Result<Vec<u8>, WriteError>,
    pub(crate) decode: fn(&mut State, &[u8]) -> Result<(), ReadError>,
    hash: fn(&State) -> u64,
}

/// When a snapshot contains a section. A release refuses a snapshot with a section that it does not know.
enum Written {
    /// As soon as the cluster has this level.
    From(FeatureLevel),
    /// Only while the field differs from its initial value.
    IfUsed,
}

macro_rules! sections {
    (first: $($first:ident),*; $($tag:literal $field:ident $written:expr,)*) => {
        impl Serialize for FirstFields<&State> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                ($(&self.0.$first),*).serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for FirstFields<State> {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let ($($first),*) = Deserialize::deserialize(deserializer)?;
                Ok(Self(State { $($first,)* ..State::default() }))
            }
        }

        pub(crate) const SECTIONS: &[Section] = &[$(Section {
            tag: $tag,
            is_written: |state| match $written {
                Written::From(level) => state.level >= level,
                Written::IfUsed => state.level > FeatureLevel::FIRST && state.$field.is_used(),
            },
            encode: |state| postcard::to_vec(&state.$field),
            decode: |state, bytes| postcard::from_bytes(bytes).map(|value| state.$field = value),
            hash: |state| state.$field.section_hash(),
        }),*];

        // This pattern has no `..`, so a field of State without a row does not compile.
        const _: fn(&State) = |State { $($first: _,)* scope: _, $($field: _),* }| {};
    };
}

sections! {
    first: revision, cluster, nodes, services, slots, operations, kv, clients, events;
    1 level Written::IfUsed,
    2 runs Written::IfUsed,
    3 purges Written::IfUsed,
    4 tokens Written::IfUsed,
    5 secret_change Written::IfUsed,
    6 requires_encryption Written::IfUsed,
    7 rollouts Written::From(FeatureLevel::V0_4),
    8 on_failure Written::From(FeatureLevel::V0_4),
    9 groups Written::From(FeatureLevel::V0_4),
    10 backups Written::From(FeatureLevel::V0_4),
    11 incident Written::From(FeatureLevel::V0_4),
    12 silences Written::From(FeatureLevel::V0_4),
    13 jobs Written::From(FeatureLevel::V0_5),
    14 open_runs Written::From(FeatureLevel::V0_5),
    15 past_runs Written::From(FeatureLevel::V0_5),
    16 followers Written::From(FeatureLevel::V0_5),
    17 run_limits Written::From(FeatureLevel::V0_5),
    18 sessions Written::From(FeatureLevel::V0_5),
    19 configs Written::From(FeatureLevel::V0_5),
    20 artifacts Written::From(FeatureLevel::V0_5),
    21 delegated Written::IfUsed,
    22 data Written::From(FeatureLevel::V0_6),
    23 max_loss Written::From(FeatureLevel::V0_6),
    26 referrers Written::IfUsed,
    27 node_slots Written::IfUsed,
    74 reduced_sizes Written::IfUsed,
    131 moved_pins Written::IfUsed,
    132 lone_restores Written::IfUsed,
    28 holds Written::IfUsed,
    40 primaries Written::IfUsed,
    38 rebalancing Written::IfUsed,
    29 ports Written::IfUsed,
    39 former_services Written::IfUsed,
    53 clones Written::IfUsed,
    45 standbys Written::IfUsed,
    54 copy_trust Written::IfUsed,
    119 copy_histories Written::IfUsed,
    55 missed_writes Written::IfUsed,
    58 former_data Written::IfUsed,
    57 restore_requests Written::IfUsed,
    78 restores Written::IfUsed,
    117 step_histories Written::IfUsed,
    60 stacks Written::IfUsed,
    141 database_versions Written::IfUsed,
    140 project_databases Written::IfUsed,
    61 backup_requests Written::IfUsed,
    63 data_backups Written::IfUsed,
    123 backup_moments Written::IfUsed,
    139 backup_databases Written::IfUsed,
    64 incident_ledger Written::IfUsed,
    75 cluster_backup Written::IfUsed,
    76 rebuild Written::IfUsed,
    77 lost_data Written::IfUsed,
    47 on_isolation Written::IfUsed,
    86 exec_role Written::IfUsed,
    87 woken_stacks Written::IfUsed,
    48 patience Written::IfUsed,
    33 address_range Written::IfUsed,
    34 drawn_addresses Written::IfUsed,
    35 names Written::IfUsed,
    41 slot_pairs Written::IfUsed,
    42 releases Written::IfUsed,
    43 candidates Written::IfUsed,
    108 release_trials Written::IfUsed,
    150 release_backups Written::IfUsed,
    151 data_rollbacks Written::IfUsed,
    93 plain_texts Written::IfUsed,
    98 value_rollbacks Written::IfUsed,
    99 reserved_variables Written::IfUsed,
    160 project_clones Written::IfUsed,
    161 rehearsals Written::IfUsed,
    162 proofs Written::IfUsed,
    163 proof_schedule Written::IfUsed,
}

impl State {
    /// The combined hash of all sections. It is 0 while none is used, so that release 0.1 computes the same hash of State.
    pub(crate) fn sections_hash(&self) -> u64 {
        SECTIONS.iter().fold(0, |sum, section| sum ^ (section.hash)(self).rotate_left(section.tag - 1))
    }

    /// A hash of everything that decisions and views depend on. It leaves out the key-value store and the remembered
    /// answers, so that writing a key does not wake the control loop.
    pub fn decision_hash(&self) -> u64 {
        let tables = [self.nodes.hash(), self.services.hash(), self.slots.hash(), self.operations.hash()];
        let others = [self.cluster.settings_changed.0, self.sections_hash()];
        tables.into_iter().chain(others).fold(0, |sum, hash| xxh3_64_with_seed(&hash.to_le_bytes(), sum))
    }
}

trait SectionValue {
    /// Returns 0 for the initial value. Nodes of different releases compare these hashes, so none may ever change.
    fn section_hash(&self) -> u64;

    fn is_used(&self) -> bool {
        self.section_hash() != 0
    }
}

impl<K: Ord + Clone + Serialize, V: Clone + Serialize> SectionValue for RecordTable<K, V> {
    fn section_hash(&self) -> u64 {
        self.hash()
    }

    fn is_used(&self) -> bool {
        !self.is_empty()
    }
}

macro_rules! section_hashes {
    ($($type:ty: |$value:ident| $hash:expr,)*) => {$(
        impl SectionValue for $type {
            fn section_hash(&self) -> u64 {
                let $value = self;
                $hash
            }
        }
    )*};
}

section_hashes! {
    FeatureLevel: |level| if *level == FeatureLevel::FIRST { 0 } else { hash_of(level) },
    Option<SecretChange>: |change| change.as_ref().map_or(0, hash_of),
    Option<Arc<Incident>>: |incident| incident.as_ref().map_or(0, |incident| incident.step),
    // The ledger changes only together with the step of the incident.
    Option<Arc<crate::incident_ledger::IncidentLedger>>: |ledger| u64::from(ledger.is_some()),
    Option<quorate_model::names::AddressRange>: |range| range.as_ref().map_or(0, hash_of),
    Arc<ClusterBackup>: |backup| if **backup == ClusterBackup::default() { 0 } else { hash_of(backup) },
    Option<Arc<RebuildRecord>>: |rebuild| rebuild.as_ref().map_or(0, hash_of),
    Option<Arc<crate::ProofSchedule>>: |setting| setting.as_ref().map_or(0, hash_of),
    u64: |count| if *count == 0 { 0 } else { hash_of(count) },
    bool: |is_on| u64::from(*is_on),
    Option<quorate_model::access::Role>: |role| role.as_ref().map_or(0, hash_of),
    OnFailure: |choice| u64::from(*choice == OnFailure::RollBack),
    IsolationDefault: |value| u64::from(*value == IsolationDefault::Auto),
    MaxLoss: |max_loss| u64::from(*max_loss == MaxLoss::Nothing),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_in_a_section_wakes_the_control_loop_and_a_key_does_not() {
        let mut state = State::empty();
        let before = state.decision_hash();
        state.revision.0 += 1;
        state.cluster.kv_bytes += 10;
        assert_eq!(state.decision_hash(), before);
        state.run_limits.insert("nightly".parse().unwrap(), 2);
        assert_ne!(state.decision_hash(), before);
    }
}
