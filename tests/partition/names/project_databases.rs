//! A project writes to its own database, which a second project shares, through a rotation of the password and a failover.

use std::collections::BTreeSet;

use quorate_rig::wait::await_some;
use serde_json::{Value, json};

use super::containers::{IMAGE, PSQL};
use super::named_hosts::NamedHosts;
use crate::partition::lab::address;

/// Each row takes a new login. The superuser records each login that the server has refused.
const WRITER: &str = r#"trap exit TERM
while sleep 0.05; do
  psql "$$DATABASE_URL" -qAtc "insert into rows values ('$$HOSTNAME', session_user)" 2>/errors && touch /ready
  grep -e authentication -e permitted /errors && psql -h db.quorate.internal -U postgres -d shop -c 'insert into refusals default values'
done"#;

fn build_writer() -> Value {
    json!({
        "image": IMAGE, "pull_policy": "never", "restart": "always", "command": ["sh", "-c", WRITER],
        "environment": {"PGPASSWORD": "secret", "PGCONNECT_TIMEOUT": "2"},
        "healthcheck": {"test": "test -e /ready", "interval": "1s"},
        "deploy": {"update_config": {"order": "start-first"}},
    })
}

#[test]
#[ignore = "tests/long.sh names"]
fn no_login_is_refused_during_a_rotation_and_the_database_survives_a_failover() {
    let hosts = NamedHosts::prepared(3).form_behind("ufw", "docker");
    let cluster = &hosts.cluster;
    hosts.deploy_postgres();
    let run = |at: usize, words: &[&str]| {
        let output = cluster.run(at, words);
        println!(
            "$ {words:?}\n{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        assert!(output.status.success());
    };
    let query = |at: usize, sql: &str| {
        hosts.shell(at, &format!("{PSQL} -h db.quorate.internal -d shop -c \"{sql}\""))
    };
    let await_answer = |at: usize, sql: &str, wanted: &str| {
        await_some(sql, || {
            query(at, sql).and_then(|found| if found == wanted { Ok(()) } else { Err(found) })
        });
    };
    hosts.await_health();

    let schema = "create table rows (host text, login text, at timestamptz default now()); create table refusals (); \
                  select similarity('a', 'b')";
    let migrate =
        json!({"image": IMAGE, "pull_policy": "never", "command": ["psql", "${DATABASE_URL}", "-c", schema]});
    let mut web = build_writer();
    web["depends_on"] = json!({"migrate": {"condition": "service_completed_successfully"}});
    let database = json!({"server": "db", "extensions": ["pg_trgm"], "shared_with": ["reports"]});
    let shop = json!({"name": "shop", "x-quorate": {"database": database}, "services": {"migrate": migrate, "web": web}});
    let reports = json!({"name": "reports", "x-quorate": {"database": {"of": "shop"}}, "services": {"web": build_writer()}});
    for project in [shop, reports] {
        run(0, &["deploy", "--wait", "-f", &hosts.write_file("compose.yaml", &project.to_string())]);
    }
    assert!(!cluster.run(0, &["delete", "shop"]).status.success(), "reports uses its database");

    let recent = "select count(distinct host), string_agg(distinct login, ' ') from rows where at > now() - interval '2 s'";
    await_answer(0, recent, "2|quorate_a_shop");
    run(0, &["restart", "shop", "--new-password", "--wait"]);
    await_answer(0, recent, "2|quorate_b_shop");
    let logins = "select string_agg(rolname, ' ') from pg_roles where rolcanlogin and rolname like '%shop'";
    assert_eq!(query(0, logins).as_deref(), Ok("quorate_b_shop"));
    assert_eq!(query(0, "select count(*) from refusals").as_deref(), Ok("0"));

    let find_primary = |at: usize| {
        let found = await_some("the name leads to a primary", || query(at, "select inet_server_addr()"));
        (0..3).find(|at| address(*at, 0).to_string() == found).unwrap()
    };
    let busy = BTreeSet::from_iter((0..3).filter(|at| !hosts.shell(*at, "docker ps -q").unwrap().is_empty()));
    let idle = (0..3).find(|at| !busy.contains(at)).unwrap();
    if find_primary(0) != idle {
        run(0, &["switchover", "db", "--to", cluster.name(idle), "--wait"]);
    }
    let client = *busy.first().unwrap();
    await_answer(client, "select count(*) from pg_stat_replication where state = 'streaming'", "2");
    cluster.lab.cut(|way| way.from == idle || way.to == idle);
    await_answer(client, &format!("select host(inet_server_addr()) <> '{}'", address(idle, 0)), "t");
    await_answer(client, recent, "2|quorate_b_shop");
    run(client, &["restart", "shop", "--new-password", "--wait"]);
    await_answer(client, recent, "2|quorate_a_shop");
    assert_eq!(query(client, "select count(*) from refusals").as_deref(), Ok("0"));
}
