//! Keeps the sessions of `status` from one answer to the next. A login costs many times as much as the queries.
//!
//! A login is also a check, and an open session goes on working when new ones are refused. So a session is used again
//! only while the server takes connections, and nothing that decides a login has changed.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use super::files::{Postgres, ServerPhase};
use super::session::{PsqlSession, dial_primary};
use crate::interruption::Interruption;
use crate::member::Primary;

/// After this long, a new login decides whether the server answers.
const REUSE_PATIENCE: Duration = Duration::from_millis(500);
/// The message `SSLRequest`, which a new process of the server answers with one letter.
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// This is null while a statement may be waiting for the sessions of a database to end, which it does for five seconds.
const SELECT_LOGIN_TERMS: &str = "(select row(pg_conf_load_time(), has_database_privilege(oid, 'connect'), datallowconn,
        datconnlimit, array(select s::text from pg_db_role_setting s where setdatabase in (0, d.oid)),
        (select row(r, rolvaliduntil < now()) from pg_roles r where rolname = session_user))::text
    from pg_database d where datname = current_database() and not exists (select from pg_stat_get_activity(null)
        where state = 'active' and query ~* '(create|alter|drop)[[:space:]]+database'))";

#[derive(Default)]
pub struct KeptSessions {
    pub local: KeptSession,
    pub of_primary: KeptSession,
}

#[derive(Default)]
pub struct KeptSession {
    session: Option<PsqlSession>,
    /// The result of [`SELECT_LOGIN_TERMS`] at the login.
    terms: Option<String>,
    password: String,
}

impl KeptSession {
    pub fn connect(&mut self, pg: &Postgres) -> anyhow::Result<&mut PsqlSession> {
        let socket = pg.member.home.path(&format!(".s.PGSQL.{}", pg.member.port));
        let is_ready = pg.read_server_phase()? == ServerPhase::Ready;
        self.session.take_if(|_| !is_ready || !takes_connections(&socket).unwrap_or(false));
        self.reuse_or_open(pg, || pg.connect())
    }

    pub fn connect_to(&mut self, pg: &Postgres, primary: &Primary) -> anyhow::Result<&mut PsqlSession> {
        let password = pg.member.read_password()?;
        if password != self.password {
            self.session = None;
            self.password = password;
        }
        if self.session.is_some() {
            // A firewall may pass open connections, and refuse new ones.
            dial_primary(primary).inspect_err(|_| self.session = None)?;
        }
        self.reuse_or_open(pg, || pg.connect_to(primary))
    }

    fn reuse_or_open(
        &mut self,
        pg: &Postgres,
        open: impl FnOnce() -> anyhow::Result<PsqlSession>,
    ) -> anyhow::Result<&mut PsqlSession> {
        let earlier = self.terms.take();
        if let Some(mut session) = self.session.take()
            && earlier.is_some()
            && session.with_patience(REUSE_PATIENCE, read_login_terms).is_ok_and(|terms| terms == earlier)
        {
            self.terms = earlier;
            return Ok(self.session.insert(session));
        }
        let mut session = open()?;
        if pg.member.repeats_status {
            self.terms = match read_login_terms(&mut session) {
                Err(error) if error.is::<Interruption>() => return Err(error),
                // An administrator may have closed these catalogues to the role.
                read => read.unwrap_or_default(),
            };
        }
        Ok(self.session.insert(session))
    }
}

impl KeptSessions {
    /// Closes the sessions that will not be used again, because somebody may be waiting for their end.
    pub fn close_unwanted(&mut self) {
        for kept in [&mut self.local, &mut self.of_primary] {
            if kept.terms.is_none() {
                kept.session = None;
            }
        }
    }
}

fn read_login_terms(session: &mut PsqlSession) -> anyhow::Result<Option<String>> {
    session.select_prepared(SELECT_LOGIN_TERMS)
}

/// False for a server that cannot start a process, and an error for one that hangs.
fn takes_connections(socket: &Path) -> std::io::Result<bool> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(REUSE_PATIENCE))?;
    stream.write_all(&TLS_REQUEST)?;
    let mut answer = [0];
    stream.read_exact(&mut answer)?;
    Ok(answer == *b"N")
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_server_that_listens_but_does_not_answer_takes_no_connections() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("socket");
        let _listener = UnixListener::bind(&socket).unwrap();
        assert_eq!(takes_connections(&socket).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
}
