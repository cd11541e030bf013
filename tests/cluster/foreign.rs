//! Third-party programs that call a cluster, and a server that a cluster calls.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::rig::Cluster;

pub fn project_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Returns the folder that holds the programs of a test part.
pub fn find_part(part: &str) -> PathBuf {
    let found =
        Command::new(project_file("tests/parts/foreign.sh")).args([part, "--built"]).output().unwrap();
    require(part, found.status.success());
    String::from_utf8(found.stdout).unwrap().trim().into()
}

/// Returns the size of a test from this environment variable, which long runs set, or else `short`.
pub fn size_from(variable: &str, short: usize) -> usize {
    std::env::var(variable).map_or(short, |text| text.parse().unwrap())
}

#[track_caller]
pub fn run_to_success(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{text}");
    text
}

pub struct KilledAtEnd(pub Child);

impl Drop for KilledAtEnd {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Calls one node over TLS with curl.
#[derive(Clone)]
pub struct Curl {
    pub port: u16,
    pub token: String,
    ca: PathBuf,
}

#[derive(Debug)]
pub struct HttpAnswer {
    pub status: u16,
    pub index: String,
    pub text: String,
}

impl Curl {
    pub fn of_node(cluster: &Cluster, at: usize) -> Self {
        let token = std::fs::read_to_string(cluster.data(at).join("secret")).unwrap().trim().to_owned();
        Self { port: cluster.members[at].http, token, ca: cluster.data(at).join("ca.pem") }
    }

    pub fn with_token(&self, token: &str) -> Self {
        Self { token: token.to_owned(), ..self.clone() }
    }

    pub fn with_role(&self, role: &str) -> Self {
        let made = self.expect_json(&format!(r#"POST /tokens {{"name": "{role}", "role": "{role}"}}"#), 200);
        let holder = self.with_token(made["token"].as_str().unwrap());
        holder.await_json("GET /caller", |caller| caller["role"] == role);
        holder
    }

    /// Sends a request of the form `METHOD PATH [BODY]`.
    pub fn send(&self, request: &str) -> HttpAnswer {
        let mut words = request.splitn(3, ' ');
        let method = words.next().unwrap();
        let path = words.next().unwrap();
        let mut curl = Command::new("curl");
        curl.args([
            "-s",
            "--noproxy",
            "*",
            "-m",
            "50",
            "-D",
            "-",
            "-X",
            method,
            "--oauth2-bearer",
            &self.token,
            "--cacert",
        ])
        .arg(&self.ca);
        curl.args(words.flat_map(|body| ["-H", "Expect:", "--data-binary", body]));
        let prefix = if path == "/metrics" { "" } else { "/api/v1" };
        let output = curl.arg(format!("https://127.0.0.1:{}{prefix}{path}", self.port)).output().unwrap();
        let all = String::from_utf8_lossy(&output.stdout);
        let (head, text) = all.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{request}: {output:?}"));
        let index = head.lines().find_map(|line| line.strip_prefix("quorate-index: ")).unwrap_or_default();
        HttpAnswer { status: head[9..12].parse().unwrap(), index: index.to_owned(), text: text.to_owned() }
    }

    #[track_caller]
    pub fn expect_json(&self, request: &str, status: u16) -> Value {
        let answer = self.send(request);
        assert_eq!(answer.status, status, "{request}: {answer:?}");
        serde_json::from_str(&answer.text).unwrap()
    }

    #[track_caller]
    pub fn await_json(&self, request: &str, holds: impl Fn(&Value) -> bool) -> Value {
        await_some(request, || {
            let text = self.send(request).text;
            serde_json::from_str(&text).ok().filter(&holds).ok_or(text)
        })
    }
}

/// An HTTP server that stores the JSON bodies that are posted to it.
pub struct PostReceiver {
    pub url: String,
    pub is_broken: AtomicBool,
    bodies: Mutex<Vec<Value>>,
}

impl PostReceiver {
    pub fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let receiver = Arc::new(Self { url, is_broken: false.into(), bodies: Mutex::default() });
        let shared = receiver.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten().map(BufReader::new) {
                let head = stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
                let length =
                    head.filter_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).last();
                let body = serde_json::from_reader(stream.by_ref().take(length.unwrap_or(0))).ok();
                let body: Option<Value> = body.filter(|_| !shared.is_broken.load(Ordering::SeqCst));
                let status = if body.is_some() { "200 OK" } else { "503 Service Unavailable" };
                shared.bodies.lock().unwrap().extend(body);
                let _ = write!(stream.get_mut(), "HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
            }
        });
        receiver
    }

    pub fn bodies(&self) -> Vec<Value> {
        self.bodies.lock().unwrap().clone()
    }
}
