//! Replication slots. A slot keeps WAL on the server that has it, whether or not anybody will ever read it there.
//!
//! - A former primary drops all of its slots when it first follows another.
//! - From PostgreSQL 17, replicas keep copies of the logical slots that were created with `failover`. That needs a
//!   physical slot on the primary for each replica.
//! - Otherwise a replica has such a slot only from the start of a clone until it has caught up. After a long clone,
//!   `wal_keep_size` would not be enough.

use quorate_model::primary::{MemberProblem, MemberProblemKind};
use serde::Deserialize;

use super::session::PsqlSession;
use crate::member::{log, problem};

const MEMBER_PREFIX: &str = "quorate_member";
/// An expression for all slots of a server, whatever columns its version has.
pub const SELECT_SLOTS: &str = "(select coalesce(jsonb_agg(s), '[]') from pg_replication_slots s)";

/// Whether a slot's WAL is still there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum WalStatus {
    /// Only the slot keeps it, beyond `max_wal_size`.
    Extended,
    /// It is about to be removed.
    Unreserved,
    Lost,
    #[serde(other)]
    Reserved,
}

/// A row of `pg_replication_slots`. The names of slots consist of letters, digits and underscores.
#[derive(Debug, Clone, Deserialize)]
pub struct Slot {
    slot_name: String,
    active: bool,
    wal_status: Option<WalStatus>,
    #[serde(default)]
    failover: bool,
    #[serde(default)]
    synced: bool,
}

impl Slot {
    fn is_of_member(&self) -> bool {
        self.slot_name.starts_with(MEMBER_PREFIX)
    }

    fn is_lost(&self) -> bool {
        self.wal_status == Some(WalStatus::Lost)
    }
}

pub fn name_member_slot(ordinal: u32) -> String {
    format!("{MEMBER_PREFIX}{ordinal}")
}

fn drop_slot(session: &mut PsqlSession, name: &str) -> anyhow::Result<()> {
    session.execute(&format!("select pg_drop_replication_slot('{name}')"))
}

fn create_slot(session: &mut PsqlSession, name: &str) -> anyhow::Result<()> {
    session.execute(&format!("select pg_create_physical_replication_slot('{name}', true)"))
}

/// Drops the slots of a former primary. Those that began as copies are copies again, which only the server may drop.
pub fn drop_leftover_slots(session: &mut PsqlSession) -> anyhow::Result<()> {
    for slot in session.select::<Vec<Slot>>(SELECT_SLOTS)?.iter().filter(|slot| !slot.active && !slot.synced)
    {
        log(format_args!("dropping the replication slot {}, which belongs on the primary", slot.slot_name));
        drop_slot(session, &slot.slot_name)?;
    }
    Ok(())
}

/// Creates a slot on the primary that keeps the WAL from now on.
pub fn reserve_wal(primary: &mut PsqlSession, name: &str) -> anyhow::Result<()> {
    if primary.select::<Vec<Slot>>(SELECT_SLOTS)?.iter().any(|slot| slot.slot_name == name) {
        drop_slot(primary, name)?;
    }
    create_slot(primary, name)
}

/// Keeps a replica's slot on the primary for as long as it is needed. Returns its name if the replica has to use it.
pub fn tend_member_slot(
    primary: &mut PsqlSession,
    ordinal: u32,
    received: u64,
    of_replica: &[Slot],
) -> anyhow::Result<Option<String>> {
    const CLOSE_BYTES: u64 = 16 << 20;
    let name = name_member_slot(ordinal);
    let slots: Vec<Slot> = primary.select_prepared(SELECT_SLOTS)?;
    let own = slots.iter().find(|slot| slot.slot_name == name);
    // A replica drops the copy of a slot that is gone only for as long as it synchronizes.
    if slots.iter().any(|slot| slot.failover) || of_replica.iter().any(|slot| slot.synced) {
        if own.is_none_or(Slot::is_lost) {
            reserve_wal(primary, &name)?;
        }
        return Ok(Some(name));
    }
    if let Some(own) = own.filter(|own| !own.active) {
        if own.is_lost() || primary.identify()?.lsn <= received + CLOSE_BYTES {
            drop_slot(primary, &name)?;
        } else {
            primary.execute(&format!(
                "select pg_replication_slot_advance(slot_name, greatest(restart_lsn, '0/0'::pg_lsn + {received})) \
                 from pg_replication_slots where slot_name = '{name}'"
            ))?;
        }
    }
    Ok(None)
}

/// On the primary: the slots of the replicas that logical decoding must not get ahead of. A replica that is down is left
/// out, or decoding would wait for it.
pub fn list_synchronized_slots(slots: &[Slot]) -> Vec<String> {
    let has_failover_slots = slots.iter().any(|slot| slot.failover);
    let in_use = slots.iter().filter(|slot| has_failover_slots && slot.active && slot.is_of_member());
    let mut names: Vec<String> = in_use.map(|slot| slot.slot_name.clone()).collect();
    names.sort();
    names
}

/// Reports the slots that nobody reads, once they keep more WAL than the server would.
pub fn list_slot_problems(slots: &[Slot], is_primary: bool) -> impl Iterator<Item = MemberProblem> {
    // The copy of a slot is the primary's business, and a replica replaces a lost slot of its own.
    let unused = slots.iter().filter(move |slot| !slot.active && (is_primary || !slot.synced));
    unused.filter(|slot| !(slot.is_of_member() && slot.is_lost())).filter_map(|slot| {
        let name = &slot.slot_name;
        let what = match slot.wal_status? {
            WalStatus::Reserved => return None,
            WalStatus::Extended | WalStatus::Unreserved => "keeps WAL for",
            WalStatus::Lost => "no longer has the WAL for",
        };
        let remedy = format!("to remove it: select pg_drop_replication_slot('{name}')");
        Some(problem(MemberProblemKind::Slot, format!("{what} the unused replication slot {name}; {remedy}")))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_slots_that_nobody_reads_and_that_cost_something_are_problems() {
        let mut slots: Vec<Slot> = serde_json::from_value(json!([
            {"slot_name": "idle", "active": false, "wal_status": "reserved"},
            {"slot_name": "new", "active": false, "wal_status": null},
            {"slot_name": "quorate_member1", "active": true, "wal_status": "extended"},
            {"slot_name": "quorate_member2", "active": false, "wal_status": "lost"},
            {"slot_name": "feed", "active": false, "wal_status": "extended", "failover": true, "synced": true},
        ]))
        .unwrap();
        let counts = [true, false].map(|is_primary| list_slot_problems(&slots, is_primary).count());
        assert_eq!((counts, list_synchronized_slots(&slots)), ([1, 0], vec!["quorate_member1".to_owned()]));
        slots.pop();
        assert_eq!(list_synchronized_slots(&slots), Vec::<String>::new());
    }
}
