//! Changing keys while members run. The keyring spreads as a whole, and each member's record names the keys that it
//! has. So a step that would lock a member out is refused, and one that comes back is spoken to with a key it knows.

use std::time::Duration;

use super::GossipEngine;
use super::membership::MemberEntry;
use crate::error::GossipError;
use crate::keyring::{GossipKey, KeyId, Keyring};
use crate::limits::MAX_KEYS;
use crate::wire::{Presence, Rumour};

/// Who has a key. Members that have failed count as they were last known; those that have left do not count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyUsage {
    /// The key.
    pub key: KeyId,
    /// Who opens packets with it.
    pub installed_on: Vec<String>,
    /// Who seals with it.
    pub used_by: Vec<String>,
    /// Who does not have it.
    pub missing_on: Vec<String>,
}

impl GossipEngine {
    /// Every key that this member or an active one has, the one that this member seals with first.
    pub fn list_keys(&self) -> Vec<KeyUsage> {
        let mut keys = self.own.keys.clone();
        for key in self.table.entries.values().filter(|it| it.is_active()).flat_map(|it| &it.record.keys) {
            if !keys.contains(key) {
                keys.push(*key);
            }
        }
        let describe = |key: KeyId| KeyUsage {
            key,
            installed_on: self.name_members(|it| it.record.keys.contains(&key)),
            used_by: self.name_members(|it| it.record.keys.first() == Some(&key)),
            missing_on: self.name_members(|it| !it.record.keys.contains(&key)),
        };
        keys.into_iter().map(describe).collect()
    }

    fn name_members(&self, is_meant: impl Fn(&MemberEntry) -> bool) -> Vec<String> {
        let members = self.table.entries.values().filter(|it| it.presence != Presence::Left && is_meant(it));
        members.map(|entry| entry.record.name.clone()).collect()
    }

    /// Has all members take this key as well.
    pub fn install_key(&mut self, now: Duration, key: GossipKey) -> Result<(), GossipError> {
        let mut keys = self.begin_key_change(now)?;
        keys.add_key(key)?;
        self.share_keys(keys);
        Ok(())
    }

    /// Has all members seal with this key. Refused until every active member has it.
    pub fn use_key(&mut self, now: Duration, key: KeyId) -> Result<(), GossipError> {
        let mut keys = self.begin_key_change(now)?;
        if keys.primary.id() == key {
            return Ok(());
        }
        let other = keys.others.iter_mut().find(|it| it.id() == key).ok_or(GossipError::UnknownKey(key))?;
        std::mem::swap(&mut keys.primary, other);
        let members = self.name_members(|it| it.is_active() && !it.record.keys.contains(&key));
        if !members.is_empty() {
            return Err(GossipError::KeyNotEverywhere { key, members });
        }
        self.share_keys(keys);
        Ok(())
    }

    /// Has all members drop this key. Refused while a member seals with it, even one that has failed: that one has to
    /// come back, or be made to leave.
    pub fn remove_key(&mut self, now: Duration, key: KeyId) -> Result<(), GossipError> {
        let mut keys = self.begin_key_change(now)?;
        if keys.primary.id() == key {
            return Err(GossipError::KeyInUse(key));
        }
        let at = keys.others.iter().position(|it| it.id() == key).ok_or(GossipError::UnknownKey(key))?;
        keys.others.remove(at);
        let members = self.name_members(|it| it.record.keys.first() == Some(&key));
        if !members.is_empty() {
            return Err(GossipError::KeyStillNeeded { key, members });
        }
        self.share_keys(keys);
        Ok(())
    }

    /// Sets the keys of this member alone, for a program that brings keys to its members by itself.
    pub fn replace_keys(&mut self, now: Duration, keys: Keyring) {
        self.now = now;
        if keys != self.keys {
            self.sealer.set_keys(&keys);
            self.own.keys = keys.ids();
            self.keys = keys;
            self.publish_own_record();
        }
    }

    /// The keyring, if gossip has changed it since the last call. Save it before any packet is sent: those tell the
    /// others that this member has it.
    pub fn take_changed_keys(&mut self) -> Option<Keyring> {
        std::mem::take(&mut self.has_unsaved_keys).then(|| self.keys.clone())
    }

    fn begin_key_change(&mut self, now: Duration) -> Result<Keyring, GossipError> {
        self.begin_request(now)?;
        if self.shares_keys { Ok(self.keys.clone()) } else { Err(GossipError::KeysNotShared) }
    }

    fn share_keys(&mut self, keys: Keyring) {
        self.merge_keys(Keyring { version: keys.version.saturating_add(1), ..keys });
    }

    pub(super) fn merge_keys(&mut self, keys: Keyring) {
        if self.shares_keys && keys.others.len() < MAX_KEYS && keys.is_newer_than(&self.keys) {
            self.has_unsaved_keys = true;
            self.spread_rumour(Rumour::Keys(keys.clone()));
            self.replace_keys(self.now, keys);
        }
    }
}
