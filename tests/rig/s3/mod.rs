//! MinIO on loopback, and restic repositories to put into it.

pub mod relay;

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use crate::parts::require;
use crate::servers::spawn_server;
use crate::wait::await_some;

pub const SECRET: [(&str, &str); 3] = [
    ("RESTIC_PASSWORD", "correct-horse"),
    ("AWS_ACCESS_KEY_ID", "quorate"),
    ("AWS_SECRET_ACCESS_KEY", "battery-staple"),
];

/// Its key has the cheapest parameters of scrypt. With a key from `restic init`, each call would compute for half a second.
const EMPTY_REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/s3/empty_repository");

/// Creates a repository in a folder that does not exist yet. All such repositories have one id, and must not share a cache.
pub fn copy_empty_repository(folder: &Path) {
    assert!(Command::new("cp").args(["-r", EMPTY_REPOSITORY]).arg(folder).status().unwrap().success());
}

/// The note in each snapshot, by its short id, as plain restic reads it.
pub fn read_notes(repository: &str) -> BTreeMap<String, String> {
    read_files(repository, "/state/note")
}

/// The same for the file at this path.
pub fn read_files(repository: &str, path: &str) -> BTreeMap<String, String> {
    let run = |arguments: &[&str]| {
        let mut restic = Command::new("restic");
        restic.envs(SECRET).args(["--no-cache", "--no-lock", "--quiet", "--repo", repository]);
        let output = restic.args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run(&["list", "snapshots"]).lines().map(|id| (id[..8].to_owned(), run(&["dump", id, path]))).collect()
}

pub struct S3Server {
    pub address: SocketAddr,
    process: Child,
    _folder: tempfile::TempDir,
}

impl S3Server {
    /// Starts it with the bucket `shop`.
    pub fn start() -> Self {
        let parts =
            std::env::var_os("QUORATE_PARTS").map_or("/var/tmp/quorate-test-parts".into(), PathBuf::from);
        let program = parts.join("minio/bin/minio");
        require("minio", program.exists());
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(program);
        command.args(["server", "--quiet", "--address", &address.to_string()]).arg(folder.path());
        command.env("MINIO_ROOT_USER", SECRET[1].1).env("MINIO_ROOT_PASSWORD", SECRET[2].1);
        command.env("MINIO_UPDATE", "off").env("MINIO_BROWSER", "off");
        let server = Self { address, process: spawn_server("MinIO", &mut command), _folder: folder };
        await_some("MinIO makes a bucket", || {
            run_curl(&["-XPUT".to_owned(), format!("http://{address}/shop")])
        });
        server
    }

    /// Removes all objects below a prefix.
    pub fn remove(&self, prefix: &str) {
        let url = format!("http://{}/shop/{prefix}", self.address);
        run_curl(&["-XDELETE".to_owned(), "-Hx-minio-force-delete: true".to_owned(), url]).unwrap();
    }

    pub fn upload(&self, folder: &Path, prefix: &str) {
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
