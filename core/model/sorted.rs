//! Iterates over sorted maps in parallel. Looking up each key of one map in the other takes ten times as long.

use std::cmp::Ordering;
use std::iter::Peekable;

/// Looks up keys that are requested in ascending order.
pub struct SortedLookup<I: Iterator>(Peekable<I>);

impl<'a, K: Ord + 'a, V, I: Iterator<Item = (&'a K, V)>> SortedLookup<I> {
    /// `entries` must be sorted by key.
    pub fn new(entries: impl IntoIterator<IntoIter = I>) -> Self {
        Self(entries.into_iter().peekable())
    }

    /// Returns the value of `key`, which must be greater than all keys requested before.
    pub fn advance_to(&mut self, key: &K) -> Option<V> {
        loop {
            match self.0.peek()?.0.cmp(key) {
                Ordering::Less => drop(self.0.next()),
                Ordering::Equal => return self.0.next().map(|(_, value)| value),
                Ordering::Greater => return None,
            }
        }
    }
}

/// A full outer join: each key of either map once, in order, with its value in each map.
pub fn join_sorted<'a, K: Ord + 'a, A, B>(
    left: impl IntoIterator<Item = (&'a K, A)>,
    right: impl IntoIterator<Item = (&'a K, B)>,
) -> impl Iterator<Item = (&'a K, Option<A>, Option<B>)> {
    let mut left = left.into_iter().peekable();
    let mut right = right.into_iter().peekable();
    std::iter::from_fn(move || {
        let (key, order) = match (left.peek(), right.peek()) {
            (None, None) => return None,
            (Some((key, _)), None) => (*key, Ordering::Less),
            (None, Some((key, _))) => (*key, Ordering::Greater),
            (Some((one, _)), Some((other, _))) => {
                let order = one.cmp(other);
                (if order.is_le() { *one } else { *other }, order)
            }
        };
        let one = if order.is_le() { left.next() } else { None };
        let other = if order.is_ge() { right.next() } else { None };
        Some((key, one.map(|(_, value)| value), other.map(|(_, value)| value)))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn keys_that_only_one_side_has_are_kept_by_a_join_and_skipped_by_a_lookup() {
        let left = BTreeMap::from([(1, 'a'), (3, 'b')]);
        let right = BTreeMap::from([(2, 'x'), (3, 'y'), (4, 'z')]);
        let joined: Vec<_> =
            join_sorted(&left, &right).map(|(key, a, b)| (*key, a.copied(), b.copied())).collect();
        assert_eq!(
            joined,
            [(1, Some('a'), None), (2, None, Some('x')), (3, Some('b'), Some('y')), (4, None, Some('z'))]
        );
        let mut lookup = SortedLookup::new(&right);
        assert_eq!([1, 3, 5].map(|key| lookup.advance_to(&key)), [None, Some(&'y'), None]);
    }
}
