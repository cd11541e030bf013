//! The databases of projects in a real PostgreSQL: the orders for its primary, and the client programs behind `exec`.

mod clients;
mod orders;

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use quorate_rig::parts::{require, require_root};
use quorate_rig::wait::await_some;
use serde_json::json;

use crate::cluster::rig::{Cluster, free_ports, quorate};
use crate::partition::postgres::PROGRAMS;

/// An agent that runs the service `db`, and another node that takes all commands.
struct Server {
    cluster: Cluster,
    programs: PathBuf,
    port: u16,
}

fn run_with_input(command: &mut Command, input: &[u8]) -> Output {
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // A command that fails may not read its input.
    let _ = child.stdin.take().unwrap().write_all(input);
    child.wait_with_output().unwrap()
}

/// The output of a command that has succeeded, or else its messages.
fn read_outcome(output: &Output) -> Result<String, String> {
    let read = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(read(&output.stdout)) } else { Err(read(&output.stderr)) }
}

impl Server {
    fn start_oldest() -> Self {
        require("postgres", Path::new(PROGRAMS).join("postgres").exists());
        Self::start(PROGRAMS.into())
    }

    /// Nobody stores a password first.
    fn start(programs: PathBuf) -> Self {
        require_root();
        let mut cluster = Cluster::prepared(2);
        for member in &mut cluster.members {
            member.timing = "heartbeat: {interval: 250ms, timeout: 20s}\nservice: {min_uptime: 0s}\nexec: {allow: admin}\n";
        }
        fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o711)).unwrap();
        let mut cluster = cluster.also(0, "").also(1, "split_brain: {role: agent}\n");
        cluster.start(0, &[]);
        cluster.ready(0);
        cluster.join(1);
        cluster.ready(1);
        let port = free_ports(1)[0];
        let parameters =
            json!({"shared_buffers": "8MB", "dynamic_shared_memory_type": "mmap", "max_connections": 20});
        let file = json!({
            "name": "db",
            "replicas": 1,
            "placement": {"constraints": ["node == n2"]},
            "spec": {"port": port, "environment": {"PATH": format!("{}:/usr/bin:/bin", programs.display())}},
            "database": {"kind": "postgres", "parameters": parameters},
        });
        let server = Self { cluster, programs, port };
        let plan = server.run(&["plan", "-f", "-"], file.to_string());
        assert!(format!("{plan:?}").contains("db-password") && plan.status.success(), "{plan:?}");
        assert!(!server.run(&["configs", "db-password"], "").status.success());
        server.cluster.deploy(0, &file.to_string());
        await_some("the server has a primary", || {
            read_outcome(&server.run(&["exec", "db", "--", "psql", "-c", ""], ""))
        });
        server
    }

    fn run(&self, arguments: &[&str], input: impl AsRef<[u8]>) -> Output {
        run_with_input(quorate().arg("--data-dir").arg(self.cluster.data(0)).args(arguments), input.as_ref())
    }

    /// Runs SQL as the superuser.
    #[track_caller]
    fn administer(&self, database: &str, sql: &str) -> String {
        let database = format!("PGDATABASE={database}");
        read_outcome(
            &self.run(&["exec", "db", "--", "env", &database, "psql", "-XAtqv", "ON_ERROR_STOP=1"], sql),
        )
        .unwrap()
    }
}
