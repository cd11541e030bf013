//! A cluster whose nodes own their hosts.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::partition::hosts::Host;
use crate::partition::rig::Cluster;

pub const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/partition/names");

pub struct NamedHosts {
    pub cluster: Cluster,
    /// The program of the hosts' container engine, once the nodes run with one.
    pub engine: Option<&'static str>,
}

impl NamedHosts {
    pub fn prepared(count: usize) -> Self {
        require("names", std::fs::exists("/bin/busybox").unwrap());
        let mut cluster = Cluster::prepared(count);
        std::fs::set_permissions(cluster.dir.path(), PermissionsExt::from_mode(0o711)).unwrap();
        cluster.equip(|cluster, at| {
            let mut command = Command::new(format!("{SCRIPTS}/host.sh"));
            command.arg(cluster.dir.path().join(format!("host-{at}")));
            let holder = cluster.lab.within(at, || command.spawn()).unwrap();
            await_some("the host has its own files", || {
                let program = std::fs::read_to_string(format!("/proc/{}/comm", holder.id())).unwrap();
                if program.trim() == "sleep" { Ok(()) } else { Err(program) }
            });
            cluster.edit_file(at, |file| file.replace("service: {", "service: {names: true, "));
            Host::OwnFiles(holder)
        });
        Self { cluster, engine: None }
    }

    /// Forms a cluster of three hosts. `engine` has the arguments of engine.sh.
    pub fn form_behind(mut self, firewall: &str, engine: &'static str) -> Self {
        for at in 0..3 {
            let line = format!("{SCRIPTS}/firewall.sh start {firewall}; {SCRIPTS}/engine.sh {engine}");
            println!("{}", self.shell(at, &line).unwrap());
        }
        self.cluster.form();
        self.engine = engine.split(' ').next();
        self
    }

    /// Deploys the recipe as `db`, without waiting for it.
    pub fn deploy_postgres(&self) {
        let password = self.write_file("password", "secret");
        self.cluster.done(0, &["config", "put", "db-password", "--secret", "-f", &password]);
        let recipe = String::from_utf8(self.cluster.run(0, &["recipe", "postgres"]).stdout).unwrap();
        self.cluster.done(0, &["deploy", "-f", &self.write_file("db.yaml", &recipe)]);
    }

    pub fn shell(&self, at: usize, line: &str) -> Result<String, String> {
        let mut command = self.cluster.host(at).command("sh");
        command
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "QUORATE_PARTS"));
        let output = command.args(["-ec", line]).output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        if output.status.success() { Ok(said) } else { Err(said + &String::from_utf8_lossy(&output.stderr)) }
    }

    #[track_caller]
    pub fn await_output(&self, at: usize, line: &str, wanted: &str) {
        await_some(&format!("`{line}` on host {at} prints {wanted:?}"), || {
            let said = self.shell(at, line)?;
            if said == wanted { Ok(()) } else { Err(said) }
        });
    }

    /// Waits until a command of Quorate prints these words, wherever it breaks its lines.
    #[track_caller]
    pub fn await_words(&self, at: usize, command: &str, words: &str) {
        let said = await_some(&format!("`{command}` says {words:?}"), || {
            let said = String::from_utf8(self.cluster.run(at, &[command]).stdout).unwrap();
            if Vec::from_iter(said.split_whitespace()).join(" ").contains(words) {
                Ok(said)
            } else {
                Err(said)
            }
        });
        println!("{said}");
    }

    #[track_caller]
    pub fn await_health(&self) {
        await_some("the cluster is healthy", || {
            let status = self.cluster.json(0, &["status"])?;
            if status["verdict"]["word"] == "healthy" { Ok(()) } else { Err(status["verdict"].to_string()) }
        });
    }

    pub fn write_file(&self, name: &str, text: &str) -> String {
        let file = self.cluster.dir.path().join(name);
        std::fs::write(&file, text).unwrap();
        file.to_str().unwrap().to_owned()
    }

    #[track_caller]
    pub fn deploy(&self, services: &[Value]) {
        let text = Vec::from_iter(services.iter().map(Value::to_string)).join("\n---\n");
        self.cluster.done(0, &["deploy", "--wait", "-f", &self.write_file("services.yaml", &text)]);
    }

    /// Looks a service up as the host's programs do.
    pub fn resolve(&self, at: usize, service: &str) -> std::net::Ipv4Addr {
        let found = await_some("the name is known", || {
            self.shell(at, &format!("getent hosts {service}.quorate.internal"))
        });
        found.split_whitespace().next().unwrap().parse().unwrap()
    }

    pub fn kill_node(&mut self, at: usize) {
        kill_process(Pid::from_raw(self.cluster.pid(at).cast_signed()).unwrap(), Signal::KILL).unwrap();
        self.cluster.buried(at);
    }
}

impl Drop for NamedHosts {
    /// A container has a network of its own, so it would outlive its host.
    fn drop(&mut self) {
        let Some(engine) = self.engine else { return };
        for at in 0..3 {
            self.kill_node(at);
            drop(self.shell(at, &format!("{engine} ps -aq | xargs -r {engine} rm -f")));
        }
    }
}
