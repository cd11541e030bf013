//! A relay in front of an S3 server, which fails the requests that a test chooses.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use quorate_host::lock::lock;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Forbidden,
    Unavailable,
    /// The storage does the work, and the connection ends in the middle of its answer.
    CutShort,
    Silent,
}

impl Fault {
    pub const ALL: [Self; 4] = [Self::Forbidden, Self::Unavailable, Self::CutShort, Self::Silent];
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestKind {
    pub verb: String,
    pub folder: &'static str,
}

impl RequestKind {
    fn of_line(line: &str) -> Self {
        let folders = ["location", "config", "keys", "locks", "snapshots", "index", "data"];
        let folder = folders.into_iter().find(|name| line.contains(name)).unwrap_or("bucket");
        let verb = if line.contains("prefix=") { "LIST" } else { line.split(' ').next().unwrap_or_default() };
        Self { verb: verb.to_owned(), folder }
    }
}

struct RelayState {
    choose_fault: Box<dyn Fn(RequestKind) -> Option<Fault> + Send + Sync>,
    unanswered: Mutex<Vec<TcpStream>>,
    is_closed: AtomicBool,
}

pub struct Relay {
    pub address: SocketAddr,
    shared: Arc<RelayState>,
}

impl Relay {
    pub fn start(
        server: SocketAddr,
        choose_fault: impl Fn(RequestKind) -> Option<Fault> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let shared = Arc::new(RelayState {
            choose_fault: Box::new(choose_fault),
            unanswered: Mutex::default(),
            is_closed: AtomicBool::new(false),
        });
        let relay = Self { address: listener.local_addr().unwrap(), shared: shared.clone() };
        std::thread::spawn(move || {
            for client in
                listener.incoming().flatten().take_while(|_| !shared.is_closed.load(Ordering::SeqCst))
            {
                let shared = shared.clone();
                std::thread::spawn(move || serve_request(&client, server, &shared));
            }
        });
        relay
    }

    /// Closes the connections that were met with silence, so that their clients ask again.
    pub fn end_silence(&self) {
        for client in lock(&self.shared.unanswered).drain(..) {
            let _it_may_have_left = client.shutdown(Shutdown::Both);
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::SeqCst);
        let _wakes_the_listener = TcpStream::connect(self.address);
    }
}

/// Each connection carries one request.
fn serve_request(mut client: &TcpStream, server: SocketAddr, shared: &RelayState) -> io::Result<()> {
    let mut reader = BufReader::new(client);
    let head: Vec<String> =
        (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let Some(first) = head.first() else { return Ok(()) };
    let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let fault = (shared.choose_fault)(RequestKind::of_line(first));
    let refuse = |status: &str, code: &str| {
        let text = format!("<Error><Code>{code}</Code><Message>{code}</Message></Error>");
        format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{text}", text.len())
            .into_bytes()
    };
    let mut answer = Vec::new();
    match fault {
        Some(Fault::Forbidden) => answer = refuse("403 Forbidden", "AccessDenied"),
        Some(Fault::Unavailable) => answer = refuse("503 Service Unavailable", "SlowDown"),
        Some(Fault::Silent) => {
            lock(&shared.unanswered).push(client.try_clone()?);
            return reader.read_to_end(&mut body).map(drop);
        }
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
