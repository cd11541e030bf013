//! Backups to a real S3 server through moves and failovers, repositories that fail, a real SSH server, and a Compose
//! project whose hosts are all lost. `QUORATE_BACKUPS` sets how many backups the first test checks.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use quorate_rig::parts::{require, require_root};
use quorate_rig::servers::spawn_server;
use quorate_rig::wait::await_some;
use rustix::process::Signal;
use serde_json::json;

use super::{
    PUT_SECRET, SECRET, await_backups, await_file, deploy_notes, list_backups, put_secret, restic_command,
    run_restic,
};
use crate::cluster::container::require_engine;
use crate::cluster::foreign::run_to_success;
use crate::cluster::rig::{Cluster, free_ports, send};
use crate::cluster::state_folders::Image;

const LEDGER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/ledger.py");
const MANUAL: &str = include_str!("../../../docs/backups.md");

/// A process of the test, which is killed with it.
struct Helper(Child);

impl Drop for Helper {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn require_program(part: &str, path: &str) -> PathBuf {
    let parts = std::env::var_os("QUORATE_PARTS").map_or("/var/tmp/quorate-test-parts".into(), PathBuf::from);
    let program = parts.join(part).join(path);
    require(part, program.exists());
    program
}

/// MinIO on loopback.
struct S3Server {
    process: Option<Helper>,
    address: String,
    folder: tempfile::TempDir,
}

impl S3Server {
    fn new() -> Self {
        let address = format!("127.0.0.1:{}", free_ports(1)[0]);
        let mut server = Self { process: None, address, folder: tempfile::tempdir().unwrap() };
        server.start();
        server
    }

    fn start(&mut self) {
        let mut command = Command::new(require_program("minio", "bin/minio"));
        command.args(["server", "--quiet", "--address", &self.address]).arg(self.folder.path());
        command.env("MINIO_ROOT_USER", SECRET[1].1).env("MINIO_ROOT_PASSWORD", SECRET[2].1);
        command.env("MINIO_UPDATE", "off").env("MINIO_BROWSER", "off");
        self.process = Some(Helper(spawn_server("MinIO", &mut command)));
        await_some("MinIO listens", || TcpStream::connect(&self.address).map_err(|error| error.to_string()));
    }

    fn bucket(&self) -> String {
        format!("s3:http://{}/shop", self.address)
    }
}

/// A file system of 4 MiB.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn new() -> Self {
        require_root();
        let disk = Self(tempfile::tempdir().unwrap());
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=4m", "tmpfs"]).arg(disk.0.path()).status();
        assert!(mounted.unwrap().success());
        disk
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0.path()).status();
    }
}

/// The lease has to outlast the stalls of a busy machine.
fn form_with_lease(count: usize, lease: &str) -> Cluster {
    let cluster = Cluster::formed(count);
    cluster.done(0, &["settings", "set", &format!("heartbeat.timeout={lease}")]);
    cluster
}

#[test]
#[ignore = "long: tests/long.sh backups"]
fn every_backup_of_sqlite_is_whole_through_moves_and_failovers() {
    let count: usize = std::env::var("QUORATE_BACKUPS").map_or(50, |text| text.parse().unwrap());
    let server = S3Server::new();
    let mut cluster = form_with_lease(3, "8s");
    put_secret(&cluster);
    let deploy = |cluster: &Cluster, backup| {
        let state = json!({"dir": "data", "copies": 1, "every": "2s", "pause": "5s", "max_loss": "10m", "backup": backup});
        let spec = json!({"command": ["python3", LEDGER, "run"]});
        let placement = json!({"constraints": ["node != n1"]});
        let db = json!({"name": "db", "state": state, "spec": spec, "placement": placement, "stop": {"grace": "200ms"}});
        cluster.deploy(0, &db.to_string());
    };
    let find_home = |cluster: &Cluster| cluster.place(&cluster.running(0, "db", 1)[0]["node"]);
    deploy(&cluster, json!(null));
    let first = find_home(&cluster);
    await_file(&cluster.data(first).join("instances/db.0/data/visits"), &format!("n{}\n", first + 1));
    deploy(&cluster, json!({"repository": server.bucket(), "schedule": "@every 1s", "keep": 500}));

    let (mut moves, mut failovers) = (0, 0);
    await_backups(&cluster, "db/0", 1);
    while list_backups(&cluster, "db/0", true).unwrap().len() < count {
        let home = find_home(&cluster);
        let other = 3 - home;
        if moves == failovers {
            cluster.done(0, &["migrate", "db/0", "--to", &format!("n{}", other + 1), "--wait"]);
            moves += 1;
        } else {
            cluster.await_armed(home);
            cluster.await_text(&format!("what-if n{}", home + 1), "on its standby copy");
            cluster.kill(home);
            await_some("db fails over", || {
                let rows = cluster.instances(0, "db")?;
                let is_there = rows.len() == 1 && rows[0]["node"] == cluster.members[other].name.as_str();
                if is_there { Ok(()) } else { Err(format!("{rows:?}")) }
            });
            cluster.start(home, &[]);
            cluster.ready(home);
            failovers += 1;
        }
        await_backups(&cluster, "db/0", 4);
    }

    cluster.done(0, &["stop", "db", "--wait"]);
    let ids = list_backups(&cluster, "db/0", true).unwrap();
    let mut histories = Vec::new();
    for id in &ids {
        let target = tempfile::tempdir().unwrap();
        run_restic(
            &format!("{}/db.0", server.bucket()),
            &["restore", id, "--target", target.path().to_str().unwrap()],
        );
        let folder = target.path().join("state");
        let checked = Command::new("python3").args([LEDGER, "check"]).arg(&folder).output().unwrap();
        assert!(checked.status.success(), "backup {id}: {checked:?}");
        histories.push(fs::read_to_string(folder.join("visits")).unwrap());
    }
    assert!(histories.windows(2).all(|pair| pair[0].starts_with(&pair[1])), "{histories:?}");
    histories.dedup();
    assert!(histories.len() > moves + failovers, "a placement has no backup: {histories:?}");
    println!("{} whole backups through {moves} moves and {failovers} failovers", ids.len());
}

#[test]
#[ignore = "long: tests/long.sh backups"]
fn a_repository_that_is_full_unreachable_or_locked_harms_no_service_and_is_named() {
    let (disk, storage) = (SmallDisk::new(), tempfile::tempdir().unwrap());
    let mut server = S3Server::new();
    let cluster = form_with_lease(1, "60s");
    put_secret(&cluster);
    let names = ["full", "away", "locked"];
    for (name, repository) in
        names.into_iter().zip([json!(disk.0.path()), json!(server.bucket()), json!(storage.path())])
    {
        deploy_notes(
            &cluster,
            name,
            &json!({"repository": repository, "schedule": "@every 5s", "keep": 500}),
        );
        await_backups(&cluster, &format!("{name}/0"), 1);
    }
    let list_pids = || names.map(|name| cluster.running(0, name, 1)[0]["pid"].clone());
    let pids = list_pids();

    assert!(fs::write(disk.0.path().join("filler"), vec![1_u8; 8 << 20]).is_err());
    // restic gives up at once if it cannot begin, but retries for minutes if the server goes away during an upload.
    let large = fs::File::create(cluster.data(0).join("instances/away.0/data/large")).unwrap();
    run_to_success(Command::new("head").args(["-c", "50M", "/dev/urandom"]).stdout(large));
    let locks = server.folder.path().join("shop/away.0/locks");
    await_some("an upload is in progress", || {
        fs::read_dir(&locks).into_iter().flatten().next().map(drop).ok_or_else(|| "no lock".to_owned())
    });
    server.process = None;
    // `restic check` locks a repository exclusively, and keeps the lock while it is stopped.
    let repository = storage.path().join("locked.0");
    let holder = await_some("the repository is locked", || {
        let mut check = restic_command(repository.to_str().unwrap(), &["check", "--read-data"]);
        let mut holder = Helper(check.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
        let output = std::io::BufReader::new(holder.0.stdout.as_mut().unwrap());
        let has_lock =
            std::io::BufRead::lines(output).map_while(Result::ok).any(|line| line == "load indexes");
        if !has_lock {
            return Err("a backup had the lock".to_owned());
        }
        send(holder.0.id(), Signal::STOP);
        let has_kept_it = fs::read_dir(repository.join("locks")).unwrap().next().is_some();
        if has_kept_it { Ok(holder) } else { Err("the check has ended".to_owned()) }
    });
    cluster.await_text("alerts", "backup of away/0 fails: restic");
    cluster.await_text("alerts", "connection refused");
    cluster.await_text("alerts", "repository is already locked exclusively");
    cluster.await_text("alerts", "no space left on device");
    assert_eq!(list_pids(), pids);

    // The lock's holder is dead now, so the node removes the lock itself.
    drop(holder);
    server.start();
    fs::remove_file(disk.0.path().join("filler")).unwrap();
    for name in names {
        await_backups(&cluster, &format!("{name}/0"), 1);
    }
    let backups = cluster.json(0, &["backups"]).unwrap();
    assert!(backups["items"].as_array().unwrap().iter().all(|row| row["trouble"].is_null()), "{backups}");
    assert_eq!(list_pids(), pids);
}

#[test]
#[ignore = "long: tests/long.sh backups"]
fn a_server_that_accepts_and_never_answers_is_named_before_restic_is_stopped() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let backup = json!(format!("s3:http://{}/shop", listener.local_addr().unwrap()));
    let cluster = form_with_lease(1, "60s");
    put_secret(&cluster);
    deploy_notes(&cluster, "old", &json!(null));
    cluster.running(0, "old", 1);
    deploy_notes(&cluster, "old", &backup);
    deploy_notes(&cluster, "new", &backup);
    cluster.await_text("alerts", "backup of old/0 fails: restic is still waiting after 30 s");
    cluster.await_text("why new", "may have backups: restic is still waiting after 30 s");
}

/// Makes the keys and accounts of an SSH server and its client in the current folder. `$0` is the server's port.
const SSH_FILES: &str = r#"
chmod 755 . && mkdir -p home/.ssh vault && chown 65534 vault
ssh-keygen -q -t ed25519 -N '' -f host_key && ssh-keygen -q -t ed25519 -N '' -f home/.ssh/id_ed25519
echo "[127.0.0.1]:$0 $(cat host_key.pub)" > known_hosts
echo 'This greeting must not hide the reason of a failure.' > banner
printf '%s\n' "root:*:0:0::$PWD/home:/bin/sh" 'sshd:*:65533:65533::/:/bin/false' 'ann:*:65534:65534::/:/bin/sh' > passwd
printf '%s\n' "ListenAddress 127.0.0.1:$0" "HostKey $PWD/host_key" "AuthorizedKeysFile $PWD/authorized_keys" \
  "Banner $PWD/banner" 'StrictModes no' 'PidFile none' 'Subsystem sftp internal-sftp' > sshd_config
"#;
/// Runs a program that sees those accounts instead of the host's, so that `~/.ssh` is the test's. `$0` is their folder.
const WITH_ACCOUNTS: &str = r#"mount --bind "$0/passwd" /etc/passwd; exec "$@""#;
const SSHD: &str = r#"mount -t tmpfs tmpfs /run; mkdir -m 755 /run/sshd; exec "$0" -D -e -f sshd_config"#;

#[test]
#[ignore = "long: tests/long.sh backups"]
fn a_repository_on_an_ssh_server_names_what_it_lacks_and_then_serves_a_new_cluster() {
    require_root();
    let sshd = require_program("sshd", "usr/sbin/sshd");
    let files = tempfile::tempdir().unwrap();
    let folder = files.path();
    let port = free_ports(1)[0];
    run_to_success(Command::new("sh").current_dir(folder).args(["-ec", SSH_FILES, &port.to_string()]));
    let wrapper = ["unshare", "--mount", "sh", "-ec", WITH_ACCOUNTS, folder.to_str().unwrap()];
    let repository = format!("sftp://ann@127.0.0.1:{port}/{}/vault/shop", folder.display());
    let start = || {
        let mut cluster = Cluster::prepared(1);
        cluster.members[0].wrapper = wrapper.map(str::to_owned).into();
        let cluster = cluster.form();
        cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
        put_secret(&cluster);
        deploy_notes(&cluster, "db", &json!({"repository": repository, "schedule": "@every 1s", "keep": 1}));
        cluster
    };

    let lost = start();
    lost.await_text("why db", "Connection refused");
    let mut server = Command::new(wrapper[0]);
    server.args(&wrapper[1..]).args(["sh", "-ec", SSHD]).arg(sshd).current_dir(folder);
    let _server = Helper(spawn_server("sshd", &mut server));
    lost.await_text("why db", "Host key verification failed");
    fs::copy(folder.join("known_hosts"), folder.join("home/.ssh/known_hosts")).unwrap();
    lost.await_text("why db", "Permission denied");
    fs::copy(folder.join("home/.ssh/id_ed25519.pub"), folder.join("authorized_keys")).unwrap();
    let data = lost.data(0).join("instances/db.0/data");
    await_file(&data.join("starts"), "found \n");
    fs::write(data.join("note"), "precious").unwrap();
    await_backups(&lost, "db/0", 2);
    assert_eq!(list_backups(&lost, "db/0", true).unwrap().len(), 1);
    drop(lost);

    let new = start();
    await_file(&new.data(0).join("instances/db.0/data/starts"), "found \nfound precious\n");
    await_backups(&new, "db/0", 1);
}

/// Each service writes down what it finds at each start.
const PROJECT: &str = r#"name: shop
x-quorate: {pause: 5s, backup: {repository: "BUCKET", schedule: "@every 2s"}}
x-common: &common
  image: IMAGE
  pull_policy: never
  init: true
  command: [/sh, -c, 'echo "found $$(cat /data/note)" >> /data/starts; exec sleep 999']
services:
  db:
    <<: *common
    volumes: ["rows:/data", "/bin/busybox:/sh:ro"]
  app:
    <<: *common
    depends_on: [db]
    volumes: ["uploads:/data", "/bin/busybox:/sh:ro"]
volumes: {rows: {}, uploads: {}}
"#;

#[test]
#[ignore = "long: tests/long.sh backups"]
fn the_commands_of_the_manual_bring_a_compose_project_back_after_all_hosts_are_lost() {
    const DEPLOY: &str = "deploy -f compose.yaml --wait";
    assert!([PUT_SECRET, DEPLOY].iter().all(|line| MANUAL.contains(&format!("\nsudo quorate {line}\n"))));
    require_engine();
    let server = S3Server::new();
    let image = Image::of_nothing(server.folder.path());
    let start = || {
        let cluster = form_with_lease(3, "60s");
        cluster.write_text(
            "compose.yaml",
            &PROJECT.replace("BUCKET", &server.bucket()).replace("IMAGE", &image.0),
        );
        put_secret(&cluster);
        cluster.await_success(DEPLOY);
        let state = cluster.json(0, &["state"]).unwrap();
        let folder =
            cluster.data(cluster.place(&state["items"][0]["node"])).join("instances/shop.stack.0/volumes");
        let volumes = ["rows", "uploads"].map(|name| (name, folder.join(name)));
        (cluster, volumes)
    };

    let (lost, volumes) = start();
    for (name, volume) in &volumes {
        await_file(&volume.join("starts"), "found \n");
        fs::write(volume.join("note"), name).unwrap();
        // The first of them may have been copied already.
        await_backups(&lost, "shop", 2);
    }
    drop(lost);

    let (new, volumes) = start();
    for (name, volume) in &volumes {
        await_file(&volume.join("starts"), &format!("found \nfound {name}\n"));
        await_backups(&new, "shop", 1);
    }
}
