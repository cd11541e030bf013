//! A program's membership of a group. It is renewed in the background, and opened anew if it has ended.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::{CALL_TIMEOUT, RETRY_DELAY, check_name};
use crate::worker::Attempt;
use crate::{Client, Error, lock};

/// A clock that goes on while the host is suspended, which that of `Instant` does not.
fn read_clock() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::Monotonic;
    clock_gettime(clock).try_into().unwrap_or_default()
}

/// What a program says of itself.
#[derive(Debug, Clone, Default)]
pub struct Membership {
    /// The election, lock, service or pool of workers.
    pub group: String,
    /// Its name for others.
    pub identifier: String,
    /// How long it leads on without a word from the cluster: from 600 ms to an hour.
    pub ttl: Duration,
    /// With one it is listed in the catalogue.
    pub host: String,
    /// Where it listens.
    pub port: u16,
    /// Any text, such as JSON.
    pub metadata: String,
    /// To select it by.
    pub tags: Vec<String>,
    /// Does it want to lead?
    pub campaign: bool,
    /// How many runs of jobs it takes at a time.
    pub max_runs: u32,
}

impl Membership {
    /// One that only registers, with a ttl of 3 s.
    pub fn new(group: &str, identifier: &str) -> Self {
        Self {
            group: group.to_owned(),
            identifier: identifier.to_owned(),
            ttl: Duration::from_secs(3),
            ..Self::default()
        }
    }

    /// One that wants to lead, or to hold a lock.
    pub fn candidate(group: &str, identifier: &str) -> Self {
        Self { campaign: true, ..Self::new(group, identifier) }
    }
}

/// The leader of a group.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct LeaderInfo {
    /// Its name.
    pub identifier: String,
    /// Where it is reached.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// Its own text.
    pub metadata: String,
    /// `EPOCH.REVISION`; as a pair of numbers, higher with each leader.
    pub token: String,
}

#[derive(Default, Deserialize)]
pub(crate) struct Status {
    index: String,
    is_leader: bool,
    leader: Option<LeaderInfo>,
    pub attempts: Vec<Attempt>,
}

#[derive(Default)]
pub(crate) struct Standing {
    pub id: Option<String>,
    status: Status,
    valid_until: Duration,
    last_error: Option<Error>,
    pub is_closed: bool,
}

impl Standing {
    /// Nothing is known once the last renewal has run out.
    pub fn valid_status(&self) -> Option<&Status> {
        (!self.is_closed && read_clock() < self.valid_until).then_some(&self.status)
    }
}

pub(crate) struct SharedSession {
    pub client: Client,
    membership: Membership,
    pub standing: Mutex<Standing>,
    pub changed: Condvar,
}

/// Leaves its group when it is dropped. In a forked child it behaves as if it were closed.
pub struct Session(pub(crate) Arc<SharedSession>);

impl Client {
    /// Fails if the cluster refuses it. While no node answers, it goes on trying in the background.
    pub fn join_group(&self, membership: Membership) -> Result<Session, Error> {
        check_name(&membership.group)?;
        let shared = Arc::new(SharedSession {
            client: self.detach(),
            membership,
            standing: Mutex::default(),
            changed: Condvar::new(),
        });
        if let Err(error @ (Error::Refused(_) | Error::NotFound(_))) = shared.open_session() {
            return Err(error);
        }
        let keeper = shared.clone();
        std::thread::spawn(move || keeper.keep_renewing());
        Ok(Session(shared))
    }
}

impl SharedSession {
    fn open_session(&self) -> Result<String, Error> {
        let Membership { group, identifier, ttl, host, port, metadata, tags, campaign, max_runs } =
            &self.membership;
        let ttl_ms = u64::try_from(ttl.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX).max(1);
        let body = json!({
            "identifier": identifier, "ttl_ms": ttl_ms, "host": host, "port": port,
            "metadata": metadata, "tags": tags, "campaign": campaign, "max_runs": max_runs,
        });
        let answer: Value = self.client.call_any(
            &format!("sessions/{group}"),
            Some(&body),
            (*ttl).clamp(CALL_TIMEOUT / 3, CALL_TIMEOUT),
        )?;
        Ok(lock(&self.standing).id.insert(answer["session"].as_str().unwrap_or_default().to_owned()).clone())
    }

    fn keep_renewing(&self) {
        let mut failures = 0;
        while !lock(&self.standing).is_closed {
            let outcome = self.renew_once();
            let mut standing = lock(&self.standing);
            match outcome {
                Ok((status, valid_until)) => {
                    (standing.status, standing.valid_until, standing.last_error, failures) =
                        (status, valid_until, None, 0);
                }
                Err(error) => {
                    if matches!(error, Error::NotFound(_)) {
                        (standing.id, standing.status, standing.valid_until) = Default::default();
                    }
                    // Time is short now, so the next answer is not to wait for news.
                    standing.status.index.clear();
                    (standing.last_error, failures) = (Some(error), failures + 1);
                }
            }
            drop(standing);
            self.changed.notify_all();
            std::thread::sleep(RETRY_DELAY * (failures / self.client.node_count()).min(10) as u32);
        }
        self.close_session();
    }

    fn renew_once(&self) -> Result<(Status, Duration), Error> {
        let known = lock(&self.standing).id.clone();
        let id = known.map_or_else(|| self.open_session(), Ok)?;
        let body = json!({"session": id, "index": lock(&self.standing).status.index});
        // From before it is sent: the cluster counts from when it comes.
        let valid_until = read_clock() + self.membership.ttl;
        Ok((self.client.call_node("session/keep", Some(&body), self.membership.ttl / 2)?, valid_until))
    }

    fn close_session(&self) {
        if self.client.is_inherited() {
            return;
        }
        let mut standing = lock(&self.standing);
        standing.is_closed = true;
        // Attempts that are under way get until the session runs out to stop.
        let id = standing.id.take().filter(|_| standing.status.attempts.is_empty());
        drop(standing);
        self.changed.notify_all();
        // If no node takes this, the session runs out.
        let _ = id.map(|id| {
            self.client.call_any::<Value>("session/close", Some(&json!({"session": id})), CALL_TIMEOUT)
        });
    }
}

impl Session {
    fn read_status<T>(&self, read: impl FnOnce(&Status) -> Option<T>) -> Option<T> {
        if self.0.client.is_inherited() {
            return None;
        }
        lock(&self.0.standing).valid_status().and_then(read)
    }

    /// True while the cluster has not been heard for a ttl, so that this program cannot know who leads.
    pub fn is_stale(&self) -> bool {
        self.read_status(|_| Some(())).is_none()
    }

    /// False before it can be true for any other member, whatever happens to the network or to this process.
    pub fn is_leader(&self) -> bool {
        self.read_status(|status| Some(status.is_leader)) == Some(true)
    }

    /// Its token while it leads. A process may stand still between asking and acting: only storage can refuse that.
    pub fn fencing_token(&self) -> Option<String> {
        self.read_status(|status| Some(status.leader.as_ref().filter(|_| status.is_leader)?.token.clone()))
    }

    /// `None` if nobody leads, or if the session [is stale](Self::is_stale).
    pub fn get_leader_info(&self) -> Option<LeaderInfo> {
        self.read_status(|status| status.leader.clone())
    }

    /// True as soon as it leads; false after this time.
    pub fn wait_until_leader(&self, timeout: Duration) -> bool {
        if self.0.client.is_inherited() {
            return false;
        }
        let follows =
            |it: &mut Standing| !it.is_closed && !it.valid_status().is_some_and(|status| status.is_leader);
        drop(
            self.0
                .changed
                .wait_timeout_while(lock(&self.0.standing), timeout, follows)
                .unwrap_or_else(PoisonError::into_inner),
        );
        self.is_leader()
    }

    /// Why the last renewal failed, if it did.
    pub fn last_error(&self) -> Option<Error> {
        if self.0.client.is_inherited() {
            return Some(Error::Refused(
                "the session belongs to the parent process; open a new one".to_owned(),
            ));
        }
        lock(&self.0.standing).last_error.clone()
    }

    /// Leaves; the next candidate leads at once.
    pub fn close(&self) {
        self.0.close_session();
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.close();
    }
}
