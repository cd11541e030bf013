//! Passes on the SQL of a dump, without what belongs to the server that it comes from: owners, grants, tablespaces and the
//! database itself. Lines keep their numbers, so that psql's errors point into the user's file.

use std::io::{BufRead, Write};

use anyhow::{Context, bail, ensure};

use super::statements::Statement;
use crate::member::log;

const HEADER: &[u8] = b"-- PostgreSQL database dump";
const TRAILER: &[u8] = b"-- PostgreSQL database dump complete";
/// The commands of psql that `pg_dump` writes.
const SKIPPED_COMMANDS: [&[u8]; 4] = [b"\\connect ", b"\\encoding ", b"\\restrict ", b"\\unrestrict "];

/// Without a search path, a check or a view fails if its function names anything without a schema.
const CLEAR_SEARCH_PATH: &[u8] = b"SELECT pg_catalog.set_config('search_path', '', false);";

#[derive(Debug, PartialEq, Eq)]
enum Treatment {
    Keep,
    Skip,
    /// Rows follow the statement.
    Copy,
    /// A schema stays in the database while an extension is in it.
    CreateSchema,
    CreateExtension,
    SkipEventTrigger,
}

fn choose_treatment(words: &[&str]) -> anyhow::Result<Treatment> {
    Ok(match words {
        ["rollback"] | ["rollback", "work" | "transaction"] | ["abort", ..] => {
            bail!("a dump cannot roll its transaction back")
        }
        ["create", "event", "trigger", ..] => Treatment::SkipEventTrigger,
        ["grant" | "revoke" | "begin" | "start" | "commit" | "end", ..]
        | ["alter", "default", "privileges", ..]
        | ["alter", .., "owner", "to", _]
        | ["set" | "reset", "session", "authorization", ..]
        | ["set", "role" | "default_tablespace" | "transaction_timeout", ..]
        | ["create" | "alter" | "drop", "database", ..]
        | ["drop", "extension" | "schema", ..]
        | ["alter" | "drop", "event", "trigger", ..]
        | ["comment", "on", "database" | "extension", ..]
        | ["comment", "on", "event", "trigger", ..] => {
            // A column or a table may be called owner.
            if words.starts_with(&["alter"]) && words.contains(&"rename") {
                Treatment::Keep
            } else {
                Treatment::Skip
            }
        }
        ["copy", rest @ ..] if rest.windows(2).any(|pair| pair == ["from", "stdin"]) => Treatment::Copy,
        ["create", "schema", _] => Treatment::CreateSchema,
        ["create", "extension", ..] => Treatment::CreateExtension,
        _ => Treatment::Keep,
    })
}

/// Runs before a `CREATE EXTENSION`. The project's file may have put the extension into another schema than the dump wants,
/// and only the file can create an untrusted one.
fn prepare_extension(statement: &[u8]) -> String {
    let hex: String = statement
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|it| char::from_digit(it.into(), 16))
        .collect();
    let block = format!(
        r#"do $$ declare
        wanted text[] := regexp_match(convert_from(decode('{hex}', 'hex'), 'UTF8'),
            'EXISTS ("[^"]+"|[^ ]+) WITH SCHEMA ((?:"[^"]*")+|[^ ;]+)');
        extension text := (parse_ident(wanted[1]))[1];
        present text := (select nspname from pg_extension join pg_namespace n on n.oid = extnamespace where extname = extension);
        is_trusted boolean := (select bool_or(trusted or not superuser) from pg_available_extension_versions where name = extension);
        begin
        if is_trusted and present <> (parse_ident(wanted[2]))[1] then execute format('drop extension %I', extension);
        elsif not is_trusted and present is null then
            raise 'the dump needs the extension %; add it to `extensions` in the project''s file, and deploy that', extension;
        end if; end $$;"#
    );
    block.replace('\n', " ")
}

/// Returns true if rows follow. `is_before_objects` holds from the header of `pg_dump` until the first object. There,
/// `--clean` drops what an empty database does not have.
fn write_statement(
    statement: &mut Statement,
    is_before_objects: &mut bool,
    output: &mut impl Write,
) -> anyhow::Result<bool> {
    let words: Vec<&str> = statement.words.iter().map(String::as_str).collect();
    let (before, code) = statement.text.split_at(statement.start);
    let is_cleaning =
        *is_before_objects && matches!(words[..], ["drop" | "alter", ..]) && words.contains(&"drop");
    let treatment =
        if is_cleaning || code == CLEAR_SEARCH_PATH { Treatment::Skip } else { choose_treatment(&words)? };
    *is_before_objects &= treatment == Treatment::Skip || matches!(words[..], ["set" | "select", ..]);
    let line_ends = |text: &[u8]| text.iter().copied().filter(|byte| *byte == b'\n').collect::<Vec<u8>>();
    match treatment {
        Treatment::Keep | Treatment::Copy => output.write_all(&statement.text)?,
        Treatment::Skip => output.write_all(&line_ends(&statement.text))?,
        Treatment::SkipEventTrigger => {
            log(format_args!(
                "skipping the event trigger {}, which only a superuser may create",
                words.get(3).unwrap_or(&"")
            ));
            output.write_all(&line_ends(&statement.text))?;
        }
        Treatment::CreateSchema => match code.strip_prefix(b"CREATE SCHEMA ") {
            Some(name) => output.write_all(&[before, b"CREATE SCHEMA IF NOT EXISTS ", name].concat())?,
            None => output.write_all(&statement.text)?,
        },
        Treatment::CreateExtension => {
            output.write_all(&[before, prepare_extension(code).as_bytes(), code].concat())?;
        }
    }
    if let ["set", "standard_conforming_strings", .., value] = words[..] {
        statement.has_escapes = value == "off";
    }
    statement.clear();
    Ok(treatment == Treatment::Copy)
}

/// Fails if the dump is not whole.
pub fn copy_dump(mut dump: impl BufRead, output: &mut impl Write) -> anyhow::Result<()> {
    let mut statement = Statement::default();
    let mut is_in_rows = false;
    let mut awaits_trailer = false;
    let mut is_before_objects = false;
    let mut line = Vec::new();
    for number in 1_u64.. {
        line.clear();
        if dump.read_until(b'\n', &mut line)? == 0 {
            break;
        }
        if is_in_rows {
            is_in_rows = !matches!(&line[..], b"\\.\n" | b"\\.\r\n" | b"\\.");
            output.write_all(&line)?;
            continue;
        }
        let mut rest = line.strip_prefix(b"\xef\xbb\xbf").filter(|_| number == 1).unwrap_or(&line);
        if !statement.has_begun() {
            is_before_objects |= rest.trim_ascii_end() == HEADER;
            awaits_trailer =
                (awaits_trailer || rest.trim_ascii_end() == HEADER) && rest.trim_ascii_end() != TRAILER;
            if SKIPPED_COMMANDS.iter().any(|command| rest.starts_with(command)) {
                rest = b"\n";
            }
        }
        while let Some(after) = statement.take(rest).with_context(|| format!("line {number}"))? {
            is_in_rows = write_statement(&mut statement, &mut is_before_objects, output)
                .with_context(|| format!("line {number}"))?;
            if is_in_rows {
                output.write_all(b"\n")?;
                break;
            }
            rest = after;
        }
    }
    ensure!(
        !is_in_rows && !awaits_trailer && !statement.has_begun(),
        "the dump is cut short, or its last statement has no semicolon"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(dump: &str) -> anyhow::Result<String> {
        let mut output = Vec::new();
        copy_dump(dump.as_bytes(), &mut output)?;
        Ok(String::from_utf8(output)?)
    }

    #[test]
    fn owners_and_grants_go_and_lines_keep_their_numbers() {
        let dump = "\\restrict a\nALTER TABLE public.\"t;\"\n OWNER TO \"U\";\nBEGIN; GRANT ALL ON t TO u; select 1;\nCOMMIT;\n\
                    CREATE SCHEMA s;";
        assert_eq!(filter(dump).unwrap(), "\n\n\n select 1;\n\nCREATE SCHEMA IF NOT EXISTS s;");
    }

    #[test]
    fn a_dump_neither_cleans_the_empty_database_nor_clears_its_search_path() {
        let frame =
            |sql: &str| format!("-- PostgreSQL database dump\n{sql}\n-- PostgreSQL database dump complete\n");
        let start = "SELECT pg_catalog.set_config('search_path', '', false);\nALTER TABLE t DROP CONSTRAINT c;\nDROP TABLE t;\n";
        let rest = "CREATE TABLE t ();\nDROP TABLE t;";
        assert_eq!(filter(&frame(&format!("{start}{rest}"))).unwrap(), format!("\n\n\n\n{rest}"));
        assert_eq!(filter("DROP TABLE t;").unwrap(), "DROP TABLE t;");
    }

    #[test]
    fn rows_and_bodies_stay_as_they_are() {
        for text in [
            "COPY t (a) FROM stdin;\nGRANT it's;\n\\N\n\\.\n",
            "insert into t values ('a;\nGRANT b;', E'\\';\nCOMMIT;', $1$);",
            "create function f() returns int as $x$ begin; $$;\nGRANT a; end $x$ language plpgsql;",
            "create function f() returns int begin atomic select case when true then 1 end;\nEND;",
            "/* a /* b */ ; GRANT c; */ alter table t rename owner to holder;",
            "set standard_conforming_strings = off; select '\\'; GRANT a;';",
        ] {
            assert_eq!(filter(text).unwrap(), text);
        }
    }

    #[test]
    fn a_dump_that_is_cut_short_or_leaves_sql_is_refused() {
        let header = "-- PostgreSQL database dump\nselect 1;\n";
        for text in
            [header, "COPY t FROM stdin;\n1\n", "select 'a;", "delete from t", "\\! id\n", "ROLLBACK;"]
        {
            assert!(filter(text).is_err(), "{text}");
        }
        filter(&format!("{header}-- PostgreSQL database dump complete\n")).unwrap();
    }
}
