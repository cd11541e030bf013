//! `psql`, `pg_dump` and `--load` in the database of a project.

use quorate_rig::wait::await_some;

use super::{Server, read_outcome};

const PROJECT: &str = "{name: shop.stack, stack: {services: [shop-web]}, project_database: {server: db, name: 'a=b', extensions: [pg_trgm]}}
---
{name: shop-web, group: shop, replicas: 0, executor: docker, needs: shop.stack, placement: {with: shop.stack},
 uses_database: shop, spec: {image: web, pull: never}}";
const FOREIGN: &str =
    "create role u1; create role reader; create schema ext; create extension pg_trgm schema ext;
    create table t (id serial primary key, note text); insert into t (note) values ('GRANT é;'), (null);
    create index on t using gin (note ext.gin_trgm_ops); select lo_from_bytea(7, 'large');
    create view v as select * from t; alter table t owner to u1; grant select on t to reader";

#[test]
fn postgres_opens_as_the_project_and_loads_all_of_a_foreign_dump_or_nothing() {
    let server = Server::start_oldest();
    let refused = read_outcome(&server.run(&["deploy", "-f", "-"], PROJECT.replace("pg_trgm", "pg_none")));
    assert!(refused.as_ref().unwrap_err().contains("extension pg_none is not installed"), "{refused:?}");
    server.cluster.deploy(0, PROJECT);
    let ask = |sql: &str| read_outcome(&server.run(&["exec", "shop", "--", "psql", "-At"], sql));
    let login = await_some("the project has its database", || ask("select session_user, current_database()"));
    assert_eq!(login, "quorate_a_shop|a=b");
    let sockets = server.administer("postgres", "\\echo :HOST");
    let shell =
        ask(&format!("\\! id -u; psql -h {sockets} -U postgres -Atc 'select 1' postgres || echo refused"))
            .unwrap();
    assert_eq!(
        shell.split_once('\n').map(|(id, rest)| (id.starts_with("608"), rest)),
        Some((true, "refused")),
        "{shell}"
    );

    server.administer("postgres", "create database elsewhere");
    server.administer("elsewhere", FOREIGN);
    let dump = |options: &[&str]| {
        server.run(&[&["exec", "db", "--", "pg_dump", "elsewhere"], options].concat(), "").stdout
    };
    let load = |dump: &[u8], options: &[&str]| {
        read_outcome(&server.run(&[&["exec", "shop", "--load", "-"], options].concat(), dump))
    };
    let [plain, custom, tar] = ["--create", "-Fc", "-Ft"].map(|option| dump(&[option]));
    let failing = [&plain[..], b"select 1 / 0;"].concat();
    for broken in [&plain[..plain.len() - 200], &custom[..custom.len() - 20], &failing] {
        assert!(load(broken, &[]).unwrap_err().contains("nothing was loaded"));
        assert_eq!(ask("select to_regclass('t') is null").unwrap(), "t");
    }
    load(&plain, &[]).unwrap();
    ask("insert into t (note) values ('later')").unwrap();
    assert!(load(&custom, &[]).unwrap_err().contains("--replace"));
    load(&failing, &["--replace"]).unwrap_err();
    assert_eq!(ask("select count(*) from t").unwrap(), "3");
    let own = server.run(&["exec", "shop", "--", "pg_dump"], "").stdout;
    for (whole, rows) in [(custom, 2), (tar, 2), (own, 3)] {
        load(&whole, &["--replace"]).unwrap();
        let found = ask("select count(*), min(note), convert_from(lo_get(7), 'UTF8') from v");
        assert_eq!(found.unwrap(), format!("{rows}|GRANT é;|large"));
    }

    let hidden = "create schema hidden; create extension if not exists ltree with schema hidden;";
    let said = server.run(&["exec", "shop", "--load", "-", "--replace"], hidden).stderr;
    let said = String::from_utf8(said).unwrap();
    ask(said.split_once("run: ").unwrap_or_else(|| panic!("{said}")).1).unwrap();
    assert_eq!(ask("select nlevel('a.b')").unwrap(), "2");
}
