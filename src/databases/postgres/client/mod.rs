//! What `quorate exec PROJECT` runs in a project's database. The node passes the project's login in libpq's variables, and
//! runs this under an id that has no account.

mod dump_filter;
mod load;
mod statements;

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, bail, ensure};
use quorate_model::database::{LOAD_PROGRAM, REPLACE_OPTION};

use super::programs::{Programs, find_cause};

pub fn run_client(words: &[String]) -> anyhow::Result<ExitCode> {
    let (program, arguments) = words.split_first().context("the command is empty")?;
    let newest = Programs::find_version(None)?;
    if program == LOAD_PROGRAM {
        // Only a release at least as new as the one that made an archive can read it.
        return load::load_dump(&newest, arguments == [REPLACE_OPTION]).map(|()| ExitCode::SUCCESS);
    }
    // A dump by a newer release may not load into this server.
    let version: u32 = ask_server(&newest, "current_setting('server_version_num')::int / 10000")?.parse()?;
    let mut command = build_command(&Programs::find_version(Some(version))?, program);
    // Without a destination, pg_restore would not use the variable.
    let has_destination = |word: &String| {
        ["-d", "--dbname", "-f", "--file", "-l", "--list"].iter().any(|it| word.starts_with(it))
    };
    if program == "pg_restore" && !arguments.iter().any(has_destination) {
        command.arg("--dbname=postgresql://");
    }
    bail!("cannot run {program}: {}", command.args(arguments).exec())
}

fn build_command(programs: &Programs, program: &str) -> Command {
    let mut command = programs.plain_command(program);
    command.env("PSQL_HISTORY", "/dev/null").env("PGCONNECT_TIMEOUT", "10").env("PGGSSENCMODE", "disable");
    command
}

fn ask_server(programs: &Programs, expression: &str) -> anyhow::Result<String> {
    let mut psql = build_command(programs, "psql");
    psql.args(["-XAtqwc", &format!("select {expression}")]).stdin(Stdio::null());
    let output = psql.output().context("cannot run psql")?;
    ensure!(output.status.success(), "{}", find_cause(&String::from_utf8_lossy(&output.stderr)));
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
