//! This node's record of one engine: its last survey, and the runs whose output is being collected. This module does
//! not call the engine.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_host::lock::lock;
use quorate_host::ports::{EngineFact, Executor, RunId};
use quorate_model::observation::{ExecutorFact, Unavailable};
use quorate_model::spec::ExecutorKind;
use tokio::time::Instant;

use crate::log_collector::LogCollector;

pub(super) struct TrackedEngine {
    pub(super) executor: Arc<dyn Executor>,
    status: Mutex<EngineStatus>,
}

#[derive(Default)]
pub(super) struct EngineStatus {
    /// The last survey of the engine, and when it was made.
    pub(super) fact: Option<(Result<EngineFact, Unavailable>, Instant)>,
    /// The version that the engine reported last, even if it does not answer now.
    pub(super) last_version: String,
    pub(super) log_collectors: BTreeMap<RunId, LogCollector>,
    pub(super) asked_to_stop: Vec<RunId>,
    /// Since when each container has lacked the process that its engine names.
    pub(super) dead_since: BTreeMap<RunId, Instant>,
    pub(super) last_listed: Option<Instant>,
    /// True if the engine had runs after the last sync. The slot of a stopped run is empty before the run is removed,
    /// and a late removal would kill an installed unit that an operator has started since.
    pub(super) has_runs: bool,
}

impl TrackedEngine {
    pub(super) fn new(executor: Arc<dyn Executor>) -> Self {
        Self { executor, status: Mutex::default() }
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

    /// Stops all log collectors, because their output will no longer be read.
    pub(super) fn stop_log_collectors(&self) {
        self.lock_status().log_collectors.clear();
    }
}
