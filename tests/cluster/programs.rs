//! Programs that use the SDKs against a cluster, and helpers that run a command line against it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_rig::wait::await_some;
use quorate_sdk::Client;

use crate::cluster::foreign::{Curl, project_file};
use crate::cluster::rig::{Cluster, QUORATE, quorate};

/// A token with the role `program`, and the addresses of the nodes.
#[derive(Clone)]
pub struct ProgramAccess {
    pub token: String,
    pub ports: Vec<u16>,
    ca: PathBuf,
}

impl ProgramAccess {
    pub fn to_cluster(cluster: &Cluster) -> Self {
        let token = cluster.json(0, &["token", "create", "sdk", "--role", "program"]).unwrap()["token"]
            .as_str()
            .unwrap()
            .to_owned();
        for at in 0..cluster.members.len() {
            Curl::of_node(cluster, at)
                .with_token(&token)
                .await_json("GET /caller", |caller| caller["role"] == "program");
        }
        Self {
            token,
            ports: cluster.members.iter().map(|member| member.http).collect(),
            ca: cluster.data(0).join("ca.pem"),
        }
    }

    pub fn by_ports(&self, ports: &[u16]) -> Self {
        Self { ports: ports.to_vec(), ..self.clone() }
    }

    fn list_nodes(&self) -> String {
        Vec::from_iter(self.ports.iter().map(|port| format!("127.0.0.1:{port}"))).join(",")
    }

    pub fn client(&self) -> Client {
        Client::new(&self.list_nodes(), &self.token, Some(&std::fs::read(&self.ca).unwrap())).unwrap()
    }

    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command
            .env("QUORATE_HTTP", self.list_nodes())
            .env("QUORATE_API_TOKEN", &self.token)
            .env("QUORATE_CA_FILE", &self.ca);
        command.env("PYTHONPATH", project_file("sdk/python")).env("PYTHONDONTWRITEBYTECODE", "1");
        command
    }

    /// Returns the command for an SDK example. A file name selects a Python example, and a bare name a Rust example.
    pub fn example(&self, name: &str) -> Command {
        if Path::new(name).extension().is_none() {
            return self.command(Path::new(QUORATE).with_file_name("examples").join(name));
        }
        let mut python = self.command("python3");
        python.arg(project_file("sdk/python/examples").join(name));
        python
    }
}

impl Cluster {
    pub fn write_text(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Returns a command that runs against the first node, in the test's folder.
    pub fn typed_command(&self, line: &str) -> Command {
        let mut command = quorate();
        command.current_dir(self.dir.path()).arg("--data-dir").arg(self.data(0)).args(line.split(' '));
        command
    }

    /// Runs a command line. Returns whether it succeeded, and all its output with single spaces between the words.
    fn run_typed(&self, line: &str) -> (bool, String) {
        let output = self.typed_command(line).output().unwrap();
        (
            output.status.success(),
            Vec::from_iter(
                String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).split_whitespace(),
            )
            .join(" "),
        )
    }

    #[track_caller]
    pub fn expect_text(&self, line: &str, words: &str) -> String {
        let (is_done, said) = self.run_typed(line);
        assert!(is_done && said.contains(words), "{line}: {said}");
        said
    }

    #[track_caller]
    pub fn expect_failure(&self, line: &str, words: &str) {
        let (is_done, said) = self.run_typed(line);
        assert!(!is_done && said.contains(words), "{line}: {said}");
    }

    /// Retries a command line until it succeeds, and returns its output.
    #[track_caller]
    pub fn await_success(&self, line: &str) -> String {
        await_some(&format!("`{line}` succeeds"), || match self.run_typed(line) {
            (true, said) => Ok(said),
            (false, said) => Err(said),
        })
    }

    #[track_caller]
    pub fn await_text(&self, line: &str, words: &str) -> String {
        await_some(&format!("`{line}` says {words}"), || match self.run_typed(line) {
            (_, said) if said.contains(words) => Ok(said),
            (_, said) => Err(said),
        })
    }
}

/// Sends one HTTP request without retrying, and returns the whole response.
pub fn fetch_page(host: &str, port: u16) -> Result<String, String> {
    let mut answer = String::new();
    let fetched = TcpStream::connect((host, port)).and_then(|mut stream| {
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut answer)
    });
    fetched.map(|_| answer).map_err(|error| format!("{host}: {error}"))
}
