//! Data that were written long before a fault, so that no replay of the newest writes mends or notices their damage.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorate_rig::wait::await_some;

use super::connection::{Dbms, PASSWORD};
use super::replica_set::ReplicaSet;

const PAGE_BYTES: u64 = 8_192;
const VALUE_BYTES: usize = 20_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldDamage {
    /// A part of a table's page, or of a value in Redis's log.
    ZeroedBytes,
    /// A whole page, which PostgreSQL takes for an unused one. For Redis, this and the next two concern the base file.
    ZeroedPage,
    Shortened,
    Missing,
    /// Redis has only zeroed bytes in place of these two.
    Reverted,
    ZeroedCommitLog,
}

pub enum OldData {
    /// The path within a state folder, and what the file held before its last change.
    Table {
        path: String,
        earlier: Vec<u8>,
    },
    Value,
}

fn write_zeros(path: &Path, at: u64, count: u64) {
    File::options().write(true).open(path).unwrap().write_all_at(&vec![0; count as usize], at).unwrap();
}

fn shorten(path: &Path, length: u64) {
    File::options().write(true).open(path).unwrap().set_len(length).unwrap();
}

/// Makes a member's record of its tables older than all its WAL, as a checkpoint on a busy server does.
fn outdate_record(path: &Path) {
    let mut record: serde_json::Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    *record.get_mut("redo").unwrap() = 1.into();
    fs::write(path, record.to_string()).unwrap();
}

/// The last file of Redis's manifest that has this type.
fn find_redis_file(state: &Path, kind: &str) -> PathBuf {
    let folder = state.join("appendonlydir");
    let manifest = fs::read_to_string(folder.join("appendonly.aof.manifest")).unwrap();
    folder.join(manifest.lines().rfind(|line| line.contains(kind)).unwrap().split(' ').nth(1).unwrap())
}

impl OldData {
    /// A member of PostgreSQL knows of them from its next start on.
    pub fn write(set: &ReplicaSet, primary: usize) -> Self {
        if set.dbms == Dbms::Redis {
            return Self::Value;
        }
        set.execute(
            primary,
            "create table if not exists ledger with (fillfactor = 40, autovacuum_enabled = off) \
             as select n, 1 amount from generate_series(1, 1000) n; checkpoint",
        );
        let path =
            format!("pg/{}", set.exec("db", &["psql", "-XAtc", "select pg_relation_filepath('ledger')"]));
        let earlier = fs::read(set.find_folder(primary).join("data").join(&path)).unwrap();
        set.execute(primary, "update ledger set amount = 2; vacuum freeze ledger; checkpoint");
        set.await_whole();
        (0..3).for_each(|host| set.execute(host, "checkpoint"));
        Self::Table { path, earlier }
    }

    /// Before a fault: waits until the member that will be damaged has taken note of the data. PostgreSQL also gets the
    /// ordinary changes that look like damage.
    pub fn prepare(&self, set: &ReplicaSet, primary: usize, state: &Path) {
        if let Self::Table { .. } = self {
            set.execute(
                primary,
                "drop table if exists dropped; create table dropped as select generate_series(1, 900) n; \
                 create table if not exists cut (n int); create unlogged table if not exists unlogged (n int); \
                 with gone as (delete from cut returning n) \
                 insert into cut select generate_series(1, 900) where not exists (select from gone); \
                 vacuum cut; insert into unlogged values (1)",
            );
            return await_some("the tables are recorded", || {
                state.join("tables").exists().then_some(()).ok_or_else(String::new)
            });
        }
        set.await_answer(primary, &format!("SET ledger {}", "v".repeat(VALUE_BYTES)), "+OK");
        set.await_whole();
        let log = find_redis_file(state, " type i");
        let length = log.metadata().unwrap().len();
        await_some("the value is in the checksum", || {
            let text = fs::read_to_string(state.join("log-sum")).map_err(|error| error.to_string())?;
            let (name, sum): (String, serde_json::Value) = serde_json::from_str(&text).unwrap();
            if log.ends_with(name) && sum["length"].as_u64() >= Some(length) { Ok(()) } else { Err(text) }
        });
    }

    /// `place` chooses where the damage is.
    pub fn damage(&self, damage: OldDamage, state: &Path, place: u64) {
        let Self::Table { path, earlier } = self else { return damage_redis(damage, state, place) };
        if place.is_multiple_of(2) {
            outdate_record(&state.join("tables"));
        }
        let table = state.join(path);
        let page = place % (earlier.len() as u64 / PAGE_BYTES) * PAGE_BYTES;
        match damage {
            OldDamage::ZeroedBytes => write_zeros(&table, page + PAGE_BYTES - 512, 512),
            OldDamage::ZeroedPage => write_zeros(&table, page, PAGE_BYTES),
            OldDamage::Shortened => shorten(&table, page),
            OldDamage::Missing => fs::remove_file(table).unwrap(),
            OldDamage::Reverted => fs::write(table, earlier).unwrap(),
            OldDamage::ZeroedCommitLog => write_zeros(&state.join("pg/pg_xact/0000"), 0, 4_096),
        }
    }

    #[track_caller]
    pub fn await_intact(&self, set: &ReplicaSet) {
        (0..3).for_each(|host| {
            let (request, answer) = self.describe_check();
            set.await_answer(host, request, &answer);
        });
    }

    /// Fails if the member answers with anything but the intact data.
    #[track_caller]
    pub fn assert_intact(&self, set: &ReplicaSet, host: usize) {
        let (request, wanted) = self.describe_check();
        let ask = || set.connect(host, PASSWORD).and_then(|mut connection| connection.ask(request));
        assert_eq!(await_some("the old data can be read", || ask().ok_or_else(String::new)), wanted);
    }

    fn describe_check(&self) -> (&'static str, String) {
        match self {
            Self::Table { .. } => ("select sum(amount) from ledger;", "2000".to_owned()),
            Self::Value => ("BITCOUNT ledger", format!(":{}", VALUE_BYTES * b'v'.count_ones() as usize)),
        }
    }
}

fn damage_redis(damage: OldDamage, state: &Path, place: u64) {
    let base = find_redis_file(state, " type b");
    let middle = base.metadata().unwrap().len() / 2;
    match damage {
        OldDamage::ZeroedPage => write_zeros(&base, middle, middle / 2),
        OldDamage::Shortened => shorten(&base, middle),
        OldDamage::Missing => fs::remove_file(base).unwrap(),
        OldDamage::ZeroedBytes | OldDamage::Reverted | OldDamage::ZeroedCommitLog => {
            let log = find_redis_file(state, " type i");
            let end = fs::read(&log).unwrap().windows(4).rposition(|bytes| bytes == b"vvvv").unwrap();
            write_zeros(&log, end as u64 - 4_096 - place % 4_096, 4_096);
        }
    }
}
