//! Runs the members of a service with the key `database`. The guard starts this program as the member's process and as each
//! of its hooks, under the database's account and in the instance's control group. So nothing here runs as root, and
//! nothing here outlives its instance.
//!
//! The actions are those of any `primary.hooks`, and two more: `prepare` precedes each start, and `run` is the server's
//! parent. Each hook is a new process, so an upgrade of Quorate changes the hooks of a running database. The node itself
//! starts the actions that make and verify a backup, and the one that carries out an order about a project's database.

mod aside;
mod backup;
mod file_sum;
mod interruption;
mod marks;
mod member;
mod parent;
mod postgres;
mod reached;
mod redis;
mod segments;

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_model::database::{
    BACKUP_ACTION, CLIENT_ACTION, DatabaseKind, MEMBER_ARGUMENT, ORDER_ACTION, STATUS_PAUSE, VERIFY_ACTION,
};
use quorate_model::primary::{HookAnswer, MemberCondition, MemberProblemKind, RESTART_CODE};

use crate::interruption::Interruption;
use crate::member::{Database, DatabaseMember, log, problem};

/// True if this host has the server of such a database.
pub fn is_installed(kind: DatabaseKind) -> bool {
    match kind {
        DatabaseKind::Postgres => postgres::has_server(),
        DatabaseKind::Redis => redis::has_server(),
    }
}

/// Does the work of a member if this process was started as a part of one, and returns its exit code.
pub fn run_if_member() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    arguments.next().filter(|first| first == MEMBER_ARGUMENT)?;
    let [kind, action] =
        [(); 2].map(|()| arguments.next().unwrap_or_default().to_string_lossy().into_owned());
    Some(run_action(&kind, &action).unwrap_or_else(|error| {
        log(format_args!("{error:#}"));
        ExitCode::FAILURE
    }))
}

fn run_action(kind: &str, action: &str) -> anyhow::Result<ExitCode> {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let kind =
        DatabaseKind::ALL.into_iter().find(|known| known.name() == kind).context("unknown database")?;
    if action == CLIENT_ACTION {
        return postgres::run_client(&Vec::from_iter(std::env::args().skip(4)));
    }
    if action == VERIFY_ACTION {
        let download = marks::Marks::for_one_run(backup::DOWNLOAD.into());
        match kind {
            DatabaseKind::Postgres => postgres::verify_base_backup(&download)?,
            DatabaseKind::Redis => redis::verify_dump(&download)?,
        }
        return Ok(ExitCode::SUCCESS);
    }
    let mut member = DatabaseMember::from_environment()?;
    if !matches!(action, "prepare" | "run") {
        // A hook that writes to a hung disk could not even be killed.
        parent::check_disk(&member)?;
    }
    segments::choose_primary_host(&mut member, action)?;
    let database: Box<dyn Database> = match kind {
        DatabaseKind::Postgres => Box::new(postgres::Postgres::new(member.clone())),
        DatabaseKind::Redis => Box::new(redis::Redis::new(member.clone())),
    };
    let hook = match action {
        "prepare" => {
            member.run.clear()?;
            parent::forget_disk_probe(&member)?;
            return database.prepare().map(|()| ExitCode::SUCCESS);
        }
        "run" => return database.run(&parent::Parent::begin(&member)?),
        BACKUP_ACTION => return backup::send_backup(&member, &*database).map(|()| ExitCode::SUCCESS),
        ORDER_ACTION if kind == DatabaseKind::Postgres => {
            return postgres::answer_order(&postgres::Postgres::new(member)).map(|()| ExitCode::SUCCESS);
        }
        "position" => Database::position,
        "init" => Database::init,
        "promote" => Database::promote,
        "follow" => Database::follow,
        "status" if member.repeats_status => return keep_answering(&member, &*database),
        "status" => Database::status,
        _ => bail!("unknown action {action:?}"),
    };
    report_outcome(&member, &*database, hook(&*database))
}

/// Answers until something goes wrong, or it is time for a new process with new logins.
fn keep_answering(member: &DatabaseMember, database: &dyn Database) -> anyhow::Result<ExitCode> {
    const REPEATS: u32 = 60;
    let mut check = database.repeat_status();
    let mut outcome = check();
    for _ in 0..REPEATS {
        if !outcome.as_ref().is_ok_and(|answer| answer.condition.stage.is_none()) {
            break;
        }
        // An answer without trouble has no exit code to pass on.
        let _ = report_outcome(member, database, outcome)?;
        std::thread::sleep(Duration::from_millis(STATUS_PAUSE.0));
        parent::check_disk(member)?;
        outcome = check();
    }
    report_outcome(member, database, outcome)
}

fn report_outcome(
    member: &DatabaseMember,
    database: &dyn Database,
    outcome: anyhow::Result<HookAnswer>,
) -> anyhow::Result<ExitCode> {
    const MAX_ANSWER_BYTES: usize = 8_000;
    let mut answer = match outcome.map_err(anyhow::Error::downcast::<Interruption>) {
        Ok(answer) => answer,
        Err(Ok(Interruption::InProgress(stage))) => HookAnswer {
            data: None,
            condition: MemberCondition { stage: Some(stage), ..MemberCondition::default() },
        },
        Err(Ok(why)) if member.is_primary => bail!(why),
        Err(Ok(why)) => {
            log(format_args!("restarting: {why}"));
            return Ok(ExitCode::from(RESTART_CODE));
        }
        Err(Err(error)) => return Err(error),
    };
    answer.condition.problems.splice(0..0, aside::list_aside_problems(&member.state));
    if let Some(damage) = database.describe_damage() {
        answer.condition.is_damaged = true;
        answer.condition.problems.insert(0, problem(MemberProblemKind::Durability, damage));
    }
    // The guard reads only the end of a long output, and would take the rest for a failure.
    while serde_json::to_string(&answer)?.len() > MAX_ANSWER_BYTES
        && answer.condition.problems.pop().is_some()
    {}
    writeln!(std::io::stdout(), "{}", serde_json::to_string(&answer)?)?;
    Ok(ExitCode::SUCCESS)
}
