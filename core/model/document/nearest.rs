//! Finds the known word that the user probably meant.

use std::cmp::Reverse;

/// The entry of `known` that is closest to `word`, if it is close enough to be a typo.
pub fn nearest_word<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    // A word this long is not a typo, and comparing it would be expensive.
    if word.len() > 64 {
        return None;
    }
    let lower = word.to_lowercase();
    // Break ties by the longest common prefix, because people tend to abbreviate words at the end.
    let common_prefix = |other: &str| lower.chars().zip(other.chars()).take_while(|(a, b)| a == b).count();
    let best = known
        .iter()
        .map(|other| (edit_distance(&lower, other), Reverse(common_prefix(other)), *other))
        .min()?;
    (best.0 <= (lower.chars().count() / 3).max(1)).then_some(best.2)
}

/// The number of insertions, deletions, replacements and adjacent swaps that turn one word into the other.
fn edit_distance(a: &str, b: &str) -> usize {
    let a: Vec<char> = a.chars().collect();
    let b: Vec<char> = b.chars().collect();
    let mut rows = vec![vec![0; b.len() + 1]; a.len() + 1];
    for (i, row) in rows.iter_mut().enumerate() {
        row[0] = i;
    }
    rows[0] = (0..=b.len()).collect();
    for i in 1..=a.len() {
        for j in 1..=b.len() {
            let replaced = rows[i - 1][j - 1] + usize::from(a[i - 1] != b[j - 1]);
            let mut cost = replaced.min(rows[i - 1][j] + 1).min(rows[i][j - 1] + 1);
            if i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] {
                cost = cost.min(rows[i - 2][j - 2] + 1);
            }
            rows[i][j] = cost;
        }
    }
    rows[a.len()][b.len()]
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
