//! Finds out whether an engine answers, and lets work outlast the times in which it does not.
//!
//! An engine that is paused, overloaded or being restarted has not refused anything. So work that fails meanwhile is
//! attempted again when the engine is back. The planner decides how long an instance may wait for that.

use std::time::Duration;

use quorate_host::ports::EngineFact;
use quorate_host::system::boot_now;
use quorate_model::observation::Unavailable;
use quorate_model::spec::ContainerEngine;
use quorate_model::units::{BootMs, Millis};
use tokio::time::{Instant, sleep, timeout};

use crate::engine::TrackedEngine;
use crate::instances::{Instances, InstancesShared};

pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(4);
/// The survey timeout for an engine that is not known to be usable. On a busy host, Podman needs several seconds.
const FIRST_SURVEY_TIMEOUT: Duration = Duration::from_secs(30);
/// How often waiting work looks at the last survey.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Work that the engine survives in none of these attempts is probably the cause, as a pull that fills its disk.
const MAX_ATTEMPTS: u32 = 4;

pub(super) async fn survey_engine(shared: &InstancesShared, engine: &TrackedEngine) {
    let limit = if engine.check_usable().is_ok() { REPLY_TIMEOUT } else { FIRST_SURVEY_TIMEOUT };
    let asked_at = boot_now();
    let fact = match timeout(limit, engine.executor.survey_engine()).await {
        Ok(fact) => fact,
        Err(_) => Err(explain_silence(engine, &format!("no answer within {} s", limit.as_secs()))),
    };
    update_fact(shared, engine, fact, asked_at);
}

/// Notes that an engine that was usable has not answered a question from this time.
pub(super) fn mark_unavailable(
    shared: &InstancesShared,
    engine: &TrackedEngine,
    why: &str,
    asked_at: BootMs,
) {
    update_fact(shared, engine, Err(explain_silence(engine, why)), asked_at);
}

fn explain_silence(engine: &TrackedEngine, why: &str) -> Unavailable {
    let kind = engine.kind();
    Unavailable {
        why: format!("it does not answer: {why}"),
        remedy: format!("look after {kind} on this node; what it runs is held by the guard meanwhile"),
    }
}

fn update_fact(
    shared: &InstancesShared,
    engine: &TrackedEngine,
    fact: Result<EngineFact, Unavailable>,
    asked_at: BootMs,
) {
    let kind = engine.kind();
    {
        let mut inventory = shared.lock_inventory();
        let outages = inventory.engine_outages.entry(kind).or_default();
        match &fact {
            Ok(_) => outages.note_answer(boot_now()),
            Err(why) => outages.note_silence(asked_at, format!("{kind} cannot be asked: {}", why.why)),
        }
    }
    let changed = {
        let mut status = engine.lock_status();
        let changed = status.fact.as_ref().is_none_or(|(old, _)| *old != fact);
        if let Ok(fact) = &fact {
            status.last_version.clone_from(&fact.version);
        }
        status.fact = Some((fact, Instant::now()));
        changed
    };
    if changed {
        shared.notify_change();
    }
}

/// The beginning of some work that needs an engine.
pub(super) struct EngineWork<'a> {
    shared: &'a InstancesShared,
    engine: &'a TrackedEngine,
    began: BootMs,
    disconnections: u64,
}

impl<'a> EngineWork<'a> {
    pub(super) fn begin(shared: &'a InstancesShared, engine: &'a TrackedEngine) -> Self {
        Self { shared, engine, began: boot_now(), disconnections: engine.executor.count_disconnections() }
    }

    fn measure_silence(&self) -> Millis {
        self.shared.lock_inventory().measure_silence(self.engine.kind(), self.began, boot_now())
    }

    /// True if the engine is known to have been silent, or to have restarted, since the work began.
    pub(super) fn was_interrupted(&self) -> bool {
        self.engine.check_usable().is_err()
            || self.measure_silence() > Millis(0)
            || self.engine.executor.count_disconnections() != self.disconnections
    }

    /// Returns once the work has had this much time in which the engine answered.
    pub(super) async fn wait_for_timeout(&self, limit: Duration) {
        let count_time = || boot_now().duration_since(self.began) - self.measure_silence();
        while Duration::from_millis(count_time().0) < limit {
            sleep(LOOK_INTERVAL).await;
        }
    }
}

/// Returns the first outcome of `attempt` that is a success, or a failure while the engine answered. It does not wait
/// for an engine that has never answered, which is probably not installed.
pub(super) async fn outlast_outages<T, F: Future<Output = Result<T, String>>>(
    shared: &InstancesShared,
    engine: &TrackedEngine,
    attempt: impl Fn() -> F,
) -> Result<T, String> {
    let mut attempts = 0;
    loop {
        while engine.is_silent() {
            sleep(LOOK_INTERVAL).await;
        }
        attempts += 1;
        let work = EngineWork::begin(shared, engine);
        let why = match attempt().await {
            Ok(done) => return Ok(done),
            Err(why) => why,
        };
        // The failure may be the first sign of an outage.
        survey_engine(shared, engine).await;
        if attempts == MAX_ATTEMPTS || !engine.has_answered() || !work.was_interrupted() {
            return Err(why);
        }
        tracing::info!(%why, "{} was interrupted, so its work will be attempted again", engine.kind());
    }
}

impl Instances {
    /// Attempts some work until it succeeds, or fails while this engine answers.
    pub async fn outlast_outages<T, F: Future<Output = Result<T, String>>>(
        &self,
        engine: ContainerEngine,
        attempt: impl Fn() -> F,
    ) -> Result<T, String> {
        match self.find_container_engine(engine) {
            Some(engine) => outlast_outages(&self.shared, engine, attempt).await,
            None => attempt().await,
        }
    }

    /// True if this engine has answered before, and does not now.
    pub fn is_engine_silent(&self, engine: ContainerEngine) -> bool {
        self.find_container_engine(engine).is_some_and(TrackedEngine::is_silent)
    }

    pub(super) fn find_container_engine(&self, engine: ContainerEngine) -> Option<&TrackedEngine> {
        self.shared.engines.iter().find(|tracked| tracked.kind() == engine.executor_kind())
    }
}
