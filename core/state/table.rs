//! A persistent ordered map that keeps a running hash of its records. Copying a table is cheap, and updating the hash
//! of State costs time only for the records that changed.

use std::ops::RangeBounds;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use quorate_model::encoding::append_encoded;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64;

/// An ordered map with the sum of its records' hashes.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordTable<K: Ord + Clone, V: Clone> {
    /// Keys are shared too: every change copies a node of the map, which must not allocate for each key in that node.
    map: OrdMap<Arc<K>, Arc<HashedRecord<V>>>,
    hash_sum: u64,
}

/// A record with its hash. Shared between copies of a table, so that changing one record never copies
/// its neighbours, however large.
#[derive(Debug, Clone)]
struct HashedRecord<V> {
    hash: u64,
    value: V,
}

impl<V: PartialEq> PartialEq for HashedRecord<V> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other) || (self.hash == other.hash && self.value == other.value)
    }
}

/// Added or changed records, and removed keys (with `None`).
pub(super) type RowChanges<K, V> = Vec<(K, Option<V>)>;

/// The size of the stack buffer for hashing, which fits most records.
const USUAL_RECORD_BYTES: usize = 512;

/// The hash of one value by its encoding.
pub(super) fn hash_of<T: Serialize>(value: &T) -> u64 {
    if let Ok(bytes) = postcard::to_slice(value, &mut [0; USUAL_RECORD_BYTES]) {
        return xxh3_64(bytes);
    }
    // Encoding plain data into memory cannot fail; if it ever does, the same 0 is seen on every node.
    append_encoded(Vec::with_capacity(USUAL_RECORD_BYTES * 4), value).map_or(0, |bytes| xxh3_64(&bytes))
}

impl<K: Ord + Clone + Serialize, V: Clone + Serialize> RecordTable<K, V> {
    pub fn new() -> Self {
        Self { map: OrdMap::new(), hash_sum: 0 }
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.map.get(key).map(|row| &row.value)
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.map.contains_key(key)
    }

    pub fn insert(&mut self, key: K, value: V) {
        let hash = hash_of(&(&key, &value));
        let old = self.map.insert(Arc::new(key), Arc::new(HashedRecord { hash, value }));
        self.hash_sum = self.hash_sum.wrapping_add(hash).wrapping_sub(old.map_or(0, |row| row.hash));
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let row = self.map.remove(key)?;
        self.hash_sum = self.hash_sum.wrapping_sub(row.hash);
        Some(Arc::try_unwrap(row).map_or_else(|shared| shared.value.clone(), |row| row.value))
    }

    /// Changes a record in place, if there is one.
    pub fn update<R>(&mut self, key: &K, change: impl FnOnce(&mut V) -> R) -> Option<R> {
        let row = Arc::make_mut(self.map.get_mut(key)?);
        let result = change(&mut row.value);
        let hash = hash_of(&(key, &row.value));
        self.hash_sum = self.hash_sum.wrapping_add(hash).wrapping_sub(row.hash);
        row.hash = hash;
        Some(result)
    }

    /// All records in the order of their keys.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.map.iter().map(|(key, row)| (&**key, &row.value))
    }

    /// All records within a range of keys.
    pub fn range<R: RangeBounds<K>>(&self, range: R) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.map.range(range).map(|(key, row)| (&**key, &row.value))
    }

    /// All records in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.map.iter().map(|(_, row)| &row.value)
    }

    /// All keys in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.map.iter().map(|(key, _)| &**key)
    }

    /// The keys that were added, removed or changed since an earlier copy, in order. Shared subtrees are skipped.
    pub fn changed_keys<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a K>
    where
        V: PartialEq,
    {
        earlier.map.diff(&self.map).map(|change| match change {
            DiffItem::Add(key, _) | DiffItem::Remove(key, _) | DiffItem::Update { new: (key, _), .. } => {
                &**key
            }
        })
    }

    /// The changes that turn `earlier` into this table.
    pub(super) fn changes_since(&self, earlier: &Self) -> RowChanges<K, V>
    where
        V: PartialEq,
    {
        self.changed_keys(earlier).map(|key| (key.clone(), self.get(key).cloned())).collect()
    }

    pub(super) fn apply_changes(&mut self, changes: RowChanges<K, V>) {
        for (key, value) in changes {
            match value {
                Some(value) => self.insert(key, value),
                None => drop(self.remove(&key)),
            }
        }
    }

    /// A table with only these keys, which shares its records with this one.
    pub(super) fn select<'a>(&self, keys: impl IntoIterator<Item = &'a K>) -> Self
    where
        K: 'a,
    {
        let mut selected = Self::new();
        selected.copy_from(self, keys);
        selected
    }

    /// Shares the records that another table has for these keys.
    pub(super) fn copy_from<'a>(&mut self, other: &Self, keys: impl IntoIterator<Item = &'a K>)
    where
        K: 'a,
    {
        for (key, row) in keys.into_iter().filter_map(|key| other.map.get_key_value(key)) {
            let old = self.map.insert(key.clone(), row.clone());
            self.hash_sum = self.hash_sum.wrapping_add(row.hash).wrapping_sub(old.map_or(0, |row| row.hash));
        }
    }

    pub fn len(&self) -> usize {
        self.map.len()
    }

    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// The sum of all records' hashes.
    pub fn hash(&self) -> u64 {
        self.hash_sum
    }
}

impl<K: Ord + Clone + Serialize, V: Clone + Serialize> Default for RecordTable<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Ord + Clone + Serialize, V: Clone + Serialize> FromIterator<(K, V)> for RecordTable<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(records: I) -> Self {
        let mut table = Self::new();
        for (key, value) in records {
            table.insert(key, value);
        }
        table
    }
}

impl<K: Ord + Clone + Serialize, V: Clone + Serialize> Serialize for RecordTable<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de, K, V> Deserialize<'de> for RecordTable<K, V>
where
    K: Ord + Clone + Serialize + Deserialize<'de>,
    V: Clone + Serialize + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let map: std::collections::BTreeMap<K, V> = Deserialize::deserialize(deserializer)?;
        Ok(map.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_of_a_large_table_is_found_and_nothing_else() {
        let mut table: RecordTable<u64, u64> = (0..3_000).map(|key| (key * 2, 0)).collect();
        for round in 0..150_u64 {
            let earlier = table.clone();
            let first = hash_of(&round) % 6_000;
            // Neighbours, which split and merge pieces of the map, and keys from all over it.
            let scattered = (0..round % 4).map(|at| hash_of(&(round, at)) % 6_000);
            let mut keys: Vec<u64> = (first..first + round % 50).chain(scattered).collect();
            for key in &keys {
                match round % 3 {
                    0 => drop(table.remove(key)),
                    _ => table.insert(*key, round % 2),
                }
            }
            keys.sort_unstable();
            keys.dedup();
            keys.retain(|key| earlier.get(key) != table.get(key));
            assert_eq!(table.changed_keys(&earlier).copied().collect::<Vec<_>>(), keys, "round {round}");
        }
    }

    #[test]
    fn the_running_hash_depends_on_the_records_alone() {
        let mut one: RecordTable<u32, String> = RecordTable::new();
        let mut two = RecordTable::new();
        one.insert(1, "a".to_owned());
        one.insert(2, "b".to_owned());
        one.update(&1, |value| value.push('x'));
        two.insert(2, "b".to_owned());
        two.insert(3, "c".to_owned());
        two.insert(1, "ax".to_owned());
        assert_ne!(one.hash(), two.hash());
        two.remove(&3);
        assert_eq!(one.hash(), two.hash());
        let bytes = postcard::to_vec(&one).unwrap();
        let back: RecordTable<u32, String> = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(back, two);
    }
}
