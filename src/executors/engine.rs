//! This node's record of one engine: its last survey, and the runs whose output is being collected. This module does
//! not call the engine.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_host::ports::{EngineFact, Executor, RunId};
use quorate_model::observation::{ExecutorFact, Unavailable};
use quorate_model::spec::ExecutorKind;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::log_collector::LogCollector;

const POWER_BUTTON_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct TrackedEngine {
    pub(super) executor: Arc<dyn Executor>,
    /// A sync skips a run that is being started, so the end of a start asks for another one.
    pub(super) start_ended: Notify,
    status: Mutex<EngineStatus>,
}

#[derive(Default)]
pub(super) struct EngineStatus {
    /// The last survey of the engine, and when it was made.
    pub(super) fact: Option<(Result<EngineFact, Unavailable>, Instant)>,
    /// The version that the engine reported last, even if it does not answer now.
    pub(super) last_version: String,
    pub(super) log_collectors: BTreeMap<RunId, LogCollector>,
    /// When each run was last asked to stop.
    pub(super) asked_to_stop: BTreeMap<RunId, Instant>,
    /// Since when each container has lacked the process that its engine names.
    pub(super) dead_since: BTreeMap<RunId, Instant>,
    pub(super) last_listed: Option<Instant>,
    /// True if the engine had runs after the last sync. The slot of a stopped run is empty before the run is removed,
    /// and a late removal would kill an installed unit that an operator has started since.
    pub(super) has_runs: bool,
}

impl TrackedEngine {
    pub(super) fn new(executor: Arc<dyn Executor>) -> Self {
        Self { executor, start_ended: Notify::new(), status: Mutex::default() }
    }

    pub(super) fn kind(&self) -> ExecutorKind {
        self.executor.kind()
    }

    pub(super) fn lock_status(&self) -> MutexGuard<'_, EngineStatus> {
        lock(&self.status)
    }

    pub(super) fn was_surveyed(&self) -> bool {
        self.lock_status().fact.is_some()
    }

    /// True if the engine has answered this node process at some time.
    pub(super) fn has_answered(&self) -> bool {
        !self.lock_status().last_version.is_empty()
    }

    /// True if the engine has answered before, and does not now.
    pub(super) fn is_silent(&self) -> bool {
        self.has_answered() && self.check_usable().is_err()
    }

    /// Returns the last survey if the engine is usable, or else the reason why it is not.
    pub(super) fn check_usable(&self) -> Result<EngineFact, Unavailable> {
        match &self.lock_status().fact {
            Some((fact, _)) => fact.clone(),
            None => Err(Unavailable {
                why: format!("{} was not asked yet", self.kind()),
                remedy: "wait a moment".to_owned(),
            }),
        }
    }

    pub(super) fn executor_fact(&self) -> ExecutorFact {
        let (fact, unavailable) = match self.check_usable() {
            Ok(fact) => (fact, None),
            Err(why) => (
                EngineFact { version: self.lock_status().last_version.clone(), ..EngineFact::default() },
                Some(why),
            ),
        };
        let EngineFact { version, mut capabilities, live_migration_host, placement } = fact;
        if placement.no_cgroup_reason.is_some() {
            capabilities.push("never_armed".to_owned());
        }
        ExecutorFact { kind: self.kind(), version, capabilities, live_migration_host, unavailable }
    }

    /// True if a stopping run has to be asked to stop now.
    pub(super) fn should_ask_to_stop(&self, run: &RunId) -> bool {
        let since_request = self.lock_status().asked_to_stop.get(run).map(Instant::elapsed);
        is_stop_request_due(self.kind(), since_request)
    }

    /// Stops all log collectors, because their output will no longer be read.
    pub(super) fn stop_log_collectors(&self) {
        self.lock_status().log_collectors.clear();
    }
}

/// A guest that is still booting misses its power button, so a machine is asked until it is off.
fn is_stop_request_due(kind: ExecutorKind, since_request: Option<Duration>) -> bool {
    since_request.is_none_or(|age| kind == ExecutorKind::Libvirt && age >= POWER_BUTTON_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_machine_is_asked_to_stop_again() {
        assert!(is_stop_request_due(ExecutorKind::Docker, None));
        assert!(!is_stop_request_due(ExecutorKind::Docker, Some(POWER_BUTTON_INTERVAL)));
        assert!(!is_stop_request_due(ExecutorKind::Libvirt, Some(Duration::ZERO)));
        assert!(is_stop_request_due(ExecutorKind::Libvirt, Some(POWER_BUTTON_INTERVAL)));
    }
}
