//! Core's State behind the log, for the whole node to read. Key-value changes are kept for a while, so that a watcher
//! can go on where it left off; a slow one loses its place and never slows the log.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::StreamExt;
use quorate_core::ids::{Revision, TokenName};
use quorate_core::observation::StateHash;
use quorate_core::state::{KvChange, RecordTable, SecretChange, State, TokenRecord, codec};
use tokio::sync::watch;

use crate::node::context::lock;
use crate::node::reporting::audit_trail::AuditTrail;
use crate::ports::{KvChanges, SnapshotJob, StateMachine, SubmitError};

/// Entries of key-value changes that are kept, and that a watcher may lag behind.
const MAX_BATCHES: usize = 1_024;
/// And at most so many bytes of keys and values: an entry may carry many large ones.
const MAX_BATCH_BYTES: usize = 8 * 1024 * 1024;

type KvBatch = (Revision, Arc<[KvChange]>);

/// Recent key-value changes. Watchers read from here, so a watcher that does not read keeps no more of them in memory.
pub(in crate::node) struct KvLog {
    recent: Mutex<RecentKvBatches>,
    /// The last revision that changed a key.
    newest: watch::Sender<Revision>,
}

#[derive(Default)]
struct RecentKvBatches {
    batches: VecDeque<KvBatch>,
    bytes: usize,
    /// The revision before the first change in `batches`.
    since: Revision,
}

fn batch_bytes(batch: &KvBatch) -> usize {
    batch.1.iter().map(|change| change.key.len() + change.value.as_ref().map_or(0, Vec::len)).sum()
}

impl RecentKvBatches {
    /// The first batch after a revision; an error where some between are gone.
    fn next_after(&self, after: Revision) -> Result<Option<KvBatch>, ()> {
        if after < self.since {
            return Err(());
        }
        Ok(self.batches.get(self.batches.partition_point(|(revision, _)| *revision <= after)).cloned())
    }
}

impl KvLog {
    fn new() -> Self {
        Self { recent: Mutex::default(), newest: watch::channel(Revision(0)).0 }
    }

    /// Told of each entry that changes a key.
    pub(in crate::node) fn subscribe_changes(&self) -> watch::Receiver<Revision> {
        self.newest.subscribe()
    }

    fn push(&self, batch: KvBatch) {
        let revision = batch.0;
        {
            let mut kept = lock(&self.recent);
            kept.bytes += batch_bytes(&batch);
            kept.batches.push_back(batch);
            while kept.batches.len() > MAX_BATCHES || (kept.bytes > MAX_BATCH_BYTES && kept.batches.len() > 1)
            {
                let Some(oldest) = kept.batches.pop_front() else { break };
                kept.bytes -= batch_bytes(&oldest);
                kept.since = oldest.0;
            }
        }
        self.newest.send_replace(revision);
    }

    /// After a snapshot the changes that led to it are not known.
    fn reset_to(&self, since: Revision) {
        *lock(&self.recent) = RecentKvBatches { since, ..RecentKvBatches::default() };
        self.newest.send_replace(since);
    }

    /// Changes after a revision (0: from now on), as [`crate::ports::NodeApi::watch_kv`] promises them.
    pub(in crate::node) fn changes_after(
        self: &Arc<Self>,
        after: Revision,
    ) -> Result<KvChanges, SubmitError> {
        let news = self.newest.subscribe();
        let from = {
            let kept = lock(&self.recent);
            if after > Revision(0) && after < kept.since {
                return Err(SubmitError::Refused {
                    because: format!("changes after revision {after} are no longer kept"),
                    remedy: format!("read the keys, then watch from revision {}", kept.since),
                });
            }
            if after > Revision(0) { after } else { kept.batches.back().map_or(kept.since, |last| last.0) }
        };
        // Not the log itself: it ends with its State, and its watchers with it.
        let log = Arc::downgrade(self);
        let changes = futures::stream::unfold(Some((log, news, from)), async |place| {
            let (log, mut news, from) = place?;
            loop {
                // Before the read below: a change that comes after it wakes the watcher.
                news.borrow_and_update();
                let found = lock(&log.upgrade()?.recent).next_after(from);
                match found {
                    Ok(Some(batch)) => {
                        let from = batch.0;
                        return Some((Ok(batch), Some((log, news, from))));
                    }
                    Ok(None) => news.changed().await.ok()?,
                    Err(()) => {
                        let lost = SubmitError::Refused {
                            because: "this watch fell too far behind".to_owned(),
                            remedy: "read the keys, then watch again".to_owned(),
                        };
                        return Some((Err(lost), None));
                    }
                }
            }
        });
        Ok(changes.boxed())
    }
}

/// A hash of each table of State that decisions rest on: all but keys, answers and events.
pub(in crate::node) type TableHashes = [u64; 19];

/// See [`TableHashes`].
pub(in crate::node) fn hash_tables(state: &State) -> TableHashes {
    let settings = state.cluster.settings_changed.0;
    [
        state.nodes.hash(),
        state.services.hash(),
        state.slots.hash(),
        state.operations.hash(),
        state.runs.hash(),
        state.jobs.hash(),
        state.open_runs.hash(),
        state.sessions.hash(),
        state.configs.hash(),
        state.artifacts.hash(),
        state.backups.hash(),
        state.silences.hash(),
        state.rollouts.hash(),
        state.delegated.hash(),
        state.data.hash(),
        state.incident.as_ref().map_or(0, |it| it.step),
        settings,
        state.level.0.into(),
        state.requires_encryption.into(),
    ]
}

/// State as the rest of the node reads it. A copy is made only once somebody reads it: as long as there is one, a
/// change has to copy each piece of a table that it touches, which costs busy keys more than the change itself.
#[derive(Clone)]
pub(in crate::node) struct AppliedState(Arc<Mutex<CachedState>>);

struct CachedState {
    state: State,
    shared_copy: Option<Arc<State>>,
}

impl AppliedState {
    /// State as applied here. Waits for an entry that is just being applied.
    pub(in crate::node) fn latest(&self) -> Arc<State> {
        let CachedState { state, shared_copy: copy } = &mut *lock(&self.0);
        copy.get_or_insert_with(|| Arc::new(state.clone())).clone()
    }
}

/// Revisions at which State's hash is remembered.
const MAX_HASHES: usize = 4_096;
/// Busy nodes are seldom at the same revision when they report a hash; multiples of this they all pass.
const MILESTONE_INTERVAL: u64 = 256;
/// How many of those are reported.
const REPORTED_MILESTONES: usize = 4;

/// The hashes of State at recent revisions, to be compared with other nodes.
#[derive(Clone, Default)]
pub(in crate::node) struct RecentStateHashes(Arc<Mutex<VecDeque<StateHash>>>);

impl RecentStateHashes {
    fn push(&self, state: &State) {
        let mut all = lock(&self.0);
        all.push_back(StateHash { revision: state.revision, hash: state.hash() });
        if all.len() > MAX_HASHES {
            all.pop_front();
        }
    }

    /// After a snapshot no earlier hash is known.
    fn reset_to(&self, state: &State) {
        lock(&self.0).clear();
        self.push(state);
    }

    /// The hashes that the leader is sent: of the newest revision and of the last milestones.
    pub(in crate::node) fn hashes_to_report(&self) -> Vec<StateHash> {
        let all = lock(&self.0);
        let milestones = all.iter().rev().skip(1).filter(|one| one.revision.0 % MILESTONE_INTERVAL == 0);
        all.back().into_iter().chain(milestones.take(REPORTED_MILESTONES)).copied().collect()
    }

    /// The hashes at these revisions, as far as they are remembered.
    pub(in crate::node) fn at_revisions(&self, revisions: impl Iterator<Item = Revision>) -> Vec<StateHash> {
        let all = lock(&self.0);
        let find = |revision| all.binary_search_by_key(&revision, |one| one.revision).ok().map(|at| all[at]);
        revisions.filter_map(find).collect()
    }
}

/// The tokens by which callers are known.
pub(in crate::node) type TokenTable = RecordTable<TokenName, TokenRecord>;

/// State, behind the log.
pub(in crate::node) struct ReplicatedState {
    applied: AppliedState,
    table_hashes: watch::Sender<TableHashes>,
    kv_log: Arc<KvLog>,
    state_hashes: RecentStateHashes,
    tokens: watch::Sender<TokenTable>,
    secret_changes: watch::Sender<Option<SecretChange>>,
    audit: AuditTrail,
    /// The last entry that this process applied.
    last_applied: Option<Revision>,
}

impl ReplicatedState {
    /// State before the first entry. What operators do is written to `audit`.
    pub(in crate::node) fn new(audit: AuditTrail) -> Self {
        let state = State::empty();
        let (essence, _) = watch::channel(hash_tables(&state));
        let live = AppliedState(Arc::new(Mutex::new(CachedState { state, shared_copy: None })));
        Self {
            applied: live,
            table_hashes: essence,
            kv_log: Arc::new(KvLog::new()),
            state_hashes: RecentStateHashes::default(),
            tokens: watch::channel(TokenTable::new()).0,
            secret_changes: watch::channel(None).0,
            audit,
            last_applied: None,
        }
    }

    /// The tokens by which callers are known, as soon as they change.
    pub(in crate::node) fn tokens(&self) -> watch::Receiver<TokenTable> {
        self.tokens.subscribe()
    }

    /// The change of the cluster's secret that is under way.
    pub(in crate::node) fn secret_changes(&self) -> watch::Receiver<Option<SecretChange>> {
        self.secret_changes.subscribe()
    }

    fn publish_access(&self, state: &State) {
        self.secret_changes.send_if_modified(|last| {
            let differs = *last != state.secret_change;
            if differs {
                last.clone_from(&state.secret_change);
            }
            differs
        });
        if self.tokens.borrow().hash() != state.tokens.hash() {
            self.tokens.send_replace(state.tokens.clone());
        }
    }

    /// State as it is applied here from now on.
    pub(in crate::node) fn applied_state(&self) -> AppliedState {
        self.applied.clone()
    }

    /// Changes whenever more than keys changed: a busy key-value store wakes nobody.
    pub(in crate::node) fn table_changes(&self) -> watch::Receiver<TableHashes> {
        self.table_hashes.subscribe()
    }

    /// Recent key-value changes.
    pub(in crate::node) fn kv_log(&self) -> Arc<KvLog> {
        self.kv_log.clone()
    }

    /// The hashes of State at recent revisions.
    pub(in crate::node) fn state_hashes(&self) -> RecentStateHashes {
        self.state_hashes.clone()
    }

    /// On an agent, which applies nothing.
    pub(in crate::node) fn replace_part(&self, part: State) {
        let tables = hash_tables(&part);
        self.publish_access(&part);
        *lock(&self.applied.0) = CachedState { state: part, shared_copy: None };
        self.publish_table_hashes(tables);
    }

    fn publish_table_hashes(&self, now: TableHashes) {
        self.table_hashes.send_if_modified(|last| std::mem::replace(last, now) != now);
    }
}

impl StateMachine for ReplicatedState {
    fn apply(&mut self, revision: u64, proposals: &[Bytes]) -> Vec<Bytes> {
        let revision = Revision(revision);
        let (answers, applied, essence) = {
            let CachedState { state, shared_copy: copy } = &mut *lock(&self.applied.0);
            *copy = None;
            let (answers, applied) = state.apply_encoded(revision, proposals);
            self.state_hashes.push(state);
            self.publish_access(state);
            (answers, applied, hash_tables(state))
        };
        for event in &applied.events {
            tracing::info!(
                revision = revision.0,
                by = event.by,
                subject = event.subject(),
                "{}",
                event.describe()
            );
        }
        self.audit.record_entry(&applied.audit);
        self.last_applied = Some(revision);
        if !applied.kv_changes.is_empty() {
            self.kv_log.push((revision, applied.kv_changes.into()));
        }
        self.publish_table_hashes(essence);
        answers.into_iter().map(Bytes::from).collect()
    }

    fn take_snapshot(&self) -> SnapshotJob {
        let state = lock(&self.applied.0).state.clone();
        Box::new(move || Ok(codec::encode_state(&state)))
    }

    fn restore_snapshot(&mut self, revision: u64, bytes: &[u8]) -> anyhow::Result<()> {
        let state = codec::decode_state(bytes)?;
        let (applied, essence) = (state.revision, hash_tables(&state));
        self.state_hashes.reset_to(&state);
        self.publish_access(&state);
        if let Some(last) = self.last_applied.replace(applied).filter(|last| *last < applied) {
            self.audit.record_gap(last, applied);
        }
        *lock(&self.applied.0) = CachedState { state, shared_copy: None };
        self.kv_log.reset_to(applied);
        tracing::info!(revision, state = applied.0, "restored from a snapshot");
        self.publish_table_hashes(essence);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(revision: u64) -> KvBatch {
        let revision = Revision(revision);
        let change = KvChange { revision, key: b"k".to_vec(), value: None, expired: false };
        (revision, Arc::from([change]))
    }

    async fn next(changes: &mut KvChanges) -> u64 {
        changes.next().await.unwrap().unwrap().0.0
    }

    #[tokio::test]
    async fn a_watch_goes_on_where_it_left_off_without_a_gap_or_a_repeat() {
        let log = Arc::new(KvLog::new());
        [3, 5, 8].iter().for_each(|revision| log.push(batch(*revision)));
        let mut from_three = log.changes_after(Revision(3)).unwrap();
        let mut from_now = log.changes_after(Revision(0)).unwrap();
        log.push(batch(9));
        assert_eq!(
            [next(&mut from_three).await, next(&mut from_three).await, next(&mut from_three).await],
            [5, 8, 9]
        );
        assert_eq!(next(&mut from_now).await, 9);
    }

    #[tokio::test]
    async fn what_is_no_longer_kept_is_refused_and_a_slow_watch_is_told() {
        let log = Arc::new(KvLog::new());
        let mut slow = log.changes_after(Revision(0)).unwrap();
        (1..=MAX_BATCHES as u64 + 5).for_each(|revision| log.push(batch(revision)));
        assert!(matches!(log.changes_after(Revision(2)), Err(SubmitError::Refused { .. })));
        assert!(log.changes_after(Revision(5)).is_ok());
        assert!(slow.next().await.unwrap().is_err());
        assert!(slow.next().await.is_none());
        log.reset_to(Revision(5_000));
        assert!(log.changes_after(Revision(4_999)).is_err());
    }

    #[tokio::test]
    async fn large_values_are_kept_for_a_shorter_while_and_a_restored_state_ends_a_watch() {
        let log = Arc::new(KvLog::new());
        let large = |revision: u64| {
            let (key, value) = (b"k".to_vec(), Some(vec![0; MAX_BATCH_BYTES / 4]));
            let change = KvChange { revision: Revision(revision), key, value, expired: false };
            (Revision(revision), Arc::from([change]))
        };
        (1..=9).for_each(|revision| log.push(large(revision)));
        assert_eq!(lock(&log.recent).batches.len(), 3);
        assert!(log.changes_after(Revision(5)).is_err());
        let mut watch = log.changes_after(Revision(6)).unwrap();
        assert_eq!(next(&mut watch).await, 7);
        log.push(batch(10));
        log.reset_to(Revision(20));
        assert!(watch.next().await.unwrap().is_err());
        let mut watch = log.changes_after(Revision(0)).unwrap();
        log.push(batch(21));
        assert_eq!(next(&mut watch).await, 21);
    }
}
