//! What a member of Redis can say about its data.
//!
//! Redis forgets its offset when it restarts, and FLUSHALL would remove a term that was kept in a key. So two marks say what
//! the data are: `position` in the state folder, and [`Following`] for one run.

use quorate_model::primary::{MemberData, ReplicationPosition};
use serde::{Deserialize, Serialize};

use super::client::Info;

/// A primary syncs each write before it replies, so after a crash it has all confirmed writes of its term, unless its
/// files are damaged. The election therefore prefers the end of the log, wherever the members can tell that.
pub const WHOLE_TERM: u64 = i64::MAX as u64;

/// Written before a replica first attaches to the primary of a term.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Following {
    pub term: u64,
    /// The primary's offset when its term began.
    pub first_offset: u64,
    /// This member's replication id and position until then.
    pub earlier_id: String,
    pub earlier: MemberData,
}

impl Following {
    pub fn find_position(&self, info: &Info) -> anyhow::Result<MemberData> {
        // Redis has dropped its data for a full copy, and has not loaded that.
        if info.text("aof_enabled") == "0" {
            return Ok(MemberData::Unknown);
        }
        // A replica takes the primary's id at once, but is in the term only when it has all that came before.
        let offset = info.number("master_repl_offset")?;
        let is_in_term = info.text("master_replid") != self.earlier_id && offset >= self.first_offset;
        Ok(if is_in_term {
            MemberData::At(ReplicationPosition { term: self.term, offset })
        } else {
            self.earlier
        })
    }
}

/// The text of the mark `position`.
pub fn format_position(data: MemberData) -> String {
    match data {
        MemberData::Empty => "empty\n".to_owned(),
        MemberData::Unknown => "unknown\n".to_owned(),
        MemberData::At(ReplicationPosition { term, offset }) => format!("{term} {offset}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_in_a_term_only_with_the_new_id_and_all_that_came_before() {
        let at = |term, offset| MemberData::At(ReplicationPosition { term, offset });
        let following =
            Following { term: 4, first_offset: 100, earlier_id: "old".to_owned(), earlier: at(3, 80) };
        let find = |aof: u8, id: &str, offset: u64| {
            let info = Info::parse(&format!(
                "aof_enabled:{aof}\r\nmaster_replid:{id}\r\nmaster_repl_offset:{offset}\r\n"
            ));
            following.find_position(&info).unwrap()
        };
        let found = [find(1, "new", 100), find(1, "new", 99), find(1, "old", 500), find(0, "new", 500)];
        assert_eq!(found, [at(4, 100), at(3, 80), at(3, 80), MemberData::Unknown]);
        assert_eq!(found.map(|data| format_position(data).parse::<MemberData>().unwrap()), found);
    }
}
