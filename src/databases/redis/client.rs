//! A connection to Redis. The hooks need only commands whose answers are texts, so this reads no more of the protocol than
//! that: a client library would add more to the build than all of this crate.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};

use crate::interruption::{LOCAL_PATIENCE, in_progress, unfit};
use crate::member::Primary;

const REMOTE_PATIENCE: Duration = Duration::from_secs(2);
const MAX_ANSWER_BYTES: u64 = 1 << 20;

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

pub struct RedisConnection {
    stream: BufReader<Box<dyn Stream>>,
    is_local: bool,
}

/// An error that Redis has answered. Its text may repeat the arguments, and with them a secret, so only its code is kept.
#[derive(Debug, thiserror::Error)]
#[error("Redis answers {command} with {code}")]
pub struct ErrorReply {
    command: String,
    code: String,
}

/// The answer to `INFO`.
#[derive(Debug, Default)]
pub struct Info(BTreeMap<String, String>);

impl Info {
    pub fn parse(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.split_once(':'));
        Self(pairs.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).collect())
    }

    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn number(&self, name: &str) -> anyhow::Result<u64> {
        self.text(name).parse().with_context(|| format!("INFO has no number for {name}"))
    }

    pub fn is_primary(&self) -> bool {
        self.text("role") == "master"
    }
}

impl RedisConnection {
    pub fn open_local(socket: &Path, password: &str) -> anyhow::Result<Self> {
        let stream = UnixStream::connect(socket).context("cannot connect to Redis")?;
        stream.set_read_timeout(Some(LOCAL_PATIENCE))?;
        Self { stream: BufReader::new(Box::new(stream)), is_local: true }.log_in("default", password)
    }

    pub fn open_remote(primary: &Primary, user: &str, password: &str) -> anyhow::Result<Self> {
        let address =
            (primary.host.as_str(), primary.port).to_socket_addrs()?.next().context("it has no address")?;
        let stream = TcpStream::connect_timeout(&address, REMOTE_PATIENCE)?;
        stream.set_read_timeout(Some(REMOTE_PATIENCE))?;
        Self { stream: BufReader::new(Box::new(stream)), is_local: false }.log_in(user, password)
    }

    fn log_in(mut self, user: &str, password: &str) -> anyhow::Result<Self> {
        match self.call(&["AUTH", user, password]) {
            Ok(_) => Ok(self),
            Err(error) if is_turned_away(&error) => {
                bail!("Redis turns new clients away, probably at its limit; close some, or raise maxclients")
            }
            Err(error) => Err(error),
        }
    }

    /// Sends a command, and returns the texts of its answer.
    pub fn call(&mut self, words: &[&str]) -> anyhow::Result<Vec<String>> {
        let request: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        self.stream.get_mut().write_all(format!("*{}\r\n{request}", words.len()).as_bytes())?;
        let mut texts = Vec::new();
        let code = match read_answer(&mut (&mut self.stream).take(MAX_ANSWER_BYTES), &mut texts) {
            Ok(None) => return Ok(texts),
            Ok(Some(code)) => code,
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error.into()),
            Err(_) if self.is_local => {
                return unfit(format!("Redis has not answered within {LOCAL_PATIENCE:?}"));
            }
            Err(_) => bail!("no answer within {REMOTE_PATIENCE:?}"),
        };
        match code.as_str() {
            "LOADING" if self.is_local => in_progress("is loading its data"),
            "BUSY" if self.is_local => unfit("Redis is busy with a script, and serves no client"),
            _ => Err(ErrorReply { command: words[0].to_owned(), code }.into()),
        }
    }

    pub fn read_info(&mut self) -> anyhow::Result<Info> {
        let info = Info::parse(&self.call(&["INFO", "replication", "persistence"])?.concat());
        if info.text("loading") == "0" { Ok(info) } else { in_progress("is loading its data") }
    }
}

/// A full server sends a general error and closes the connection at once. A wrong password has a code of its own.
fn is_turned_away(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ErrorReply>().is_some_and(|reply| reply.code == "ERR")
        || error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}

/// Reads one answer into `texts`. Returns the code of an error.
fn read_answer(stream: &mut impl BufRead, texts: &mut Vec<String>) -> std::io::Result<Option<String>> {
    let mut missing = 1_usize;
    while missing > 0 {
        missing -= 1;
        let mut line = String::new();
        stream.read_line(&mut line)?;
        let Some((kind, rest)) = line.trim_end().split_at_checked(1) else {
            return Err(ErrorKind::UnexpectedEof.into());
        };
        match (kind, rest.parse::<u32>()) {
            ("-", _) => return Ok(Some(rest.split(' ').next().unwrap_or_default().to_owned())),
            ("*", count) => missing += count.unwrap_or(0) as usize,
            ("$", Ok(length)) => {
                let mut bytes = Vec::new();
                stream.by_ref().take(u64::from(length) + 2).read_to_end(&mut bytes)?;
                bytes.truncate(length as usize);
                texts.push(String::from_utf8_lossy(&bytes).into_owned());
            }
            ("$", Err(_)) => {}
            _ => texts.push(rest.to_owned()),
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_read_whole_and_an_error_without_its_text() {
        let mut stream =
            &b"*3\r\n$4\r\na\r\nb\r\n$-1\r\n:7\r\n-ERR unknown command 'CONFIG', with args 'secret'\r\n"[..];
        let mut texts = Vec::new();
        assert_eq!(read_answer(&mut stream, &mut texts).unwrap(), None);
        assert_eq!(texts, ["a\r\nb", "7"]);
        assert_eq!(read_answer(&mut stream, &mut texts).unwrap().as_deref(), Some("ERR"));
        assert!(read_answer(&mut stream, &mut texts).is_err());
    }
}
