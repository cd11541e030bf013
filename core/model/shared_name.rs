//! The string type behind names. Names are the keys of nearly every map, so copying and comparing them is a large part
//! of the cost of a pass. Copies share the text, and most comparisons do not need to read it.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Serialize, Serializer};

const HEAD_BYTES: usize = 16;

/// Sorts, prints and serializes like its text.
#[derive(Clone)]
pub struct SharedName {
    /// The first bytes, padded with zeros, as numbers that sort like the text.
    head: (u64, u64),
    /// Boxed, so that the pointer takes one word and the whole name three.
    text: Arc<Box<str>>,
}

impl SharedName {
    pub fn new(text: String) -> Self {
        let mut head = [0; HEAD_BYTES];
        head.iter_mut().zip(text.bytes()).for_each(|(to, byte)| *to = byte);
        let head = u128::from_be_bytes(head);
        Self { head: ((head >> 64) as u64, head as u64), text: Arc::new(text.into()) }
    }

    /// True if the head ends in padding, and so holds the whole text. No name contains a zero byte.
    #[inline]
    fn is_short(&self) -> bool {
        self.head.1 as u8 == 0
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl Ord for SharedName {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if self.head != other.head {
            self.head.cmp(&other.head)
        } else if self.is_short() || Arc::ptr_eq(&self.text, &other.text) {
            Ordering::Equal
        } else {
            self.text.cmp(&other.text)
        }
    }
}

impl PartialOrd for SharedName {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for SharedName {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for SharedName {}

impl Hash for SharedName {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.text.hash(hasher);
    }
}

impl fmt::Debug for SharedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

impl Serialize for SharedName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_order_like_their_texts() {
        let texts = [
            "a",
            "B",
            "n1",
            "n10",
            "n2",
            "service",
            "service-",
            "service-1",
            "service-10",
            "service-2",
            "servicez",
            "service-1234567",
            "service-12345678",
            "service-12345678a",
            "service-12345678b",
        ];
        for (one, other) in texts.iter().flat_map(|one| texts.map(|other| (*one, other))) {
            assert_eq!(
                SharedName::new(one.into()).cmp(&SharedName::new(other.into())),
                one.cmp(other),
                "{one}, {other}"
            );
        }
    }
}
