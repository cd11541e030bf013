//! Takes runs of jobs, each on a thread, and reports how they ended.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, Weak};
use std::time::Instant;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::{CALL_TIMEOUT, RETRY_DELAY};
use crate::session::SharedSession;
use crate::{Error, Session, lock};

/// The cluster keeps no more of a report.
const MAX_REPORT_BYTES: usize = 1_000;

/// One attempt at one shard of a run.
#[derive(Debug, Clone, Deserialize)]
pub struct Attempt {
    /// Unique in the cluster.
    pub id: String,
    /// Its job.
    pub job: String,
    /// The job's `spec.command`.
    pub command: Vec<String>,
    /// Its `spec.environment`, with `QUORATE_SCHEDULED_AT`, `QUORATE_SHARD` and the like.
    pub environment: BTreeMap<String, String>,
    should_stop: bool,
    #[serde(skip)]
    session: Weak<SharedSession>,
    #[serde(skip)]
    was_stopped: Arc<AtomicBool>,
}

impl Attempt {
    /// Was it cancelled, has it timed out, or may another worker be about to get it? Once true, it does not count as done.
    pub fn should_stop(&self) -> bool {
        let is_wanted = |it: &Attempt| it.id == self.id && !it.should_stop;
        let is_over = !self.session.upgrade().is_some_and(|session| {
            lock(&session.standing).valid_status().is_some_and(|status| status.attempts.iter().any(is_wanted))
        });
        self.was_stopped.fetch_or(is_over, Ordering::Relaxed) || is_over
    }
}

impl Session {
    /// Works until it is closed, on as many attempts at once as `max_runs` says. `work` gives its output, or why it failed.
    pub fn serve_runs(&self, work: impl Fn(&Attempt) -> Result<String, String> + Sync) {
        if self.0.client.is_inherited() {
            return;
        }
        // The last few thousand, and not only those that are listed: a node that is behind may list one again.
        let mut begun = BTreeSet::new();
        let mut earlier = BTreeSet::new();
        let work = &work;
        std::thread::scope(|threads| {
            let mut standing = lock(&self.0.standing);
            while !standing.is_closed {
                for attempt in standing.valid_status().iter().flat_map(|status| &status.attempts) {
                    if begun.insert(attempt.id.clone()) && !earlier.contains(&attempt.id) {
                        let attempt = Attempt { session: Arc::downgrade(&self.0), ..attempt.clone() };
                        let session = standing.id.clone();
                        threads.spawn(move || self.make_attempt(session.as_deref(), &attempt, work));
                    }
                }
                if begun.len() > 4_096 {
                    earlier = std::mem::take(&mut begun);
                }
                standing = self.0.changed.wait(standing).unwrap_or_else(PoisonError::into_inner);
            }
        });
    }

    fn make_attempt(
        &self,
        session: Option<&str>,
        attempt: &Attempt,
        work: impl Fn(&Attempt) -> Result<String, String>,
    ) {
        let began = Instant::now();
        let run = || {
            if attempt.should_stop() { Ok(String::new()) } else { work(attempt) }
        };
        let (field, text) = match catch_unwind(AssertUnwindSafe(run)) {
            Ok(Ok(output)) => ("output", output),
            Ok(Err(why)) if !why.is_empty() => ("error", why),
            Ok(Err(_)) => ("error", "the worker gave no reason".to_owned()),
            Err(_) => ("error", "the worker panicked".to_owned()),
        };
        let text = &text[text.ceil_char_boundary(text.len().saturating_sub(MAX_REPORT_BYTES))..];
        let stopped = attempt.was_stopped.load(Ordering::Relaxed);
        let took_ms = began.elapsed().as_millis() as u64;
        if stopped && lock(&self.0.standing).is_closed {
            return;
        }
        let report = json!({"session": session, "attempt": attempt.id, "took_ms": took_ms, "stopped": stopped, field: text});
        let client = self.0.client.detach();
        while let Err(Error::Unavailable(_) | Error::Refused(_)) =
            client.call_any::<Value>("session/finish", Some(&report), CALL_TIMEOUT)
            && lock(&self.0.standing).id.as_deref() == session
        {
            std::thread::sleep(RETRY_DELAY * 10);
        }
    }
}
