//! Nodes that run as root move the state of a service that has its own account. Everything that the service owns
//! arrives unchanged, nothing else leaves the host, and no other account can read any of it.

use std::fs::{self, Permissions};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::rig::{Cluster, runs};

/// An account without an entry in the user database.
const OWN: u32 = 60_001;

/// The service's script, which creates files of many kinds at its first start.
const MAKE: &str = "umask 022
cd \"$QUORATE_STATE_DIR\" || exit 1
if [ ! -e made ]; then
  mkdir inner && echo text > inner/file && ln inner/file same && ln -s inner link && mkfifo pipe
  cp /bin/true tool && chmod 4755 tool && chmod 2770 inner && truncate -s 8M sparse
  touch -d '2001-02-03 04:05:06Z' same && chmod 700 . && touch made
fi
exec sleep 1000
";

/// Forms a cluster and deploys the service. Returns the cluster, and the indexes of the service's node
/// and of another node.
fn begin() -> (Cluster, usize, usize) {
    let cluster = Cluster::formed(3);
    set_mode(cluster.dir.path(), 0o755);
    let script = cluster.dir.path().join("make.sh");
    fs::write(&script, MAKE).unwrap();
    cluster.deploy(
        0,
        &format!(
            "name: solo\nexclusive: true\nstate: {{dir: data}}\nstop: {{grace: 2s}}\n\
             spec: {{command: [/bin/sh, {}], user: '{OWN}'}}\n",
            script.display()
        ),
    );
    let row = cluster.running(0, "solo", 1).remove(0);
    let source = cluster.place(&row["node"]);
    let made = state(&cluster, source).join("made");
    await_some("the state is made", || if made.exists() { Ok(()) } else { Err(made.display().to_string()) });
    (cluster, source, (source + 1) % 3)
}

fn state(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.data(at).join("instances/solo.0/data")
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Migrates the service, and returns the result. Retries if the target seems to be gone, as it may on a busy machine.
fn migrate(cluster: &Cluster, to: usize) -> String {
    loop {
        let result = migrate_once(cluster, to);
        if !result.contains("cannot take") {
            return result;
        }
    }
}

fn migrate_once(cluster: &Cluster, to: usize) -> String {
    let migrations = || -> Result<Vec<Value>, String> {
        let all = cluster.list(0, "operations")?;
        let items = all["items"].as_array().cloned().unwrap_or_default();
        Ok(items.into_iter().filter(|one| one["kind"] == "migration").collect())
    };
    let before = await_some("the operations are known", &migrations).len();
    cluster.done(0, &["migrate", "solo/0", "--to", &cluster.members[to].name]);
    await_some("the migration ends", || {
        let all = migrations()?;
        let ended = all.len() > before && all.iter().all(|one| one["result"].is_string());
        if !ended {
            return Err(format!("{all:?}"));
        }
        let newest = all.iter().max_by_key(|one| one["id"].as_u64()).unwrap();
        Ok(newest["result"].as_str().unwrap().to_owned())
    })
}

#[test]
fn a_migration_takes_along_all_that_is_the_services_own_and_nobody_else_sees_it() {
    quorate_rig::parts::require_root();
    let (cluster, source, target) = begin();
    for at in [source, target] {
        // An earlier release leaves this folder readable by all.
        fs::create_dir_all(cluster.data(at).join("staging")).unwrap();
        set_mode(&cluster.data(at).join("staging"), 0o755);
    }
    let file = state(&cluster, source).join("inner/file");
    rustix::fs::setxattr(&file, "user.etag", b"7", rustix::fs::XattrFlags::empty()).unwrap();
    assert_eq!(migrate(&cluster, target), "done");
    cluster.running(0, "solo", 1);
    let came = state(&cluster, target);
    let mut etag = [0_u8; 1];
    rustix::fs::getxattr(came.join("same"), "user.etag", &mut etag).unwrap();
    assert_eq!(&etag, b"7");
    let about = |name: &str| fs::symlink_metadata(came.join(name)).unwrap();
    for name in ["", "inner", "inner/file", "same", "link", "pipe", "tool", "sparse", "made"] {
        assert_eq!((about(name).uid(), about(name).gid()), (OWN, OWN), "{name}");
    }
    let mode = |name: &str| about(name).mode() & 0o7777;
    assert_eq!((mode("tool"), mode("inner"), mode("")), (0o4755, 0o2770, 0o700));
    assert_eq!((about("same").ino(), about("same").nlink()), (about("inner/file").ino(), 2));
    assert_eq!((about("same").mtime(), about("sparse").len()), (981_173_106, 8 << 20));
    assert!(about("sparse").blocks() < 1_000 && about("pipe").file_type().is_fifo());
    assert_eq!(fs::read_to_string(came.join("link/file")).unwrap(), "text\n");
    for at in [source, target] {
        let staging = fs::metadata(cluster.data(at).join("staging")).unwrap();
        assert_eq!(staging.mode() & 0o777, 0o700, "what is on its way is closed to others");
    }
    let own = fs::metadata(came.parent().unwrap()).unwrap();
    assert_eq!((own.mode() & 0o777, own.uid()), (0o700, OWN));
}

#[test]
fn a_migration_with_something_that_is_not_the_services_own_names_it_and_leaves_all_as_it_was() {
    quorate_rig::parts::require_root();
    let (cluster, source, target) = begin();
    let pid = cluster.running(0, "solo", 1).remove(0)["pid"].as_u64().unwrap();
    let data = state(&cluster, source);
    let secret = cluster.dir.path().join("secret");
    fs::create_dir(&secret).unwrap();
    fs::write(secret.join("key"), "hush").unwrap();
    let refused = |name: &str| {
        let result = migrate(&cluster, target);
        assert!(result.starts_with("failed") && result.contains(name), "{result}");
        let row = cluster.running(0, "solo", 1).remove(0);
        assert_eq!((cluster.place(&row["node"]), row["pid"].as_u64()), (source, Some(pid)), "{row}");
        assert!(runs(pid) && !state(&cluster, target).exists());
        println!("{result}");
    };
    fs::hard_link(secret.join("key"), data.join("linked")).unwrap();
    refused("linked");
    fs::remove_file(data.join("linked")).unwrap();
    let kind = rustix::fs::FileType::CharacterDevice;
    let mode = rustix::fs::Mode::RUSR;
    rustix::fs::mknodat(rustix::fs::CWD, data.join("null"), kind, mode, rustix::fs::makedev(1, 3)).unwrap();
    refused("null");
    fs::remove_file(data.join("null")).unwrap();
    // The service's account can replace its state folder with a link at any time.
    fs::rename(&data, data.with_extension("aside")).unwrap();
    std::os::unix::fs::symlink(&secret, &data).unwrap();
    std::os::unix::fs::lchown(&data, Some(OWN), Some(OWN)).unwrap();
    refused(data.to_str().unwrap());
    fs::remove_file(&data).unwrap();
    fs::rename(data.with_extension("aside"), &data).unwrap();
    assert_eq!(migrate(&cluster, target), "done");
}

#[test]
fn what_a_container_owns_is_its_own_after_a_migration_and_a_restart() {
    crate::cluster::container::require_engine();
    let cluster = Cluster::formed(3);
    let image = Image::of_nothing(cluster.dir.path());
    let text = "cd /quorate/state || exit 1; if [ ! -e made ]; then mkdir db && echo 1 > db/file && \
                chown -R 999:998 db && chown 999 . && chmod 700 . && touch made; fi; exec sleep 1000";
    cluster.deploy(
        0,
        &format!(
            "name: solo\nexclusive: true\nexecutor: docker\nstate: {{dir: deep/data}}\nstop: {{grace: 1s}}\n\
             spec: {{image: '{}', pull: never, network: none, command: [/bin/sh, -c, '{text}'],\n\
             mounts: ['/usr:/usr:ro', '/bin:/bin:ro', '/lib:/lib:ro', '/lib64:/lib64:ro']}}\n",
            image.0
        ),
    );
    let row = cluster.running(0, "solo", 1).remove(0);
    let source = cluster.place(&row["node"]);
    let target = (source + 1) % 3;
    let folder = |at: usize| cluster.data(at).join("instances/solo.0/deep/data");
    let owners = |at: usize| {
        let all = ["", "db", "db/file", "made"].map(|name| fs::metadata(folder(at).join(name)));
        all.map(|about| about.map(|about| (about.uid(), about.gid())).unwrap_or_default())
    };
    let expected = [(999, 0), (999, 998), (999, 998), (0, 0)];
    let owned = |at: usize| if owners(at) == expected { Ok(()) } else { Err(format!("{:?}", owners(at))) };
    await_some("the state is made", || {
        if folder(source).join("made").exists() { owned(source) } else { Err(String::new()) }
    });
    assert_eq!(migrate(&cluster, target), "done");
    assert_eq!(owners(target), expected);
    let before = cluster.running(0, "solo", 1).remove(0)["id"].clone();
    cluster.done(0, &["restart", "solo"]);
    await_some("it is started again", || {
        let rows = cluster.instances(0, "solo")?;
        let again = rows.len() == 1 && rows[0]["state"] == "running" && rows[0]["id"] != before;
        if again { Ok(()) } else { Err(format!("{rows:?}")) }
    });
    assert_eq!(owners(target), expected);
    cluster.done(0, &["delete", "solo"]);
    await_some("its container is gone", || {
        let rows = cluster.instances(0, "solo")?;
        if rows.is_empty() { Ok(()) } else { Err(format!("{rows:?}")) }
    });
}

/// An empty image. Programs are mounted into its containers.
pub struct Image(pub String);

impl Image {
    pub fn of_nothing(folder: &Path) -> Self {
        let tar = folder.join("nothing.tar");
        fs::write(&tar, [0_u8; 1_024]).unwrap();
        let image = Self(format!("localhost/quorate-test/nothing:{}", std::process::id()));
        let made = Command::new("docker").arg("import").arg(&tar).arg(&image.0).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        image
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        // Each node adds a tag of its own.
        let script = "docker rmi -f $0 $(docker image inspect -f '{{range .RepoTags}}{{println .}}{{end}}' $0 | grep /quorate-copy)";
        let _ = Command::new("sh").args(["-c", script, &self.0]).output();
    }
}
