//! One connection to a database. It never reconnects or retries, so each answer belongs to the preceding request.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::partition::postgres::PROGRAMS;

/// A password with characters that are special in a shell, in SQL, in a password file and in redis.conf.
pub const PASSWORD: &str = r#"it's "a:b" \ $HOME #1"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dbms {
    Postgres,
    Redis,
}

impl Dbms {
    pub fn recipe(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Redis => "redis",
        }
    }

    pub fn port(self) -> u16 {
        match self {
            Self::Postgres => 5432,
            Self::Redis => 6379,
        }
    }
}

pub struct DatabaseConnection {
    dbms: Dbms,
    requests: Box<dyn Write + Send>,
    answers: BufReader<Box<dyn Read + Send>>,
    psql: Option<Child>,
    awaits_answer: bool,
}

impl DatabaseConnection {
    /// Logs in from the network of the calling thread. `timeout` limits the wait for each answer.
    pub fn open(dbms: Dbms, host: Ipv4Addr, password: &str, timeout: Duration) -> Option<Self> {
        let stream =
            TcpStream::connect_timeout(&(host, dbms.port()).into(), Duration::from_millis(100)).ok()?;
        let (mut connection, greeting) = match dbms {
            Dbms::Postgres => (Self::start_psql(host, password, timeout), "select '+OK';".to_owned()),
            Dbms::Redis => {
                stream.set_read_timeout(Some(timeout)).unwrap();
                let requests = Box::new(stream.try_clone().unwrap());
                (
                    Self {
                        dbms,
                        requests,
                        answers: BufReader::new(Box::new(stream)),
                        psql: None,
                        awaits_answer: false,
                    },
                    format!("AUTH {password:?}"),
                )
            }
        };
        (connection.ask(&greeting)? == "+OK").then_some(connection)
    }

    fn start_psql(host: Ipv4Addr, password: &str, timeout: Duration) -> Self {
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_read_timeout(Some(timeout)).unwrap();
        let psql = Command::new(format!("{PROGRAMS}/psql"))
            .args(["-XAtqw", "-v", "ON_ERROR_STOP=1", "-U", "postgres", "-h", &host.to_string()])
            .env("PGPASSWORD", password)
            .stdin(OwnedFd::from(theirs.try_clone().unwrap()))
            .stdout(OwnedFd::from(theirs))
            .stderr(Stdio::null())
            .spawn();
        let requests = Box::new(ours.try_clone().unwrap());
        Self {
            dbms: Dbms::Postgres,
            requests,
            answers: BufReader::new(Box::new(ours)),
            psql: Some(psql.unwrap()),
            awaits_answer: false,
        }
    }

    /// Sends a request, and returns the first line of the answer.
    pub fn ask(&mut self, request: &str) -> Option<String> {
        self.send(request)?;
        self.read_line()
    }

    pub fn send(&mut self, request: &str) -> Option<()> {
        self.awaits_answer = true;
        self.requests.write_all(format!("{request}\n").as_bytes()).ok()
    }

    fn read_line(&mut self) -> Option<String> {
        let mut line = String::new();
        self.answers.read_line(&mut line).ok()?;
        self.awaits_answer = false;
        line.ends_with('\n').then(|| line.trim_end().to_owned())
    }

    /// Returns whether the server confirmed the write.
    pub fn insert(&mut self, number: u64) -> Option<bool> {
        match self.dbms {
            Dbms::Postgres => {
                let table = "create table if not exists numbers (n bigint)";
                Some(
                    self.ask(&format!("{table}; insert into numbers values ({number}); select 'done';"))?
                        == "done",
                )
            }
            Dbms::Redis => {
                let is_added = self.ask(&format!("SADD numbers {number}"))? == ":1";
                Some(is_added && matches!(self.ask("WAIT 1 500")?.as_str(), ":1" | ":2"))
            }
        }
    }

    /// Returns whether the server would begin a write, even if no replica is there to confirm it.
    pub fn is_primary(&mut self) -> Option<bool> {
        match self.dbms {
            Dbms::Postgres => Some(self.ask("select pg_is_in_recovery();")? == "f"),
            Dbms::Redis => {
                self.ask("DEL nothing").map(|answer| answer == ":0" || answer.starts_with("-NOREPLICAS"))
            }
        }
    }

    pub fn read_numbers(&mut self) -> Option<BTreeSet<u64>> {
        match self.dbms {
            Dbms::Postgres => {
                let numbers = self.ask("select string_agg(n::text, ' ') from numbers;")?;
                numbers.split_whitespace().map(|number| number.parse().ok()).collect()
            }
            Dbms::Redis => {
                let count: usize = self.ask("SMEMBERS numbers")?.strip_prefix('*')?.parse().ok()?;
                // Each member follows a line with its length.
                (0..count).map(|_| self.read_line().and_then(|_| self.read_line())?.parse().ok()).collect()
            }
        }
    }
}

impl Drop for DatabaseConnection {
    fn drop(&mut self) {
        if let Some(psql) = &mut self.psql {
            // Over TLS, the server logs a killed client as a reset, so an idle psql may first say goodbye.
            // Waiting for one that hangs would lengthen the outages that the tests measure.
            let _ = self.requests.write_all(b"\\q\n");
            let deadline = Instant::now() + Duration::from_millis(200);
            while !self.awaits_answer && matches!(psql.try_wait(), Ok(None)) && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(2));
            }
            let _ = psql.kill();
            let _ = psql.wait();
        }
    }
}
