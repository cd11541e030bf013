//! A new database is closed on every network of its host but the cluster's.

use std::net::{IpAddr, TcpStream};
use std::process::Command;

use serde_json::json;

use super::clients::CLIENT_HOST;
use super::connection::Dbms;
use super::replica_set::{describe_postgres, prepare_hosts};
use crate::partition::lab::address;
use crate::partition::postgres::PROGRAMS;

#[test]
fn new_postgres_and_redis_are_closed_to_the_public_side() {
    let mut site = prepare_hosts(Dbms::Postgres);
    site.0.form_of(&[0, 1, 2]);
    site.ip(0, "addr add 203.0.113.1/24 dev data");
    site.ip(CLIENT_HOST, "addr add 203.0.113.9/24 dev data");
    let file = site.0.dir.path().join("input");
    let path = file.to_str().unwrap();
    std::fs::write(&file, "secret").unwrap();
    site.0.done(0, &["config", "put", "db-password", "--secret", "-f", path]);
    let mut floating = describe_postgres();
    floating["database"]["password"] = "db-password".into();
    let services = json!([
        floating,
        {"name": "plain", "spec": {"port": 5433}, "database": floating["database"]},
        {"name": "cache", "database": {"kind": "redis", "password": "db-password"}},
    ]);
    std::fs::write(&file, services.to_string()).unwrap();
    site.0.done(0, &["deploy", "-f", path, "--wait", "--timeout", "4m"]);

    let sides = [IpAddr::from(address(0, 0)), IpAddr::from([203, 0, 113, 1])];
    for port in [5433_u16, 6379] {
        let answers =
            sides.map(|ip| site.0.lab.within(CLIENT_HOST, || TcpStream::connect((ip, port)).is_ok()));
        assert_eq!(answers, [true, false], "port {port}");
    }
    let [private, public] = sides.map(|ip| {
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
