//! A worker for the jobs that say `workers: mail`: `cargo run -p quorate-sdk --example worker`.

use quorate_sdk::{Client, Error, Membership};

fn main() -> Result<(), Error> {
    let name = format!("mailer-{}", std::process::id());
    let session =
        Client::from_env()?.join_group(Membership { max_runs: 4, ..Membership::new("mail", &name) })?;
    session.serve_runs(|attempt| match &attempt.command[..] {
        [task, list] if task == "digest" => Ok(format!("the digest for {list} is sent")),
        other => Err(format!("{name} does not know {other:?}")),
    });
    Ok(())
}
