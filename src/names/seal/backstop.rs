//! A second copy of the seal that `nft flush ruleset` leaves alone, so that there is no gap until the first is restored.
//!
//! The kernel lets only the owner of such a table change it, and removes it when the owner ends. That is why it cannot
//! be the only copy: the seal has to outlast the node's process. The owner is an `nft` that waits for further commands.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_host::subprocess::find_program;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::{sleep, timeout};

use super::kernel::has_table;

const LOAD_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Backstop {
    table: String,
    owner: Child,
    /// The owner ends when this is closed, also if the node is killed.
    _input: ChildStdin,
}

impl Backstop {
    /// Fails before Linux 5.12, and with an `nft` that has no interactive mode.
    pub(super) async fn install(table: String, commands: &[String]) -> anyhow::Result<Self> {
        let mut command = Command::new(find_program("nft").context("nft is not installed")?);
        // Without a home, `nft` keeps no history of its commands.
        command.arg("-i").env("HOME", "/dev/null").kill_on_drop(true);
        let mut owner = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let mut input = owner.stdin.take().context("nft has no input")?;
        // One line is one transaction, so the table is complete once it exists.
        let line = format!("add table inet {table} {{ flags owner; }}; {}\n", commands.join("; "));
        let load = async {
            input.write_all(line.as_bytes()).await?;
            while !has_table(&table) {
                ensure!(owner.try_wait()?.is_none(), "nft has ended");
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        timeout(LOAD_TIMEOUT, load).await.context("nft has not made the table")??;
        Ok(Self { table, owner, _input: input })
    }

    pub(super) fn is_in_place(&self) -> bool {
        has_table(&self.table)
    }

    pub(super) async fn remove(mut self) {
        let _it_may_have_ended = self.owner.kill().await;
    }
}
