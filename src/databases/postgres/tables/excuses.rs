//! Asks the server whether pages that look wrong have an ordinary cause: their table was dropped, `VACUUM` has cut them off,
//! or the WAL since the last checkpoint writes them anew, as it does a page that a power loss has torn.

use std::collections::{BTreeMap, BTreeSet};

use super::pages::{PageFindings, TableFile};
use crate::postgres::damage::split_by_timeline;
use crate::postgres::files::Postgres;
use crate::postgres::programs::run_logged;
use crate::postgres::session::PsqlSession;
use crate::postgres::wal::{WalSegment, format_lsn};

/// Relations with lower numbers were made by `initdb`, and are never dropped.
const FIRST_USER_RELATION: u32 = 16_384;

/// The name of a database, and whether it allows connections. The shared catalogs are asked for in the usual one.
pub fn find_database(pg: &Postgres, number: u32) -> anyhow::Result<Option<(String, bool)>> {
    // A limit of -2 marks a database that is being dropped.
    pg.connect()?.select(&format!(
        "(select jsonb_build_array(datname, datallowconn) from pg_database
        where datconnlimit <> -2 and (oid = {number} or ({number} = 0 and datname = current_database())))"
    ))
}

/// Names the table or index of each file that is still in use.
pub fn name_relations(pg: &Postgres, files: &[TableFile]) -> anyhow::Result<BTreeMap<TableFile, String>> {
    let mut names = BTreeMap::new();
    for database in BTreeSet::from_iter(files.iter().map(|file| file.database)) {
        let Some((name, is_open)) = find_database(pg, database)? else { continue };
        let mut session = pg.connect_to_database(&name);
        for file in files.iter().filter(|file| file.database == database) {
            let ask = format!("{}::text", format_relation(*file));
            let answer: anyhow::Result<Option<String>> = match &mut session {
                Ok(session) => session.select(&ask),
                Err(error) => Err(anyhow::anyhow!("{error:#}")),
            };
            let relation = match answer {
                Ok(Some(relation)) => Some(relation),
                // A damaged catalog may be unable to name itself. One that was rewritten leaves no pages behind.
                Ok(None) if has_pages(pg, *file) && file.relation < FIRST_USER_RELATION => {
                    Some("a catalog".to_owned())
                }
                Ok(None) => None,
                Err(_) if file.relation < FIRST_USER_RELATION => Some("a catalog".to_owned()),
                Err(_) if !is_open => None,
                Err(error) => return Err(error),
            };
            names.extend(relation.map(|relation| (*file, format!("{relation} of the database {name}"))));
        }
    }
    Ok(names)
}

/// An SQL expression for the relation that has this file.
fn format_relation(file: TableFile) -> String {
    let tablespace = if file.database == 0 { 1664 } else { 0 };
    format!("pg_filenode_relation({tablespace}, {})", file.relation)
}

/// The length of the file's relation at its last `VACUUM` or `ANALYZE`.
fn count_pages(pg: &Postgres, file: TableFile) -> anyhow::Result<u64> {
    let Some((name, _)) = find_database(pg, file.database)? else { return Ok(0) };
    pg.connect_to_database(&name)?
        .select(&format!("(select relpages from pg_class where oid = {})", format_relation(file)))
}

fn has_pages(pg: &Postgres, file: TableFile) -> bool {
    pg.data.path(&file.path()).metadata().is_ok_and(|found| found.len() > 0)
}

/// Passes on each line of `pg_waldump`, from a position up to where the server is now.
fn read_wal(
    pg: &Postgres,
    session: &mut PsqlSession,
    from: u64,
    options: &[&str],
    mut take_line: impl FnMut(&str),
) -> anyhow::Result<()> {
    let to: u64 = session.select(
        "case when pg_is_in_recovery() then pg_last_wal_replay_lsn() else pg_current_wal_flush_lsn() end - '0/0'",
    )?;
    let history = pg.wal().read_history(session.identify()?.timeline)?;
    let size = pg.read_control()?.number("Bytes per WAL segment")?;
    // pg_waldump reads the files of one timeline only, and a record may continue in a file of the next.
    let links = pg.member.run.below(&format!("wal-links-{}", std::process::id()));
    links.clear()?;
    for (timeline, from, to) in split_by_timeline(&history, from, to, size) {
        for start in (from - from % size..to).step_by(size as usize) {
            let name = |timeline| WalSegment { timeline, start }.name(size);
            // pg_waldump would wait five seconds for it, and so would an election.
            anyhow::ensure!(pg.wal().files().has(&name(timeline)), "the WAL file {} is gone", name(timeline));
            std::os::unix::fs::symlink(pg.wal().files().path(&name(timeline)), links.path(&name(1)))?;
        }
    }
    let mut command = pg.programs()?.command(pg, "pg_waldump");
    command.args(options).args(["--start", &format_lsn(from), "--end", &format_lsn(to), "--path"]);
    command.arg(links.folder());
    run_logged(command, |line| {
        take_line(line);
        Ok(true)
    })
}

/// Reads `TRUNCATE base/5/16384 to 3 blocks flags 7`. Without the lowest flag, only other forks are cut.
fn parse_truncation(line: &str) -> Option<(TableFile, u64)> {
    match Vec::from_iter(line.split_once("desc: TRUNCATE ")?.1.split_whitespace())[..] {
        [path, "to", length, "blocks", "flags", flags] if flags.parse::<u32>().ok()? % 2 == 1 => {
            Some((TableFile::parse(path)?, length.parse().ok()?))
        }
        _ => None,
    }
}

/// Reads each `blkref #0: rel 1663/5/16384 blk 3`. A reference to another fork names that fork before the block.
fn parse_changed_pages(line: &str) -> impl Iterator<Item = (TableFile, u64)> {
    line.split("blkref #").skip(1).filter_map(|reference| {
        let words = Vec::from_iter(reference.split([' ', '/', ',']));
        let [_, "rel", _, database, relation, "blk", page, ..] = words[..] else { return None };
        let file =
            TableFile { database: database.parse().ok()?, relation: relation.parse().ok()?, segment: 0 };
        Some((file, page.parse().ok()?))
    })
}

/// Keeps the files with pages that the WAL does not explain. `recorded` is where the earlier record of the files begins.
pub fn retain_unexplained(
    pg: &Postgres,
    suspects: &mut BTreeMap<TableFile, PageFindings>,
    recorded: u64,
    redo: u64,
) -> anyhow::Result<()> {
    let segments = |first: TableFile| first..=TableFile { segment: u32::MAX, ..first };
    let is_wrong =
        |_: &TableFile, found: &mut PageFindings| !found.lost.is_empty() || !found.invalid.is_empty();
    let mut session = pg.connect()?;
    let excuse_truncation = |suspects: &mut BTreeMap<TableFile, PageFindings>, line: &str| {
        let Some((file, length)) = parse_truncation(line) else { return };
        for (_, found) in suspects.range_mut(segments(file)) {
            found.lost.retain(|page| *page < length);
            found.invalid.retain(|page| *page < length);
        }
    };
    let truncations = read_wal(pg, &mut session, recorded.min(redo), &["--rmgr=Storage"], |line| {
        excuse_truncation(suspects, line);
    });
    // A checkpoint may have recycled the WAL since the record.
    if truncations.is_err() {
        for (file, found) in suspects.iter_mut() {
            found.retain_certain_losses(count_pages(pg, *file).unwrap_or(0));
        }
    }
    suspects.retain(is_wrong);
    if suspects.is_empty() {
        return Ok(());
    }
    read_wal(pg, &mut session, redo, &[], |line| {
        excuse_truncation(suspects, line);
        for (file, page) in parse_changed_pages(line) {
            for (_, found) in suspects.range_mut(segments(file)) {
                found.lost.remove(&page);
                found.invalid.remove(&page);
            }
        }
    })?;
    suspects.retain(is_wrong);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_about_the_main_fork_explain_a_page() {
        let file = TableFile::parse("base/5/16384").unwrap();
        let cut = |flags| parse_truncation(&format!("desc: TRUNCATE base/5/16384 to 3 blocks flags {flags}"));
        assert_eq!([cut(7), cut(2)], [Some((file, 3)), None]);
        let line = "desc: X, blkref #0: rel 1663/5/16384 fork vm blk 0 FPW, blkref #1: rel 1663/5/16384 blk 4, \
                    blkref #2: rel 1663/5/16384 blk 9 FPW";
        assert_eq!(Vec::from_iter(parse_changed_pages(line)), [(file, 4), (file, 9)]);
    }
}
