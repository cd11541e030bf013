//! Reduces a request to the page that it asks for, and remembers within a fixed size which requests have worked.
//!
//! A page is a method, a path and the form of the query. `/item?id=7` and `/item?id=8` are the same page, while
//! `/item?id=x'` is another one, which has probably never worked.

use std::fmt::Write;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The name of a page is cut after this many bytes.
pub const MAX_PAGE_BYTES: usize = 80;
/// A longer part of a path is probably an identifier or a token.
const LONGEST_PLAIN_PART: usize = 19;
/// A longer number does not fit into 64 bits, and many programs fail on it.
const LONGEST_NUMBER: usize = 18;
const MARKS_PER_ROW: usize = 4;

/// A hash by which a front recognises a page, a request or a client, without keeping its text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VisitMark(u64);

impl VisitMark {
    pub fn of(text: impl AsRef<[u8]>) -> Self {
        Self(0).and(text)
    }

    /// Marks are stored and compared between hosts, so the hash may not change with the compiler.
    #[must_use]
    pub fn and(self, text: impl AsRef<[u8]>) -> Self {
        Self(xxh3_64_with_seed(text.as_ref(), self.0))
    }

    /// Tells a few clients apart, but is too short to give an address away.
    pub(super) fn shorten(self) -> u16 {
        (self.0 >> 48) as u16
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TextForm {
    Empty,
    Number,
    Words,
    /// It has quotes, brackets or control characters, as the requests of scanners do.
    Odd,
}

fn find_form(text: &str) -> TextForm {
    let bytes = text.as_bytes();
    // An escape is ordinary if it stands for a space, a comma, a colon, an `@` or a part of a letter outside ASCII.
    let is_ordinary = |(at, byte): (usize, &u8)| match byte {
        b'%' => matches!(
            bytes[at + 1..],
            [b'8' | b'9' | b'a'..=b'f' | b'A'..=b'F', ..]
                | [b'2', b'0' | b'c' | b'C', ..]
                | [b'3', b'a' | b'A', ..]
                | [b'4', b'0', ..]
        ),
        _ => byte.is_ascii_alphanumeric() || b"-_.+,:@~".contains(byte),
    };
    if text.is_empty() {
        TextForm::Empty
    } else if text.len() <= LONGEST_NUMBER && bytes.iter().all(|byte| byte.is_ascii_digit() || *byte == b'.')
    {
        TextForm::Number
    } else if bytes.iter().enumerate().all(is_ordinary) {
        TextForm::Words
    } else {
        TextForm::Odd
    }
}

/// Keeps a part of an address if it reads like a name from the application's code, and else gives only its form.
fn generalize(part: &str) -> &str {
    let count = |is_meant: fn(&u8) -> bool| part.bytes().filter(is_meant).count();
    let is_plain = || {
        part.len() <= LONGEST_PLAIN_PART
            && count(u8::is_ascii_digit) <= 1
            && count(|byte| *byte == b'-') <= 1
            && count(|byte| matches!(byte, b'%' | b'@')) == 0
    };
    match find_form(part) {
        TextForm::Empty => "",
        TextForm::Number => "#",
        TextForm::Words if is_plain() => part,
        TextForm::Words => "*",
        TextForm::Odd => "?",
    }
}

pub(super) fn mark_page(method: &str, path: &str, query: &str) -> VisitMark {
    let page = path.split('/').fold(VisitMark::of(method), |mark, part| mark.and(generalize(part)));
    query.split('&').fold(page, |mark, pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        mark.and(generalize(key)).and([find_form(value) as u8])
    })
}

/// Such as `GET /orders/*`. Viewers read it, so it has no query, and no part that may be an identifier or a token.
pub fn name_page(method: &str, path: &str) -> String {
    let mut name = format!("{method:.10} ");
    for part in path.split('/').skip(1).map(generalize) {
        if name.len() + 1 + part.len() > MAX_PAGE_BYTES - 4 {
            return name + "/...";
        }
        write!(name, "/{}", if matches!(part, "#" | "?") { "*" } else { part }).ok();
    }
    name
}

/// The marks that were added most recently. A flood of new ones displaces those that are not added again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentMarks<const ROWS: usize>(Vec<[u32; MARKS_PER_ROW]>);

impl<const ROWS: usize> RecentMarks<ROWS> {
    fn locate(mark: VisitMark) -> (usize, u32) {
        let VisitMark(hash) = mark;
        // An empty place is zero.
        ((hash >> 48) as usize % ROWS, (hash >> 16) as u32 | 1)
    }

    pub(super) fn contains(&self, mark: VisitMark) -> bool {
        let (row, value) = Self::locate(mark);
        self.0.get(row).is_some_and(|row| row.contains(&value))
    }

    /// Returns true if the mark is new.
    pub(super) fn add(&mut self, mark: VisitMark) -> bool {
        self.0.resize(ROWS, [0; MARKS_PER_ROW]);
        let (row, value) = Self::locate(mark);
        let row = &mut self.0[row];
        let position = row.iter().position(|known| *known == value);
        row[..=position.unwrap_or(MARKS_PER_ROW - 1)].rotate_right(1);
        row[0] = value;
        position.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_differ_only_in_their_values_are_one_page() {
        let mark = |address: &str| {
            let (path, query) = address.split_once('?').unwrap_or((address, ""));
            mark_page("GET", path, query)
        };
        for (one, other, is_same) in [
            ("/item?id=7", "/item?id=812", true),
            ("/ledger?17.25", "/ledger?18.5", true),
            ("/posts/my-first-post", "/posts/caf%C3%A9", true),
            ("/search?q=red+shoes", "/search?q=hat", true),
            ("/item?id=7", "/item?id=x7", false),
            ("/item?id=7", "/item?id=99999999999999999999", false),
            ("/search?q=hat", "/search?q=hat%27", false),
            ("/cart", "/pay", false),
            ("/", "/?debug=1", false),
        ] {
            assert_eq!(mark(one) == mark(other), is_same, "{one} and {other}");
        }
    }

    #[test]
    fn the_name_of_a_page_is_short_and_has_no_identifier() {
        assert_eq!(name_page("GET", "/"), "GET /");
        assert_eq!(name_page("POST", "/api/v1/reset/9f86d081884c/ann@a.org/17"), "POST /api/v1/reset/*/*/*");
        assert!(name_page("GET", &"/deep".repeat(500)).len() <= MAX_PAGE_BYTES);
    }

    #[test]
    fn a_mark_that_is_added_again_outlasts_a_flood() {
        let mut marks = RecentMarks::<16>::default();
        let [kept, displaced] = ["kept", "displaced"].map(VisitMark::of);
        assert!(marks.add(kept) && marks.add(displaced));
        for number in 0..10_000_u32 {
            marks.add(VisitMark::of(number.to_le_bytes()));
            assert!(!marks.add(kept));
        }
        assert!(!marks.contains(displaced) && marks.0.len() == 16);
    }
}
