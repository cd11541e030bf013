//! A new database is closed on every network of its host but the cluster's.

use std::net::{IpAddr, TcpStream};
use std::process::Command;

use serde_json::{Value, json};

use super::clients::CLIENT_HOST;
use super::connection::Dbms;
use super::replica_set::{describe_postgres, prepare_hosts};
use crate::partition::floating::site::Site;
use crate::partition::lab::address;
use crate::partition::postgres::PROGRAMS;

/// The first host's addresses on the cluster's network and on the public one.
fn list_sides() -> [IpAddr; 2] {
    [address(0, 0).into(), IpAddr::from([203, 0, 113, 1])]
}

fn deploy_and_try_port(dbms: Dbms, services: &Value, port: u16) -> Site {
    let mut site = prepare_hosts(dbms);
    site.0.form_of(&[0, 1, 2]);
    site.ip(0, "addr add 203.0.113.1/24 dev data");
    site.ip(CLIENT_HOST, "addr add 203.0.113.9/24 dev data");
    let file = site.0.dir.path().join("input");
    let path = file.to_str().unwrap();
    std::fs::write(&file, "secret").unwrap();
    site.0.done(0, &["config", "put", "db-password", "--secret", "-f", path]);
    std::fs::write(&file, services.to_string()).unwrap();
    site.0.done(0, &["deploy", "-f", path, "--wait", "--timeout", "4m"]);

    let connects = |ip: IpAddr| site.0.lab.within(CLIENT_HOST, || TcpStream::connect((ip, port)).is_ok());
    assert_eq!(list_sides().map(connects), [true, false]);
    assert!(connects(address(0, 1).into()), "replicas may come over the second segment");
    site
}

#[test]
fn a_new_redis_is_closed_to_the_public_side() {
    deploy_and_try_port(Dbms::Redis, &json!({"name": "db", "database": "redis"}), 6379);
}

#[test]
#[ignore = "long: tests/long.sh firewall"]
fn a_new_postgres_is_closed_to_the_public_side_and_replicates_over_tls() {
    let mut floating = describe_postgres();
    floating["database"]["password"] = "db-password".into();
    let plain = json!({"name": "plain", "spec": {"port": 5433}, "database": floating["database"]});
    let site = deploy_and_try_port(Dbms::Postgres, &json!([floating, plain]), 5433);
    let [private, public] = list_sides().map(|ip| {
        let login = format!("host={ip} user=postgres password=secret");
        let psql = || Command::new(format!("{PROGRAMS}/psql")).args(["-Xc", "select", &login]).output();
        site.0.lab.within(CLIENT_HOST, psql).unwrap()
    });
    assert!(private.status.success(), "{private:?}");
    assert!(String::from_utf8_lossy(&public.stderr).contains("no pg_hba.conf entry"), "{public:?}");

    let encrypted = "select count(*) || ' use TLS' from pg_stat_replication join pg_stat_ssl using (pid) where ssl and state = 'streaming'";
    site.await_words(&["exec", "-n", "plain", "--", "psql", "-XAtc", encrypted], "2 use TLS");
    site.await_words(&["doctor"], "db listens on the public side, at 203.0.113.1:5432");
}
