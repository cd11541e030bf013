//! Finds the known word that the user probably meant.

use std::cmp::Reverse;

use strsim::osa_distance;

/// The entry of `known` that is closest to `word`, if it is close enough to be a typo.
pub fn nearest_word<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    // A word this long is not a typo, and comparing it would be expensive.
    if word.len() > 64 {
        return None;
    }
    let lower = word.to_lowercase();
    // Break ties by the longest common prefix, because people tend to abbreviate words at the end.
    let common_prefix = |other: &str| lower.chars().zip(other.chars()).take_while(|(a, b)| a == b).count();
    // This distance counts a swap of two neighbouring letters as one slip.
    let best = known
        .iter()
        .map(|other| (osa_distance(&lower, other), Reverse(common_prefix(other)), *other))
        .min()?;
    (best.0 <= (lower.chars().count() / 3).max(1)).then_some(best.2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slips_are_recognised_and_strangers_are_not() {
        let known = ["replicas", "priority", "placement"];
        assert_eq!(nearest_word("replica", &known), Some("replicas"));
        assert_eq!(nearest_word("prioirty", &known), Some("priority"));
        assert_eq!(nearest_word("Placement", &known), Some("placement"));
        assert_eq!(nearest_word("image", &known), None);
        assert_eq!(nearest_word("mem_limit", &["cpu_limit", "memory_limit"]), Some("memory_limit"));
        assert_eq!(nearest_word(&"replicas".repeat(1000), &known), None);
    }
}
