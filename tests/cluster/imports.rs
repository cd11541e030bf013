//! Compose files, crontabs and systemd units, deployed unchanged.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_rig::parts::require;
use quorate_rig::wait::await_some;

use crate::cluster::container::require_engine;
use crate::cluster::foreign::{project_file, run_to_success};
use crate::cluster::rig::{Cluster, free_ports, http_get, quorate};
use crate::cluster::stacks::form_three;

/// Runs a command that has to succeed, and returns both of its streams.
#[track_caller]
fn run_command(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.run(0, arguments);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{arguments:?}: {text}");
    text
}

/// The project in `guestbook/`, with its image and the files beside it.
struct Guestbook {
    image: String,
    folder: PathBuf,
    port: u16,
}

impl Guestbook {
    fn create(parent: &Path) -> Self {
        let source = project_file("tests/cluster/guestbook");
        let image = format!("localhost/quorate-test/guestbook:{}", std::process::id());
        run_to_success(Command::new(source.join("make-image.sh")).arg(&image).arg(parent.join("image")));
        let folder = parent.join("book");
        let port = free_ports(1)[0];
        fs::create_dir(&folder).unwrap();
        fs::copy(source.join("docker-compose.yml"), folder.join("docker-compose.yml")).unwrap();
        fs::write(folder.join(".env"), format!("IMAGE={image}\r\nWEB_PORT={port}\r\n")).unwrap();
        fs::write(folder.join("password.txt"), "sesame\n").unwrap();
        fs::write(folder.join("work.sql"), "update words set word = upper(word) where word <> upper(word)")
            .unwrap();
        Self { image, folder, port }
    }

    fn set_title(&self, title: &str) {
        fs::write(self.folder.join("app.env"), format!("PGHOST=db\nPGPASSWORD=sesame\nTITLE={title}\n"))
            .unwrap();
    }

    #[track_caller]
    fn await_page(&self, text: &str) {
        await_some("the page has the words", || match http_get(self.port, "/cgi-bin/words") {
            Ok(page) if page.contains(text) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    fn sign(&self, word: &str) {
        // A busy disk may delay the answer. The page shows whether the word was stored.
        if let Err(error) = http_get(self.port, &format!("/cgi-bin/words?{word}")) {
            assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
        }
    }
}

impl Drop for Guestbook {
    fn drop(&mut self) {
        let script = r#"docker ps -aq --filter "ancestor=$0" | xargs -r docker rm -f; docker rmi -f $(docker images -q "$0")"#;
        let _ = Command::new("sh").args(["-c", script, &self.image]).output();
    }
}

#[test]
#[ignore = "long: tests/long.sh stack-edits"]
fn a_compose_file_answers_and_keeps_its_data_through_a_move() {
    require_engine();
    require("postgres", Path::new("/usr/lib/postgresql/15/bin/postgres").exists());
    let scratch = tempfile::tempdir().unwrap();
    let book = Guestbook::create(scratch.path());
    let cluster = form_three();
    let file = book.folder.join("docker-compose.yml").display().to_string();
    book.set_title("Guests");
    let plan = run_command(&cluster, &["plan", "-f", &file]);
    assert!(plan.contains("as the configuration book-app.env"), "{plan}");
    for (option, value, cause) in
        [("--expect", "0123456789ab", "cannot cover"), ("--node", "n9", "no node n9")]
    {
        assert!(cluster.json(0, &["deploy", "-f", &file, option, value]).unwrap_err().contains(cause));
    }
    assert!(run_command(&cluster, &["configs"]).contains("no configurations"));

    // The port on the loopback address would keep the project on one node. Later deploys keep this choice.
    let deployed = run_command(&cluster, &["deploy", "-f", &file, "--any-node", "--wait"]);
    assert!(deployed.contains("kept by the cluster") && !deployed.contains("sesame"), "{deployed}");
    book.await_page("Guests: []");
    book.sign("ann");
    book.await_page("[ANN]");
    assert!(run_command(&cluster, &["plan", "-f", &file]).contains("nothing changes"));
    assert!(run_command(&cluster, &["deploy", "-f", &file]).contains("(no change)"));

    let source = cluster.running(0, "book-db", 1).remove(0)["node"].clone();
    run_command(&cluster, &["drain", source.as_str().unwrap(), "--wait"]);
    for service in ["book-db", "book-web", "book-worker"] {
        assert_ne!(cluster.running(0, service, 1)[0]["node"], source);
    }
    book.await_page("[ANN]");
    book.sign("bob");
    book.await_page("[ANN BOB]");

    book.set_title("Friends");
    assert!(run_command(&cluster, &["plan", "-f", &file]).contains("a new version of book-app.env"));
    run_command(&cluster, &["deploy", "-f", &file]);
    book.await_page("Friends: [ANN BOB]");
    for service in ["book-web", "book-worker", "book-db"] {
        cluster.done(0, &["delete", service]);
        cluster.running(0, service, 0);
    }
}

#[test]
fn a_crontab_and_a_unit_run_their_commands() {
    let cluster = Cluster::formed(1);
    let deploy = |name: &str, text: &str| {
        let file = cluster.dir.path().join(name);
        fs::write(&file, text).unwrap();
        run_command(&cluster, &["deploy", "-f", file.to_str().unwrap()])
    };
    deploy("night", "HOME=/usr\nWORD=full\n@yearly echo 100\\% $WORD in $PWD\n");
    assert!(run_command(&cluster, &["job", "run", "night-echo", "--wait"]).contains("100% full in /usr"));
    assert!(deploy("night", "@yearly true\n").contains("quorate delete night-echo"));
    let planned = cluster.run(0, &["plan", "-f", cluster.dir.path().join("night").to_str().unwrap()]);
    assert!(String::from_utf8_lossy(&planned.stderr).contains("quorate delete night-echo"), "{planned:?}");

    fs::create_dir(cluster.dir.path().join("hello.service.d")).unwrap();
    fs::write(cluster.dir.path().join("hello.service.d/name.conf"), "[Service]\nEnvironment=NAME=Ann")
        .unwrap();
    deploy(
        "hello.service",
        "[Service]\nType=oneshot\nExecStartPre=-/bin/false\nExecStart=/bin/echo %N ${NAME}\n",
    );
    assert!(run_command(&cluster, &["job", "run", "hello", "--wait"]).contains("hello Ann"));
}

#[test]
fn endless_and_oversized_files_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    fs::File::create(folder.path().join("huge")).unwrap().set_len(1 << 36).unwrap();
    run_to_success(Command::new("mkfifo").arg(folder.path().join("pipe")));
    for name in ["huge", "pipe"] {
        let text = format!("name: a\nservices: {{a: {{image: a, env_file: {name}}}}}");
        fs::write(folder.path().join(format!("{name}.yaml")), text).unwrap();
    }
    for (file, cause) in
        [("huge", "1048576 bytes"), ("huge.yaml", "1048576 bytes"), ("pipe.yaml", "not a regular file")]
    {
        let output = quorate().current_dir(folder.path()).args(["import", file]).output().unwrap();
        assert_eq!(output.status.code(), Some(2));
        assert!(
            output.stdout.is_empty() && String::from_utf8_lossy(&output.stderr).contains(cause),
            "{output:?}"
        );
    }
}
