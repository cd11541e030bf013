//! Follows the `HEALTHCHECK` of an image while its container starts.
//!
//! Docker probes for the first time after a whole interval, which is 30 s by default, and a move or a rollout would wait
//! that long. So the node runs the check's command itself until it passes once. Failures count only if the engine finds
//! them. An engine may also never probe, as Podman without systemd; the node then gives the verdict when the check's time is over.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_model::observation::Health;
use quorate_model::units::Millis;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::container::engine_access::ReachableEngine;
use crate::container::exec::exec_command;
use crate::container::raw_api::ping_engine;
use crate::health_tracker::choose_start_interval;

/// The interval and the timeout of a check that names none.
const DEFAULT_TIME: Duration = Duration::from_secs(30);
const DEFAULT_RETRIES: u32 = 3;

/// A check as the engines describe it. Times are in nanoseconds, and 0 stands for the default.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ImageCheck {
    test: Option<Vec<String>>,
    interval: i64,
    timeout: i64,
    start_period: i64,
    retries: i64,
}

fn read_time(nanoseconds: i64) -> Option<Duration> {
    u64::try_from(nanoseconds).ok().filter(|time| *time > 0).map(Duration::from_nanos)
}

impl ImageCheck {
    fn to_command(&self) -> Option<Vec<String>> {
        let (form, words) = self.test.as_ref()?.split_first()?;
        match form.as_str() {
            "CMD" => Some(words.to_vec()),
            "CMD-SHELL" => Some(vec!["/bin/sh".to_owned(), "-c".to_owned(), words.join(" ")]),
            _ => None,
        }
    }

    fn probe_timeout(&self) -> Duration {
        read_time(self.timeout).unwrap_or(DEFAULT_TIME)
    }

    /// The time by which an engine that probes has given its verdict. It includes one probe more than the retries, because
    /// the start period may end during a probe.
    fn max_start_time(&self) -> Duration {
        let retries = u32::try_from(self.retries).ok().filter(|count| *count > 0).unwrap_or(DEFAULT_RETRIES);
        let round = read_time(self.interval).unwrap_or(DEFAULT_TIME) + self.probe_timeout();
        round
            .saturating_mul(retries.saturating_add(1))
            .saturating_add(read_time(self.start_period).unwrap_or_default())
    }
}

/// The node's own probes of one container. They end when this value is dropped.
pub(super) struct EarlyProbes {
    verdict: Arc<Mutex<Option<(Health, String)>>>,
    _task: AbortOnDropHandle<()>,
}

impl EarlyProbes {
    /// Begins to probe the container with this id, and counts up `changes` when there is a verdict.
    pub(super) fn spawn(
        engine: ReachableEngine,
        id: String,
        check: ImageCheck,
        changes: watch::Sender<u64>,
    ) -> Self {
        let verdict = Arc::new(Mutex::new(None));
        let shared = verdict.clone();
        let task = tokio::spawn(async move {
            let found = probe_until_verdict(&engine, &id, &check).await;
            *lock(&shared) = Some(found);
            changes.send_modify(|count| *count += 1);
        });
        Self { verdict, _task: AbortOnDropHandle::new(task) }
    }

    pub(super) fn verdict(&self) -> Option<(Health, String)> {
        lock(&self.verdict).clone()
    }
}

async fn probe_until_verdict(engine: &ReachableEngine, id: &str, check: &ImageCheck) -> (Health, String) {
    let begun = Instant::now();
    let limit = check.max_start_time();
    let command = check.to_command();
    let mut last = "it was never probed".to_owned();
    let mut silence = Duration::ZERO;
    while begun.elapsed().saturating_sub(silence) < limit {
        let round = Instant::now();
        let age = Millis(begun.elapsed().as_secs() * 1_000);
        sleep(Duration::from_millis(choose_start_interval(age).0)).await;
        let Some(command) = &command else { continue };
        last = match timeout(check.probe_timeout(), exec_command(engine, id, command)).await {
            Ok(Ok(output)) => return (Health::Healthy, output),
            Ok(Err(why)) => why,
            Err(_) => "it timed out".to_owned(),
        };
        // A probe needs the engine, so the time in which that does not answer is not the container's.
        if ping_engine(&engine.socket).await.is_err() {
            silence += round.elapsed();
        }
    }
    (
        Health::Unhealthy,
        format!("the HEALTHCHECK of its image did not pass within {} s: {last}", limit.as_secs()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_gets_its_start_period_and_all_its_retries() {
        let read = |json| serde_json::from_str::<ImageCheck>(json).unwrap();
        let plain = read(r#"{"Test": ["CMD", "true"]}"#);
        assert_eq!(
            (plain.to_command().unwrap(), plain.max_start_time().as_secs()),
            (vec!["true".to_owned()], 240)
        );
        let slow = read(
            r#"{"Test": ["CMD-SHELL", "a || b"], "Interval": 60000000000, "Timeout": 5000000000,
                "StartPeriod": 600000000000, "Retries": 1}"#,
        );
        assert_eq!(slow.to_command().unwrap(), ["/bin/sh", "-c", "a || b"]);
        assert_eq!(slow.max_start_time().as_secs(), 730);
        assert_eq!(read(r#"{"Test": ["NONE"]}"#).to_command(), None);
    }
}
