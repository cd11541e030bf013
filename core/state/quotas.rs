//! What keys and specs cost in memory, and the quotas on them. The node that is asked checks a write before it proposes
//! it. `apply` knows nothing of these quotas, so a log replays the same, and a State beyond them stays usable. For the
//! same reason, the cost of a record can be corrected without a new feature level.

use std::collections::BTreeMap;

use quorate_formats::stored::Stored;
use quorate_model::ids::ServiceName;
use quorate_model::spec::{ServiceSpec, UnitSource, UnitWorkload, Workload};

use crate::command::Command;
use crate::{RecordTable, Rejection, ServiceRecord, State, codec, limits};

/// The memory that a key takes besides its bytes and those of its value: its record, four allocations and a share of the
/// map's nodes.
const KEY_OVERHEAD_BYTES: u64 = 320;
/// The memory that a spec takes besides its stored form: its struct, and the first nodes of its maps.
const SPEC_OVERHEAD_BYTES: u64 = 1_024;
/// The same for each item of a list or a map in a spec.
const ITEM_OVERHEAD_BYTES: u64 = 96;

impl State {
    /// The memory that the key-value store takes, as `kv.quota_mib` counts it.
    pub fn kv_memory_bytes(&self) -> u64 {
        self.cluster.kv_bytes + self.kv.len() as u64 * KEY_OVERHEAD_BYTES
    }

    /// Refuses a put that would take the store beyond its quota. `pending` is the growth by earlier puts of the same
    /// batch, and the growth by this one is added to it.
    pub fn check_kv_quota(&self, command: &Command, pending: &mut u64) -> Result<(), Rejection> {
        let Command::KvPut { key, value, .. } = command else { return Ok(()) };
        let growth = match self.kv.get(key) {
            Some(old) => value.len().saturating_sub(old.value.len()) as u64,
            None => new_key_bytes(key, value),
        };
        let quota = self.cluster.settings.kv_quota_bytes;
        if growth > 0 && self.kv_memory_bytes() + *pending + growth > quota {
            return Err(Rejection::Limit {
                what: format!("bytes of all keys and values, with {KEY_OVERHEAD_BYTES} more for each key,"),
                limit: quota,
                remedy: "delete keys, or raise kv.quota_mib".into(),
            });
        }
        *pending += growth;
        Ok(())
    }

    /// True if these puts fit even if every key is new. Unlike [`Self::check_kv_quota`], this looks up no key.
    pub fn has_room_for_new_keys<'a>(&self, commands: impl Iterator<Item = &'a Command>) -> bool {
        let sizes = commands.filter_map(|command| {
            let Command::KvPut { key, value, .. } = command else { return None };
            Some(new_key_bytes(key, value))
        });
        self.kv_memory_bytes() + sizes.sum::<u64>() <= self.cluster.settings.kv_quota_bytes
    }
}

fn new_key_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + KEY_OVERHEAD_BYTES
}

/// Sums up the memory of all specs. It measures only the services that changed since it was last asked.
#[derive(Debug, Default)]
pub struct SpecMeter {
    measured: RecordTable<ServiceName, ServiceRecord>,
    bytes: u64,
}

impl SpecMeter {
    /// The memory that all services and jobs take, with their remembered versions.
    pub fn measure(&mut self, state: &State) -> u64 {
        for name in state.services.changed_keys(&self.measured) {
            let [old, new] =
                [&self.measured, &state.services].map(|all| all.get(name).map_or(0, service_bytes));
            self.bytes = self.bytes + new - old;
        }
        self.measured = state.services.clone();
        self.bytes
    }

    /// Refuses deploys that would take the specs beyond `quota`. A deploy that makes a spec smaller is always taken.
    pub fn check_quota(&mut self, state: &State, commands: &[&Command], quota: u64) -> Result<(), Rejection> {
        let specs = commands.iter().flat_map(|command| match command {
            Command::Deploy { spec } => std::slice::from_ref(spec),
            Command::DeployServices { specs }
            | Command::DeployWithData { specs, .. }
            | Command::DeployClone { specs, .. }
            | Command::DeployRelease { specs, .. } => specs.as_slice(),
            _ => &[],
        });
        let growth: u64 = specs.map(|spec| deploy_growth(state, spec)).sum();
        if growth > 0 && self.measure(state) + growth > quota {
            return Err(Rejection::Limit {
                what: "bytes of all services and jobs, with their earlier versions,".to_owned(),
                limit: quota,
                remedy: "delete some, move large values into configurations or artifacts, or raise limits.specs_mib in \
                         the nodes' files"
                    .into(),
            });
        }
        Ok(())
    }
}

fn deploy_growth(state: &State, spec: &ServiceSpec) -> u64 {
    let new = spec_bytes(spec);
    let Some(record) = state.services.get(&spec.name) else { return 2 * new };
    let current = spec_bytes(&record.spec);
    if new < current || *record.spec == *spec {
        return 0;
    }
    let dropped = record.versions.get(limits::VERSIONS - 1).map_or(0, |oldest| spec_bytes(&oldest.spec));
    (2 * new).saturating_sub(current + dropped)
}

/// The current spec counts twice, because a State that was read from a snapshot shares nothing with its versions.
fn service_bytes(record: &ServiceRecord) -> u64 {
    spec_bytes(&record.spec) + record.versions.iter().map(|known| spec_bytes(&known.spec)).sum::<u64>()
}

fn spec_bytes(spec: &ServiceSpec) -> u64 {
    let of_workload = match &spec.workload {
        Workload::Process(it) => it.command.len(),
        Workload::Container(it) => {
            it.command.len() + it.entrypoint.len() + it.labels.len() + it.mounts.len() + it.ports.len()
        }
        Workload::Unit(UnitWorkload { source: UnitSource::Transient { command, .. }, .. }) => command.len(),
        Workload::Unit(_) | Workload::Machine(_) => 0,
    };
    let items = of_workload
        + spec.workload.environment().map_or(0, BTreeMap::len)
        + spec.labels.len()
        + spec.placement.constraints.len()
        + spec.placement.affinity.len();
    codec::encode(&Stored(spec)).len() as u64 + SPEC_OVERHEAD_BYTES + items as u64 * ITEM_OVERHEAD_BYTES
}
