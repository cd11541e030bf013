//! Sends each order to the member's program, and looks at the result as an application does.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_model::ids::ClusterId;
use quorate_model::project_database::orders::{
    ClusterRequest, DatabaseAnswer, DatabaseFacts, DatabaseFault as Fault, DatabaseOrder as Order,
    DatabaseOrigin as Origin, DatabasePassword, DatabaseRequest,
};
use quorate_model::project_database::roles::{name_login_role, name_owner_role};
use quorate_model::project_database::{DatabaseLogin as Login, DatabaseVersion as Version};
use quorate_rig::parts::require;
use quorate_rig::unit_host::parts;

use super::{Server, read_outcome, run_with_input};

const PASSWORD: &str = "it's a \\ secret";

struct Project<'a> {
    server: &'a Server,
    name: &'a str,
    database: &'a str,
}

fn list(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn provide(origin: Origin, extensions: &[&str]) -> Order {
    Order::Provide { origin, extensions: list(extensions) }
}

fn make_live(version: Version, token: &str) -> Order {
    Order::MakeLive { version, token: token.parse().unwrap() }
}

impl Server {
    fn connect(&self, program: &str, user: &str, database: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.env("PGHOST", "127.0.0.1").env("PGPORT", self.port.to_string()).env("PGUSER", user);
        command.env("PGPASSWORD", PASSWORD).env("PGDATABASE", database).env("PGCLIENTENCODING", "UTF8");
        command.args(if program == "psql" {
            &["-XAtqv", "ON_ERROR_STOP=1"][..]
        } else {
            &["--no-owner", "--no-acl"]
        });
        command
    }

    fn ask(&self, user: &str, database: &str, sql: &str) -> Result<String, String> {
        read_outcome(&run_with_input(&mut self.connect("psql", user, database), sql.as_bytes()))
    }

    fn open_session(&self, user: &str, database: &str) -> Child {
        let mut psql = self
            .connect("psql", user, database)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        assert_eq!(ask_session(&mut psql, "select 1"), "1");
        psql
    }
}

fn ask_session(psql: &mut Child, sql: &str) -> String {
    writeln!(psql.stdin.as_mut().unwrap(), "{sql};").unwrap();
    BufReader::new(psql.stdout.as_mut().unwrap()).lines().next().map(Result::unwrap).unwrap_or_default()
}

fn close_session(psql: Child) {
    psql.wait_with_output().unwrap();
}

impl Project<'_> {
    fn order_from(&self, cluster: &str, order: Order) -> DatabaseAnswer {
        let request = DatabaseRequest {
            project: self.name.parse().unwrap(),
            name: self.database.parse().unwrap(),
            order,
        };
        let input =
            serde_json::to_vec(&ClusterRequest { cluster: ClusterId(cluster.to_owned()), request }).unwrap();
        let output = self
            .server
            .run(&["exec", "db", "--", "/proc/self/exe", "database-member", "postgres", "order"], input);
        serde_json::from_str(&read_outcome(&output).unwrap()).unwrap()
    }

    fn order(&self, order: Order) -> DatabaseAnswer {
        self.order_from("one", order)
    }

    /// Any order may be repeated.
    #[track_caller]
    fn done(&self, order: Order) -> DatabaseFacts {
        self.order(order.clone()).unwrap();
        self.order(order).unwrap()
    }

    fn open(&self, login: Login) -> String {
        self.done(Order::OpenLogin { login, password: DatabasePassword::new(PASSWORD.to_owned()) });
        name_login_role(&self.name.parse().unwrap(), login)
    }

    /// Dumps the live database, and loads that as a whole version.
    fn copy_to(&self, version: Version, user: &str) {
        let dump =
            read_outcome(&self.server.connect("pg_dump", user, self.database).output().unwrap()).unwrap();
        let facts = self.done(Order::BeginLoad { version, extensions: list(&["citext"]), bytes: 1 << 20 });
        let beside = &facts.beside.iter().find(|stored| stored.version == version).unwrap().database;
        self.server.ask(user, beside, &dump).unwrap();
        assert_eq!(self.order(make_live(version, "1.1")), Err(Fault::Missing));
        self.done(Order::FinishLoad(version));
        self.server.ask(user, beside, "").unwrap_err();
    }
}

fn create_and_exchange(server: &Server) {
    let name = format!("My \"shop\"='x' \\ {}!", "é".repeat(23));
    let shop = Project {
        server,
        name: "a.shop-with-a-long-name-that-fills-all-of-its-sixty-three-bytes",
        database: &name,
    };
    let wiki = Project { server, name: "wiki", database: "wiki" };
    assert_eq!(name.len(), 63);
    assert_eq!(shop.done(Order::Check { origin: Origin::New, extensions: list(&[]) }).live, None);
    assert_eq!(server.administer("postgres", "select count(*) from pg_database"), "3");
    assert_eq!(
        shop.order(provide(Origin::New, &["no'ne"])),
        Err(Fault::MissingExtension("no'ne".to_owned()))
    );
    assert_eq!(shop.order(provide(Origin::Kept, &[])), Err(Fault::Missing));
    assert_eq!(shop.done(provide(Origin::New, &["pg_trgm", "earthdistance"])).live.unwrap().database, name);
    wiki.done(provide(Origin::New, &[]));
    let taken = Project { database: "wiki", ..shop }.order(provide(Origin::Adopted, &[]));
    assert_eq!(taken, Err(Fault::Taken(Some("wiki".parse().unwrap()))));

    let [a, b, neighbour] = [shop.open(Login::A), shop.open(Login::B), wiki.open(Login::A)];
    server.ask(&a, &name, "create table t (n int); insert into t values (1)").unwrap();
    server.ask(&b, &name, "alter table t add note text").unwrap();
    for (user, database) in [(&a, "wiki"), (&a, "quorate"), (&neighbour, name.as_str())] {
        assert!(server.ask(user, database, "").unwrap_err().contains("permission denied"));
    }
    shop.done(Order::CloseLogin(Login::B));
    server.ask(&b, &name, "").unwrap_err();
    server.administer(
        &name,
        "create role reader login password 'it''s a \\ secret'; grant connect on database :\"DBNAME\" to reader; \
         grant select on t to reader; alter database :\"DBNAME\" set search_path = 'a b', public",
    );

    let second = Version::Restored("1.5".parse().unwrap());
    let too_large = shop.order(Order::CheckLoad { extensions: list(&[]), bytes: 1 << 60 });
    assert!(matches!(too_large, Err(Fault::NoRoom { .. })), "{too_large:?}");
    shop.copy_to(second, &a);
    server.ask(&a, &name, "insert into t values (2)").unwrap();
    let mut bystander = server.open_session(&neighbour, "wiki");
    let mut client = server.open_session(&a, &name);
    let is_done = AtomicBool::new(false);
    let exchanged = std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                while !is_done.load(Ordering::SeqCst) {
                    let _ = server.ask(&a, &name, "select pg_sleep(0.3)");
                }
            });
        }
        let answer = shop.order(make_live(second, "1.7"));
        is_done.store(true, Ordering::SeqCst);
        answer
    });
    assert_eq!(exchanged.unwrap().live.unwrap().version, second);
    assert_eq!([&mut bystander, &mut client].map(|psql| ask_session(psql, "select 1")), ["1", ""]);
    [bystander, client].into_iter().for_each(close_session);
    assert_eq!(
        server.ask("reader", &name, "select sum(n) from t; show search_path").unwrap(),
        "1\n\"a b\", public"
    );
    let owner = server.ask(
        &a,
        &name,
        "create table u (c citext); select tableowner from pg_tables where tablename = 'u'",
    );
    assert_eq!(owner.unwrap(), name_owner_role(&shop.name.parse().unwrap()));
    server.ask(&neighbour, &name, "").unwrap_err();

    assert_eq!(shop.order(make_live(Version::First, "1.6")), Err(Fault::Outdated));
    assert!(matches!(shop.order(Order::Erase(second)), Err(Fault::Refused(_))));
    shop.order_from("another", make_live(Version::First, "1.2")).unwrap();
    assert_eq!(server.ask(&a, &name, "select sum(n) from t").unwrap(), "3");
    server.administer(&name, "\\set lost :DBNAME\n\\c postgres\ndrop database :\"lost\" with (force)");
    assert_eq!(shop.done(make_live(second, "1.9")).beside, []);
    assert_eq!(server.ask(&a, &name, "select sum(n) from t").unwrap(), "1");

    let mut sessions = Vec::new();
    while wiki.order(Order::Check { origin: Origin::Kept, extensions: list(&[]) }).is_ok() {
        sessions.extend(
            (0..if sessions.is_empty() { 15 } else { 1 }).map(|_| server.open_session(&neighbour, "wiki")),
        );
    }
    assert_eq!(wiki.order(provide(Origin::Kept, &[])), Err(Fault::TooManyConnections { limit: 20 }));
    sessions.into_iter().for_each(close_session);

    assert_eq!(shop.done(Order::Purge).live, None);
    let left =
        server.administer("postgres", "select rolname from pg_roles where rolname ~ '^quorate_' order by 1");
    assert_eq!(left, "quorate_a_wiki\nquorate_b_wiki\nquorate_owner_wiki");
}

fn adopt(server: &Server) {
    server.administer(
        "postgres",
        "create role old login password 'it''s a \\ secret'; create database other owner old;
         create database blog owner old template template0 encoding 'LATIN1' locale 'C'",
    );
    let schema = "create extension pg_trgm; create schema old; create table posts (id serial primary key, title text);
        create table log (n int) partition by range (n); create table log0 partition of log default;
        create view titles as select title from posts; create type mood as enum ('glad'); select lo_create(5);
        create function count_posts() returns bigint language sql security definer as 'select count(*) from old.titles'";
    server.ask("old", "blog", schema).unwrap();
    server.administer("blog", "create table public.by_admin (n int); create extension pg_buffercache");
    let blog = Project { server, name: "blog", database: "blog" };
    assert_eq!(blog.order(provide(Origin::New, &[])), Err(Fault::Taken(None)));
    blog.done(Order::Purge);

    let mut old_release = server.open_session("old", "blog");
    blog.done(provide(Origin::Adopted, &[]));
    let new = blog.open(Login::A);
    let migration =
        "alter table posts add body text; alter table by_admin add m int; alter type mood add value 'sad';
        create table tags (id serial)";
    server.ask(&new, "blog", migration).unwrap();
    let work =
        "insert into posts (title) values ('é'); insert into tags default values; select count_posts()";
    assert_eq!(ask_session(&mut old_release, work), "1");
    close_session(old_release);
    server.ask("old", "blog", "create table late as select * from posts").unwrap();
    assert_eq!(
        server.administer("postgres", "select datdba::regrole from pg_database where datname = 'other'"),
        "old"
    );

    let restored = Version::Restored("1.3".parse().unwrap());
    blog.copy_to(restored, &new);
    blog.done(make_live(restored, "1.4"));
    for user in ["old", &new] {
        assert_eq!(
            server.ask(user, "blog", "select title from late; show server_encoding").unwrap(),
            "é\nLATIN1"
        );
    }
    assert_eq!(blog.done(Order::Erase(Version::First)).beside, []);
}

#[test]
fn postgres_creates_exchanges_and_drops_the_database_of_a_project() {
    create_and_exchange(&Server::start_oldest());
}

#[test]
fn postgres_gives_a_database_to_a_project_while_its_old_role_goes_on_working() {
    adopt(&Server::start_oldest());
}

#[test]
fn the_newest_postgres_takes_the_same_orders() {
    let programs = parts().join("postgres-new/bin");
    require("postgres-new", programs.join("postgres").exists());
    let server = Server::start(programs);
    create_and_exchange(&server);
    adopt(&server);
}
