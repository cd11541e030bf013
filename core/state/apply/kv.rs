//! The key-value store: puts, deletes and expiries, within its quota.

use quorate_model::ids::Revision;
use quorate_model::level::FeatureLevel;
use quorate_model::units::Millis;

use super::{CommandResult, EntryApplier, KvChange, format_key, limits, not_found, refused};
use crate::{KvRecord, Rejection, Reply};

impl EntryApplier<'_> {
    pub(super) fn kv_put(
        &mut self,
        key: &[u8],
        value: &[u8],
        ttl: Option<Millis>,
        if_revision: Option<Revision>,
    ) -> CommandResult {
        let revision = self.state.revision;
        let old = self.state.kv.get(&key.to_vec());
        let old_bytes = old.map_or(0, |record| kv_size(key, &record.value));
        check_expected_revision(key, old, if_revision)?;
        self.check_kv_limits(key, value, ttl, old_bytes)?;
        let (created, version) = old.map_or((revision, 1), |record| (record.created, record.version + 1));
        let record = KvRecord { value: value.to_vec(), created, modified: revision, version, ttl };
        self.state.kv.insert(key.to_vec(), record);
        let bytes = &mut self.state.cluster.kv_bytes;
        *bytes = bytes.saturating_sub(old_bytes) + kv_size(key, value);
        let key = key.to_vec();
        let value = Some(value.to_vec());
        self.kv_changes.push(KvChange { revision, key, value, expired: false });
        Ok(Reply::Accepted)
    }

    pub(super) fn kv_delete(&mut self, key: &[u8], range_end: Option<&[u8]>) -> CommandResult {
        let keys: Vec<Vec<u8>> = match range_end {
            None => self.state.kv.get(&key.to_vec()).map(|_| key.to_vec()).into_iter().collect(),
            // An end at or before the start is an empty range, which the map itself would panic on.
            Some(end) if end <= key => Vec::new(),
            Some(end) => {
                self.state.kv.range(key.to_vec()..end.to_vec()).map(|(key, _)| key.clone()).collect()
            }
        };
        if keys.is_empty() {
            return Ok(Reply::Unchanged);
        }
        let removed = keys.len() as u64;
        keys.into_iter().for_each(|key| self.kv_remove(key, false));
        Ok(Reply::Removed(removed))
    }

    pub(super) fn kv_expire(&mut self, keys: &[(Vec<u8>, Revision)]) -> CommandResult {
        let mut removed = 0;
        for (key, modified) in keys {
            let due = |record: &KvRecord| record.modified == *modified && record.ttl.is_some();
            if self.state.kv.get(key).is_some_and(due) {
                self.kv_remove(key.clone(), true);
                removed += 1;
            }
        }
        Ok(if removed == 0 { Reply::Unchanged } else { Reply::Removed(removed) })
    }

    fn kv_remove(&mut self, key: Vec<u8>, expired: bool) {
        let Some(record) = self.state.kv.remove(&key) else { return };
        let bytes = &mut self.state.cluster.kv_bytes;
        *bytes = bytes.saturating_sub(kv_size(&key, &record.value));
        self.kv_changes.push(KvChange { revision: self.state.revision, key, value: None, expired });
    }

    fn check_kv_limits(
        &self,
        key: &[u8],
        value: &[u8],
        ttl: Option<Millis>,
        old: u64,
    ) -> Result<(), Rejection> {
        if key.is_empty() {
            return Err(refused("a key cannot be empty", "use at least one byte"));
        }
        if ttl == Some(Millis(0)) {
            return Err(refused("a time to live of 0 would never be seen", "use 1ms or more, or none"));
        }
        let limit = |what: &str, limit: u64, remedy: &str| {
            Err(Rejection::Limit { what: what.to_owned(), limit, remedy: remedy.into() })
        };
        if key.len() > limits::KEY_BYTES {
            return limit("bytes of a key", limits::KEY_BYTES as u64, "use a shorter key");
        }
        let settings = &self.state.cluster.settings;
        let new = kv_size(key, value);
        if new > settings.kv_max_value_bytes {
            let remedy = "store less a key, or raise kv.max_value_kib";
            return limit("bytes of a key with its value", settings.kv_max_value_bytes, remedy);
        }
        // A store that is beyond a lowered quota must be able to shrink.
        let is_exempt = new <= old && self.state.level >= FeatureLevel::V0_6;
        if !is_exempt && self.state.cluster.kv_bytes.saturating_sub(old) + new > settings.kv_quota_bytes {
            let remedy = "delete keys, or raise kv.quota_mib";
            return limit("bytes of all keys and values", settings.kv_quota_bytes, remedy);
        }
        Ok(())
    }
}

fn kv_size(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64
}

fn check_expected_revision(
    key: &[u8],
    old: Option<&KvRecord>,
    if_revision: Option<Revision>,
) -> Result<(), Rejection> {
    let Some(expected) = if_revision else { return Ok(()) };
    match old {
        None if expected == Revision(0) => Ok(()),
        None => Err(not_found("key", String::from_utf8_lossy(key))),
        Some(record) if record.modified == expected => Ok(()),
        Some(record) => Err(Rejection::Stale {
            what: format!("key {}", format_key(key)),
            changed: record.modified,
            expected,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::Cluster;
    use super::*;
    use crate::command::Command;

    #[test]
    fn a_store_beyond_its_quota_takes_a_smaller_value() {
        let put = |bytes: usize| Command::KvPut {
            key: b"a".to_vec(),
            value: vec![0; bytes],
            ttl: None,
            if_revision: None,
        };
        let mut cluster = Cluster::of(&["n1"]);
        cluster.ok(Command::RaiseLevel { to: FeatureLevel::V0_6 });
        cluster.ok(put(1_000));
        cluster.state.cluster.settings.kv_quota_bytes = 100;
        cluster.ok(put(900));
        assert!(cluster.refused(put(901)).contains("kv.quota_mib"));
    }
}
