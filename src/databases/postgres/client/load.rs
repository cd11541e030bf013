//! Loads a dump from stdin in one transaction, which commits only once the whole dump has been read.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::process::{Child, Stdio};

use anyhow::{Context, bail, ensure};

use super::dump_filter::copy_dump;
use super::{ask_server, build_command};
use crate::member::log;
use crate::postgres::programs::Programs;

const BUFFER_BYTES: usize = 1 << 20;
/// Limits that a project has set for its own queries do not apply.
const SETTINGS: &str =
    "-c statement_timeout=0 -c idle_in_transaction_session_timeout=0 -c client_min_messages=error";
/// A dump lacks the settings of its database. Without its schema in the path, `citext` silently compares like `text`.
const ADVISE_SEARCH_PATH: &str = "format('ALTER DATABASE %I SET search_path = %s, %s', current_database(), \
    current_setting('search_path'), string_agg(distinct quote_ident(nspname), ', ')) \
    from pg_extension join pg_namespace n on n.oid = extnamespace \
    where extrelocatable and nspname <> all(current_schemas(true)) having count(*) > 0";
const COUNT_TABLES: &str =
    "(select count(*) from pg_catalog.pg_class c where oid >= 16384 and relkind in ('r', 'p')
    and relpersistence <> 't' and not exists (
        select from pg_catalog.pg_depend where (classid, objid, deptype) = (c.tableoid, c.oid, 'e')))";
/// Extensions stay, and so do their schemas, because the project's role could not create every one again.
const DROP_CONTENTS: &str = "do $$ declare item record; statement text; begin
    perform set_config('search_path', 'pg_catalog', true);
    for item in select classid, objid from pg_depend d join pg_namespace n on (n.tableoid, n.oid) = (refclassid, refobjid)
        where deptype = 'n' and nspname !~ '^pg_' and objid >= 16384 and classid <> 'pg_extension'::regclass
            and not exists (select from pg_depend o where (o.classid, o.objid, o.objsubid) = (d.classid, d.objid, 0)
                and o.deptype in ('e', 'i'))
        order by objid
    loop
        select format('drop %s %s cascade', case type when 'statistics object' then 'statistics'
                when 'aggregate' then 'routine' else type end, identity) into statement
            from pg_identify_object(item.classid, item.objid, 0) where identity is not null;
        if statement is not null then execute statement; end if;
    end loop;
    for item in select nspname from pg_namespace n where nspname !~ '^pg_' and nspname not in ('public', 'information_schema')
        and not exists (select from pg_depend where (refclassid, refobjid, deptype) = (n.tableoid, n.oid, 'n')
            or (classid, objid, deptype) = (n.tableoid, n.oid, 'e'))
    loop
        execute format('drop schema %I', item.nspname);
    end loop;
    for item in select pubname from pg_publication where pg_has_role(pubowner, 'usage') loop
        execute format('drop publication %I', item.pubname);
    end loop;
    perform lo_unlink(oid) from pg_largeobject_metadata;
end $$; reset search_path";

/// True for an archive that `pg_restore` reads, and false for plain SQL.
fn is_archive(start: &[u8]) -> anyhow::Result<bool> {
    ensure!(!start.is_empty(), "the dump is empty");
    ensure!(
        !start.starts_with(b"\x1f\x8b"),
        "the dump is compressed; pipe it through gunzip into `--load -`"
    );
    Ok(start.starts_with(b"PGDMP") || start.starts_with(b"toc.dat\0"))
}

/// Starts a `pg_restore` that turns the archive on stdin into SQL.
fn start_conversion(programs: &Programs, start: Vec<u8>) -> anyhow::Result<Child> {
    let mut command = build_command(programs, "pg_restore");
    command.arg(if start.starts_with(b"PGDMP") { "--format=custom" } else { "--format=tar" });
    command.args(["--file=-", "--no-owner", "--no-acl"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().context("cannot run pg_restore")?;
    let mut input = child.stdin.take().context("pg_restore has no input")?;
    // pg_restore reports an archive that ends early.
    std::thread::spawn(move || io::copy(&mut start.as_slice().chain(io::stdin()), &mut input));
    Ok(child)
}

fn send_dump(programs: &Programs, start: Vec<u8>, psql: &mut impl Write) -> anyhow::Result<()> {
    if is_archive(&start)? {
        let mut conversion = start_conversion(programs, start)?;
        let sql = conversion.stdout.take().context("pg_restore has no output")?;
        let copied = copy_dump(BufReader::with_capacity(BUFFER_BYTES, sql), psql);
        let has_converted = conversion.wait()?.success();
        copied?;
        ensure!(has_converted, "pg_restore cannot read the dump");
    } else {
        copy_dump(BufReader::with_capacity(BUFFER_BYTES, start.as_slice().chain(io::stdin())), psql)?;
    }
    psql.write_all(b"\ncommit;\n")?;
    Ok(psql.flush()?)
}

pub fn load_dump(programs: &Programs, replaces: bool) -> anyhow::Result<()> {
    let mut start = Vec::new();
    io::stdin().take(8).read_to_end(&mut start)?;
    is_archive(&start)?;
    ensure!(
        replaces || ask_server(programs, COUNT_TABLES)? == "0",
        "the database has tables already; to drop them with their rows and load the dump in their place, add --replace"
    );
    let mut command = build_command(programs, "psql");
    command.env("PGOPTIONS", SETTINGS).args(["-Xqw", "--set=ON_ERROR_STOP=1", "--command=begin"]);
    command.args(replaces.then(|| format!("--command={DROP_CONTENTS}")));
    let mut psql = command
        .arg("--file=-")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .context("cannot run psql")?;
    let mut input = BufWriter::with_capacity(BUFFER_BYTES, psql.stdin.take().context("psql has no input")?);
    let sent = send_dump(programs, start, &mut input);
    drop(input);
    match (psql.wait()?.code(), sent) {
        (Some(0), Ok(())) => {}
        // psql has lost its connection, or was killed.
        (Some(2) | None, Ok(())) => {
            bail!("the connection has ended; the database has either all of the dump or none of it")
        }
        (Some(0), Err(error)) => bail!("{error:#}; nothing was loaded"),
        _ => bail!("the load has stopped at this error, and nothing was loaded"),
    }
    let mut analyze = build_command(programs, "psql");
    if !analyze.env("PGOPTIONS", SETTINGS).args(["-Xqwc", "analyze"]).stdin(Stdio::null()).status()?.success()
    {
        log(format_args!("queries may be slow until you run ANALYZE"));
    }
    let advice = ask_server(programs, ADVISE_SEARCH_PATH)?;
    if !advice.is_empty() {
        log(format_args!(
            "the dump has put extensions into a schema outside the search path, where queries miss their functions and \
             operators; if the original database had that schema in its path, run: {advice}"
        ));
    }
    let count = ask_server(programs, COUNT_TABLES)?;
    let noun = if count == "1" { "table" } else { "tables" };
    Ok(writeln!(io::stdout(), "loaded the dump; the database has {count} {noun}")?)
}
