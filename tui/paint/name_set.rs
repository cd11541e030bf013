//! Shortens the names of one set, such as all nodes, so that no two of them get the same label.
//!
//! A name first loses the words with which all names begin and end; the rest is its stem. A stem that is too long is cut
//! where the remainder matches no other name. If there is no such place, it is cut on both sides of a word that tells
//! it apart, or else the label ends in a tag, such as `*c`. A label depends only on the set and the width, so it does
//! not change with the rows that are on screen.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::format::fit_name;

pub(crate) const SEPARATORS: [char; 3] = ['-', '.', '_'];
/// Stands for the theme's mark in a remembered label. No name of a set contains it, since they are ASCII.
const CUT: char = '…';
const MIN_STEM_WIDTH: usize = 4;
/// In a narrower label, two cuts leave too little to read.
const MIN_WIDTH_FOR_TWO_CUTS: usize = 12;
/// A cut counts as ambiguous if more names than this would have to be compared, which bounds the cost of a label.
const MAX_COMPARED: usize = 256;
const MAX_REMEMBERED: usize = 8_192;

#[derive(Debug, Default)]
pub struct NameSet {
    /// Each name with the number of its tag.
    tags: BTreeMap<String, usize>,
    next_tag: usize,
    /// The names spelled backwards, so that those with the same end form a range.
    reversed: BTreeSet<String>,
    /// This only grows, so that columns stay in place when a name is removed.
    longest: usize,
    prefix: String,
    suffix: String,
    /// The labels by tag and width. Only those that were asked for are computed.
    remembered: RefCell<BTreeMap<(usize, usize), String>>,
}

impl NameSet {
    /// Adds a name, unless it has other letters than ASCII.
    pub fn insert(&mut self, name: &str) {
        if name.is_ascii() && !self.contains(name) {
            self.tags.insert(name.to_owned(), self.next_tag);
            self.next_tag += 1;
            self.reversed.insert(reverse(name));
            self.longest = self.longest.max(name.len());
            self.find_shared_words();
        }
    }

    pub fn remove(&mut self, name: &str) {
        if self.tags.remove(name).is_some() {
            self.reversed.remove(&reverse(name));
            self.find_shared_words();
        }
    }

    pub fn contains(&self, name: &str) -> bool {
        self.tags.contains_key(name)
    }

    /// True if no other name begins with the first `length` letters of this one.
    pub fn has_own_start(&self, name: &str, length: usize) -> bool {
        let start = name.get(..length).unwrap_or(name);
        self.tags.range(start.to_owned()..).nth(1).is_none_or(|(next, _)| !next.starts_with(start))
    }

    pub fn longest(&self) -> usize {
        self.longest
    }

    /// The words with which all names begin, without the last separator.
    pub fn shared_prefix(&self) -> &str {
        self.prefix.trim_end_matches(SEPARATORS)
    }

    pub fn longest_stem(&self) -> usize {
        self.longest.saturating_sub(self.prefix.len() + self.suffix.len())
    }

    /// Returns the columns that the labels need, given at most `room`.
    pub fn width_within(&self, room: usize) -> usize {
        if self.longest <= room { self.longest } else { self.longest_stem().min(room) }
    }

    /// Returns a label of at most `width` columns. Only a tag may be wider, because it is never cut.
    pub fn label(&self, name: &str, width: usize, mark: &str) -> String {
        if self.longest <= width {
            return fit_name(name, width, mark);
        }
        let Some(&tag) = self.tags.get(name) else { return fit_name(name, width, mark) };
        let mut remembered = self.remembered.borrow_mut();
        if remembered.len() >= MAX_REMEMBERED {
            remembered.clear();
        }
        remembered.entry((tag, width)).or_insert_with(|| self.make_label(name, tag, width)).replace(CUT, mark)
    }

    /// What the first and the last of sorted names share, all of them share.
    fn find_shared_words(&mut self) {
        self.remembered.get_mut().clear();
        self.prefix.clear();
        self.suffix.clear();
        let mut names = self.tags.keys();
        let (Some(first), Some(last)) = (names.next(), names.next_back()) else { return };
        if let (Some(one), Some(other)) = (self.reversed.first(), self.reversed.last()) {
            let length = list_word_starts(shared_start(one, other)).next_back().unwrap_or(0);
            self.suffix = reverse(&one[..length]);
        }
        // A bare number or letter does not read as a name, so `app-01` keeps its word.
        let leaves_name = |at: &usize| {
            first.len() >= at + MIN_STEM_WIDTH + self.suffix.len()
                && first[*at..].starts_with(char::is_alphabetic)
        };
        let length = list_word_starts(shared_start(first, last)).rfind(leaves_name).unwrap_or(0);
        self.prefix.push_str(&first[..length]);
    }

    fn make_label(&self, name: &str, tag: usize, width: usize) -> String {
        let stem = name.get(self.prefix.len()..name.len() - self.suffix.len()).unwrap_or_default();
        if stem.is_empty() || (stem != name && self.contains(stem)) {
            return append_tag(name, tag, width);
        }
        if stem.len() <= width {
            return stem.to_owned();
        }
        // Whole words at the end read best. After those, the cuts nearest to the middle are tried.
        let at_words = list_word_starts(stem).map(|at| stem.len() - at).filter(|kept| *kept < width);
        let mut anywhere: Vec<usize> = (0..width).collect();
        anywhere.sort_by_key(|kept| kept.abs_diff(width / 2));
        for kept in at_words.chain(anywhere) {
            let head = &stem[..width - 1 - kept];
            let tail = &stem[stem.len() - kept..];
            if self.is_unambiguous(head, tail) {
                return format!("{head}{CUT}{tail}");
            }
        }
        self.cut_twice(stem, width).unwrap_or_else(|| append_tag(stem, tag, width))
    }

    /// Keeps the start, one inner word and the last words, if no other name has all three.
    fn cut_twice(&self, stem: &str, width: usize) -> Option<String> {
        if width < MIN_WIDTH_FOR_TWO_CUTS {
            return None;
        }
        let start = format!("{}{}", self.prefix, &stem[..MIN_STEM_WIDTH]);
        let names = self.tags.range(start.clone()..).map(|(name, _)| name.as_str());
        let similar: Vec<&str> =
            names.take_while(|name| name.starts_with(&start)).take(MAX_COMPARED + 1).collect();
        if similar.len() > MAX_COMPARED {
            return None;
        }
        for tail_at in list_word_starts(stem) {
            let tail = &stem[tail_at..];
            let end = format!("{tail}{}", self.suffix);
            for word_at in list_word_starts(stem).take_while(|at| *at < tail_at) {
                let word = stem[word_at..].split(SEPARATORS).next().unwrap_or_default();
                let head_width = width.saturating_sub(word.len() + tail.len() + 2).min(word_at - 1);
                if head_width < MIN_STEM_WIDTH {
                    continue;
                }
                let rests = similar.iter().filter_map(|name| name[start.len()..].strip_suffix(end.as_str()));
                if rests.filter(|rest| rest.contains(word)).take(2).count() == 1 {
                    return Some(format!("{}{CUT}{word}{CUT}{tail}", &stem[..head_width]));
                }
            }
        }
        None
    }

    fn is_unambiguous(&self, head: &str, tail: &str) -> bool {
        let start = format!("{}{head}", self.prefix);
        let end = format!("{tail}{}", self.suffix);
        let backwards = reverse(&end);
        has_one_match(self.reversed.range(backwards.clone()..), &backwards, &reverse(&start))
            .or_else(|| has_one_match(self.tags.range(start.clone()..).map(|(name, _)| name), &start, &end))
            .unwrap_or(false)
    }
}

/// Searches sorted names, from the first that has this start. Returns `None` if too many have it.
fn has_one_match<'a>(names: impl Iterator<Item = &'a String>, start: &str, end: &str) -> Option<bool> {
    let mut matches = 0;
    for (compared, name) in names.take_while(|name| name.starts_with(start)).enumerate() {
        matches += usize::from(name.ends_with(end));
        if matches > 1 {
            break;
        }
        if compared == MAX_COMPARED {
            return None;
        }
    }
    Some(matches == 1)
}

/// A tag has letters, because a number would be mistaken for the number of a host.
fn append_tag(stem: &str, tag: usize, width: usize) -> String {
    let places = std::iter::successors(Some(tag), |rest| (*rest >= 26).then_some(rest / 26));
    let letters: String = places.map(|rest| char::from(b'a' + (rest % 26) as u8)).collect();
    let kept = width.saturating_sub(letters.len() + 1).min(stem.len());
    if kept > MIN_STEM_WIDTH && kept < stem.len() {
        return format!("{CUT}{}*{letters}", &stem[stem.len() + 1 - kept..]);
    }
    format!("{}*{letters}", stem[stem.len() - kept..].trim_start_matches(SEPARATORS))
}

fn list_word_starts(name: &str) -> impl DoubleEndedIterator<Item = usize> {
    name.char_indices().filter(|(_, letter)| SEPARATORS.contains(letter)).map(|(at, _)| at + 1)
}

fn shared_start<'a>(one: &'a str, other: &str) -> &'a str {
    &one[..one.bytes().zip(other.bytes()).take_while(|(left, right)| left == right).count()]
}

fn reverse(name: &str) -> String {
    name.chars().rev().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label_all<const N: usize>(names: [&str; N], width: usize) -> [String; N] {
        let mut set = NameSet::default();
        names.iter().for_each(|name| set.insert(name));
        names.map(|name| set.label(name, width, "~"))
    }

    #[test]
    fn shared_words_are_dropped_only_if_a_name_does_not_fit() {
        let names = ["prod-app-01.example.com", "prod-app-02.example.com"];
        assert_eq!(label_all(names, 23), names);
        assert_eq!(label_all(names, 22), ["app-01", "app-02"]);
    }

    #[test]
    fn a_cut_keeps_the_difference_or_else_a_tag_stands_for_it() {
        let names = ["shop-production-api", "shop-staging-api", "wiki"];
        assert_eq!(label_all(names, 10), ["shop-p~api", "shop-s~api", "wiki"]);
        assert_eq!(label_all(["aaaaa1zzzzz", "aaaaa2zzzzz"], 5), ["zzz*a", "zzz*b"]);
        assert_eq!(label_all(["aaaaaaa1zzzzzzz", "aaaaaaa2zzzzzzz"], 7), ["~zzzz*a", "~zzzz*b"]);
    }

    #[test]
    fn a_label_follows_the_names_that_are_added_and_removed() {
        let mut set = NameSet::default();
        set.insert("prod-app-01");
        set.insert("prod-app-02");
        assert_eq!(set.label("prod-app-01", 8, "~"), "app-01");
        set.insert("test-app-01");
        assert_eq!(set.label("prod-app-01", 8, "~"), "p~app-01");
        set.remove("test-app-01");
        assert_eq!(set.label("prod-app-01", 8, "~"), "app-01");
    }

    #[test]
    fn names_that_differ_in_two_places_keep_both() {
        let names = [(1, 'a'), (1, 'b'), (2, 'a')].map(|(zone, copy)| {
            format!("customer-billing-reconciliation-eu-west-{zone}-worker-production-{copy}")
        });
        let [first, _, third, _] =
            label_all([names[0].as_str(), names[1].as_str(), names[2].as_str(), "db"], 20);
        assert_eq!([first, third], ["custo~1~production-a", "custo~2~production-a"]);
    }
}
