//! Looks up which instances can be live-migrated, and which engine migrates them. Does not migrate anything itself.

use std::sync::Arc;

use anyhow::Context;
use quorate_host::ports::{LiveMigrator, RunId};
use quorate_model::ids::InstanceId;
use quorate_model::observation::InstancePhase;
use quorate_model::spec::{ExecutorKind, MachineNetwork, ServiceSpec};

use crate::Instances;

impl Instances {
    /// The name that distinguishes this node's instances from all others in the same engine.
    pub fn owner(&self) -> &str {
        &self.shared.owner
    }

    /// Every engine here that supports live migration.
    pub fn live_migrators(&self) -> impl Iterator<Item = &dyn LiveMigrator> {
        self.shared.engines.iter().filter_map(|engine| engine.executor.live_migrator())
    }

    pub fn live_migrator(&self, kind: ExecutorKind) -> anyhow::Result<&dyn LiveMigrator> {
        let engine = self.shared.engines.iter().find(|engine| engine.kind() == kind);
        let migrator = engine.and_then(|engine| engine.executor.live_migrator());
        migrator.with_context(|| format!("nothing of {kind} is moved on this node while it runs"))
    }

    /// False if libvirt is unusable, which is reported by itself.
    pub async fn lacks_machine_network(&self, network: &MachineNetwork) -> bool {
        let found = self.shared.engines.iter().find(|engine| engine.kind() == ExecutorKind::Libvirt);
        let Some(engine) = found.filter(|engine| engine.check_usable().is_ok()) else { return false };
        engine.executor.lacks_machine_network(network).await
    }

    /// The uid that this kind of engine runs as, if it differs from the node's.
    pub fn run_account(&self, kind: ExecutorKind) -> Option<u32> {
        self.shared.engines.iter().find(|engine| engine.kind() == kind)?.executor.run_account()
    }

    /// The phase of an instance as reported by the guard. Fails if the guard has not reported yet.
    pub fn instance_phase(&self, id: &InstanceId) -> anyhow::Result<Option<InstancePhase>> {
        let inventory = self.shared.lock_inventory();
        inventory.updated_at.context("the guard was not asked yet")?;
        let report = inventory.slots.get(&id.slot).and_then(|slot| slot.instance.as_ref());
        Ok(report.filter(|report| report.id == *id).map(|report| report.phase.clone()))
    }

    /// Returns the current run of a running instance, and the spec that it was started with.
    pub fn current_run(&self, id: &InstanceId) -> Option<(RunId, Arc<ServiceSpec>)> {
        let inventory = self.shared.lock_inventory();
        let report = inventory.slots.get(&id.slot)?.instance.as_ref()?;
        let spec = inventory.starts.get(id)?.spec.clone();
        (report.id == *id && report.phase == InstancePhase::Running)
            .then(|| (RunId { instance: id.clone(), restart: report.restarts }, spec))
    }
}
