//! Which copies of emptied volumes a standby keeps, and how they are named.
//!
//! Nothing tells an inbox that was worked off from a database that was wiped. So each volume has its own allowance: its
//! two largest copies and its latest one. An inbox then takes bounded room, and never displaces another volume's copy.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::data::UNMARKED;
use crate::ids::{Revision, Token};

const KEPT_LARGEST: usize = 2;

/// The bytes of each volume in one copy. A state folder without volumes has one entry with an empty name.
pub type EmptiedSizes = BTreeMap<String, u64>;

/// The generation of a new copy. No grant has its epoch, so it never passes for other data, and outranks none.
pub fn name_emptied_copy(now: Revision, latest: Option<Token>) -> Token {
    let next = latest.unwrap_or(UNMARKED).revision.0.saturating_add(1);
    Token { revision: Revision(now.0.max(next)), ..UNMARKED }
}

/// True for a generation from [`name_emptied_copy`]. Only an operator chooses such a copy.
pub fn is_emptied_copy(generation: Token) -> bool {
    generation.epoch == UNMARKED.epoch && generation != UNMARKED
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EmptiedRank {
    /// It is erased.
    Surplus,
    /// It is kept, but is not worth an event, and goes first when room is needed.
    Latest,
    Largest,
}

/// Ranks one of a slot's copies, which are listed from the oldest on.
pub fn rank_emptied_copy(copies: &[&EmptiedSizes], index: usize) -> EmptiedRank {
    let rank_volume = |(volume, bytes): (&String, &u64)| {
        let sizes = copies.iter().enumerate().filter_map(|(at, copy)| Some((copy.get(volume)?, Reverse(at))));
        if sizes.filter(|other| *other > (bytes, Reverse(index))).count() < KEPT_LARGEST {
            EmptiedRank::Largest
        } else if copies[index + 1..].iter().any(|later| later.contains_key(volume)) {
            EmptiedRank::Surplus
        } else {
            EmptiedRank::Latest
        }
    };
    copies[index].iter().map(rank_volume).max().unwrap_or(EmptiedRank::Surplus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inbox_that_is_emptied_all_day_keeps_three_copies_and_displaces_no_database() {
        let copy = |volume: &str, bytes: u64| EmptiedSizes::from([(volume.to_owned(), bytes)]);
        let mut kept = vec![copy("rows", 5)];
        for round in 0..100 {
            kept.push(copy("inbox", 1_000 + round % 7));
            let all = Vec::from_iter(&kept);
            let staying =
                (0..all.len()).filter(|index| rank_emptied_copy(&all, *index) > EmptiedRank::Surplus);
            let staying = Vec::from_iter(staying.map(|index| all[index].clone()));
            kept = staying;
        }
        assert_eq!(kept, [copy("rows", 5), copy("inbox", 1_006), copy("inbox", 1_006), copy("inbox", 1_001)]);
        assert_eq!(rank_emptied_copy(&Vec::from_iter(&kept), 3), EmptiedRank::Latest);
    }
}
