//! Patroni and etcd on three hosts, with their default timings.

use std::fs;
use std::process::{Child, Command};

use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use serde_json::json;

use super::clients::CLIENT_HOST;
use super::connection::{DatabaseConnection, Dbms, PASSWORD};
use crate::partition::floating::site::Site;
use crate::partition::lab::address;
use crate::partition::postgres::PROGRAMS;

/// Starts etcd and Patroni on a host, with the data of their last run there.
pub fn start_patroni(site: &Site, host: usize) -> Child {
    require(
        "patroni",
        ["/usr/bin/patroni", "/usr/bin/etcd", "/usr/bin/etcdctl"].iter().all(|it| fs::exists(it).unwrap()),
    );
    let folder = site.0.dir.path().join(format!("patroni{host}"));
    let ip = address(host, 0);
    let config = json!({
        "scope": "db",
        "name": site.0.name(host),
        "restapi": {"listen": format!("{ip}:8008"), "connect_address": format!("{ip}:8008")},
        // With its own host's etcd, Patroni loses no time on a connection to the dead host.
        "etcd3": {"hosts": [format!("{ip}:2379")], "use_proxies": true},
        // The hosts share one kernel, whose watchdog must not be opened.
        "watchdog": {"mode": "off"},
        "bootstrap": {"dcs": {"postgresql": {"use_pg_rewind": true}}, "initdb": ["data-checksums"]},
        "postgresql": {
            "listen": format!("{ip}:5432"),
            "connect_address": format!("{ip}:5432"),
            "bin_dir": PROGRAMS,
            "data_dir": folder.join("pg"),
            "pgpass": folder.join("pgpass"),
            "pg_hba": ["host all,replication all all scram-sha-256"],
            "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
            "authentication": {
                "superuser": {"username": "postgres", "password": PASSWORD},
                "replication": {"username": "replicator", "password": "replicator"},
            },
        },
    });
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("patroni.yml"), config.to_string()).unwrap();
    let peers = [0, 1, 2].map(|peer| format!("e{peer}=http://{}:2380", address(peer, 0))).join(",");
    // The autogroup setting gives etcd and Patroni the same CPU priority as Quorate's nodes.
    let script = format!(
        "echo -15 >/proc/self/autogroup; chown postgres .; rm -f pg/postmaster.pid
        etcd --name e{host} --initial-cluster {peers} --listen-peer-urls http://{ip}:2380 \
          --initial-advertise-peer-urls http://{ip}:2380 --listen-client-urls http://{ip}:2379 \
          --advertise-client-urls http://{ip}:2379 >>etcd.log 2>&1 &
        until etcdctl --endpoints {ip}:2379 endpoint health >/dev/null 2>&1; do sleep 0.2; done
        exec setpriv --reuid postgres --regid postgres --clear-groups patroni patroni.yml >>patroni.log 2>&1"
    );
    let mut command = Command::new("setsid");
    command.args(["sh", "-c", &script]).current_dir(&folder).env_clear().env("PATH", "/usr/bin:/bin");
    site.0.lab.within(host, || command.spawn()).unwrap()
}

pub fn await_two_replicas(site: &Site, primary: usize) {
    await_some("two replicas stream from Patroni's primary", || {
        let count = site.0.lab.within(CLIENT_HOST, || {
            let timeout = std::time::Duration::from_secs(5);
            DatabaseConnection::open(Dbms::Postgres, address(primary, 0), PASSWORD, timeout)?
                .ask("select count(*) from pg_stat_replication where state = 'streaming' and replay_lsn is not null;")
        });
        if count.as_deref() == Some("2") { Ok(()) } else { Err(format!("{count:?}")) }
    });
}
