//! Maps the owners of an account's files to a form that is portable between hosts. On another host the account has a
//! different id, and so do the users in its containers. Does not touch the files.

use serde::{Deserialize, Serialize};

use crate::system::{Account, read_text};

/// A user or group in host-independent form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FileOwner {
    /// An id as the account's containers see it: 0 is the account itself, and higher ids are its subordinate ids.
    Inside(u32),
    /// The same number on each host.
    Number(u32),
}

/// Ranges of host ids, as first id and length. Concatenated, they map to container ids counted from 0.
type IdRanges = Vec<(u32, u32)>;

/// The users and groups that files of an account may belong to on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileOwners {
    users: IdRanges,
    groups: IdRanges,
}

impl FileOwners {
    /// Loads the possible owners for an account: all ids for root; otherwise the account's own id and its subordinate
    /// ids.
    pub fn load(account: &Account) -> Self {
        let read = |path| read_text(path).unwrap_or_default();
        Self::parse(account, &read("/etc/subuid"), &read("/etc/subgid"))
    }

    fn parse(account: &Account, users: &str, groups: &str) -> Self {
        if account.uid == 0 {
            return Self { users: vec![(0, u32::MAX)], groups: vec![(0, u32::MAX)] };
        }
        let all = |own, text: &str| {
            let mut ranges: IdRanges = text.lines().filter_map(|line| parse_range(account, line)).collect();
            // Engines use the ranges in ascending order, regardless of the order of the lines.
            ranges.sort_unstable();
            ranges.insert(0, (own, 1));
            ranges
        };
        Self { users: all(account.uid, users), groups: all(account.gid, groups) }
    }

    /// Converts a local user id to portable form. Returns `None` if the account's files cannot belong to that user.
    pub fn portable_user(&self, uid: u32) -> Option<FileOwner> {
        container_id(&self.users, uid).map(FileOwner::Inside)
    }

    /// Converts a local group id to portable form. Other groups keep their number, because the account may be a member
    /// of them.
    pub fn portable_group(&self, gid: u32) -> FileOwner {
        container_id(&self.groups, gid).map_or(FileOwner::Number(gid), FileOwner::Inside)
    }

    /// Converts a portable user to this host's user id.
    pub fn local_user(&self, owner: FileOwner) -> Option<u32> {
        host_id(&self.users, owner)
    }

    /// Converts a portable group to this host's group id.
    pub fn local_group(&self, owner: FileOwner) -> Option<u32> {
        host_id(&self.groups, owner)
    }
}

/// Parses a `NAME:FIRST:COUNT` line if it belongs to the account. `NAME` may also be the account's numeric id.
fn parse_range(account: &Account, line: &str) -> Option<(u32, u32)> {
    let mut parts = line.trim().split(':');
    let whose = parts.next()?;
    let own = whose == account.name || whose.parse() == Ok(account.uid);
    let range = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    own.then_some(range)
}

fn container_id(ranges: &IdRanges, id: u32) -> Option<u32> {
    let mut before = 0_u32;
    for (first, count) in ranges {
        if let Some(at) = id.checked_sub(*first).filter(|at| at < count) {
            return before.checked_add(at);
        }
        before = before.saturating_add(*count);
    }
    None
}

fn host_id(ranges: &IdRanges, owner: FileOwner) -> Option<u32> {
    let mut left = match owner {
        FileOwner::Number(id) => return Some(id),
        FileOwner::Inside(id) => id,
    };
    for (first, count) in ranges {
        if left < *count {
            return first.checked_add(left);
        }
        left -= count;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(name: &str, uid: u32) -> Account {
        Account { name: name.to_owned(), uid, gid: uid, groups: vec![uid], home: "/".to_owned() }
    }

    #[test]
    fn an_account_and_those_of_its_containers_are_the_same_on_hosts_that_number_them_differently() {
        let here =
            FileOwners::parse(&account("web", 1001), "app:1:9\nweb:300000:65536\n", "1001:200000:65536");
        let there =
            FileOwners::parse(&account("web", 1007), "web:900000:100\nweb:100000:65436\n", "web:7:65536");
        for (user, same) in [(1001, 1007), (300_000, 100_000), (300_998, 100_998), (365_534, 900_098)] {
            assert_eq!(there.local_user(here.portable_user(user).unwrap()), Some(same), "{user}");
        }
        assert_eq!(there.local_group(here.portable_group(200_000)), Some(7));
        // A group that it shares with others is theirs too.
        assert_eq!(there.local_group(here.portable_group(33)), Some(33));
        for other in [0, 1, 1000, 299_999, 365_536] {
            assert_eq!(here.portable_user(other), None, "{other}");
        }
    }

    #[test]
    fn what_root_owns_for_others_keeps_its_number_and_is_found_in_containers_without_root() {
        let root = FileOwners::parse(&account("root", 0), "", "");
        assert_eq!(root.local_user(root.portable_user(999).unwrap()), Some(999));
        let rootless = FileOwners::parse(&account("pods", 1000), "pods:100000:65536", "pods:100000:65536");
        assert_eq!(rootless.local_user(root.portable_user(999).unwrap()), Some(100_998));
        assert_eq!(rootless.local_user(root.portable_user(0).unwrap()), Some(1000));
        let without = FileOwners::parse(&account("plain", 1000), "", "");
        assert_eq!(without.local_user(root.portable_user(999).unwrap()), None);
    }
}
