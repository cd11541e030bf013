//! MinIO on loopback, and a relay in front of it that fails one kind of request.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use quorate_host::lock::lock;
use quorate_rig::parts::require;
use quorate_rig::wait::await_some;

use super::node::SECRET;

pub(super) struct S3Server {
    pub(super) address: SocketAddr,
    process: Child,
    _folder: tempfile::TempDir,
}

impl S3Server {
    /// Starts it with the bucket `shop`.
    pub(super) fn start() -> Self {
        let parts =
            std::env::var_os("QUORATE_PARTS").map_or("/var/tmp/quorate-test-parts".into(), PathBuf::from);
        let program = parts.join("minio/bin/minio");
        require("minio", program.exists());
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(program);
        command.args(["server", "--quiet", "--address", &address.to_string()]).arg(folder.path());
        command.env("MINIO_ROOT_USER", SECRET[1].1).env("MINIO_ROOT_PASSWORD", SECRET[2].1);
        command.env("MINIO_UPDATE", "off").env("MINIO_BROWSER", "off").stdout(Stdio::null());
        let server = Self { address, process: command.spawn().unwrap(), _folder: folder };
        await_some("MinIO makes a bucket", || {
            run_curl(&["-XPUT".to_owned(), format!("http://{address}/shop")])
        });
        server
    }

    /// Removes all objects below a prefix.
    pub(super) fn remove(&self, prefix: &str) {
        let url = format!("http://{}/shop/{prefix}", self.address);
        run_curl(&["-XDELETE".to_owned(), "-Hx-minio-force-delete: true".to_owned(), url]).unwrap();
    }

    pub(super) fn upload(&self, folder: &Path, prefix: &str) {
        let found =
            Command::new("find").arg(folder).args(["-type", "f", "-printf", "%P\n"]).output().unwrap();
        let mut arguments = Vec::new();
        for file in String::from_utf8(found.stdout).unwrap().lines() {
            arguments.push(format!("-T{}", folder.join(file).display()));
            arguments.push(format!("http://{}/shop/{prefix}/{file}", self.address));
        }
        run_curl(&arguments).unwrap();
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn run_curl(arguments: &[String]) -> Result<(), String> {
    let mut curl = Command::new("curl");
    curl.args([
        "-sS",
        "--fail-with-body",
        "--fail-early",
        "--noproxy",
        "*",
        "--aws-sigv4",
        "aws:amz:us-east-1:s3",
    ]);
    curl.args([
        "-H",
        "x-amz-content-sha256: UNSIGNED-PAYLOAD",
        "-u",
        &format!("{}:{}", SECRET[1].1, SECRET[2].1),
    ]);
    let output = curl.args(arguments).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Forbidden,
    Unavailable,
    /// The storage does the work, and the connection ends in the middle of its answer.
    CutShort,
    Silent,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestKind {
    /// Counts the calls of restic, each of which begins by asking for the bucket's location. A fault in one call alone is
    /// the dangerous kind, since the next call then acts on its result.
    pub(super) call: u32,
    pub(super) verb: String,
    pub(super) folder: &'static str,
}

#[derive(Default)]
pub(super) struct Traffic {
    pub(super) rule: Option<(RequestKind, Fault)>,
    pub(super) seen: BTreeSet<RequestKind>,
    pub(super) first_fault_at: Option<Instant>,
    calls: u32,
    is_closed: bool,
}

impl Traffic {
    /// When the fault first struck, if the call that it struck is still the latest.
    pub(super) fn find_stall(&self) -> Option<Instant> {
        self.first_fault_at.filter(|_| self.rule.as_ref().is_some_and(|(kind, _)| kind.call == self.calls))
    }

    fn note_request(&mut self, line: &str) -> Option<Fault> {
        let folders = ["location", "config", "keys", "locks", "snapshots", "index", "data"];
        let folder = folders.into_iter().find(|name| line.contains(name)).unwrap_or("bucket");
        let verb = if line.contains("prefix=") { "LIST" } else { line.split(' ').next()? };
        let is_retry = self.first_fault_at.is_some()
            && self.rule.as_ref().is_some_and(|(kind, _)| kind.folder == folder);
        self.calls += u32::from(folder == "location" && !is_retry);
        let kind = RequestKind { call: self.calls, verb: verb.to_owned(), folder };
        self.seen.insert(kind.clone());
        let (_, fault) = self.rule.as_ref().filter(|(wanted, _)| *wanted == kind)?;
        self.first_fault_at.get_or_insert_with(Instant::now);
        Some(*fault)
    }
}

pub(super) struct Relay {
    pub(super) address: SocketAddr,
    pub(super) traffic: Arc<Mutex<Traffic>>,
}

impl Relay {
    pub(super) fn start(server: SocketAddr, rule: Option<(RequestKind, Fault)>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let traffic = Arc::new(Mutex::new(Traffic { rule, ..Traffic::default() }));
        let relay = Self { address: listener.local_addr().unwrap(), traffic: traffic.clone() };
        std::thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !lock(&traffic).is_closed) {
                let traffic = traffic.clone();
                std::thread::spawn(move || serve_request(&client, server, &traffic));
            }
        });
        relay
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        lock(&self.traffic).is_closed = true;
        let _wakes_the_listener = TcpStream::connect(self.address);
    }
}

/// Each connection carries one request.
fn serve_request(mut client: &TcpStream, server: SocketAddr, traffic: &Mutex<Traffic>) -> io::Result<()> {
    let mut reader = BufReader::new(client);
    let head: Vec<String> =
        (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let Some(first) = head.first() else { return Ok(()) };
    let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let fault = lock(traffic).note_request(first);
    let refuse = |status: &str, code: &str| {
        let text = format!("<Error><Code>{code}</Code><Message>{code}</Message></Error>");
        format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{text}", text.len())
            .into_bytes()
    };
    let mut answer = Vec::new();
    match fault {
        Some(Fault::Forbidden) => answer = refuse("403 Forbidden", "AccessDenied"),
        Some(Fault::Unavailable) => answer = refuse("503 Service Unavailable", "SlowDown"),
        Some(Fault::Silent) => return reader.read_to_end(&mut body).map(drop),
        Some(Fault::CutShort) | None => {
            let mut storage = TcpStream::connect(server)?;
            storage.write_all(
                &[head.join("\r\n").as_bytes(), b"\r\nConnection: close\r\n\r\n", &body].concat(),
            )?;
            storage.read_to_end(&mut answer)?;
        }
    }
    if fault == Some(Fault::CutShort) {
        let head_end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap_or(0);
        answer.truncate(head_end.midpoint(answer.len()));
    }
    client.write_all(&answer)
}
