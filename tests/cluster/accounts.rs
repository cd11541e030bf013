//! Other accounts on the host can read none of a node's files. They can only traverse the folders that
//! lead to their own files.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_rig::wait::await_some;
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::rig::{Cluster, quorate};

/// The account that a service runs as. It needs no entry in the host's user database.
const OWN: u32 = 60_001;
/// An unrelated account, which tries to read the node's files.
const OTHER: u32 = 60_002;

/// Forms a cluster in a folder that every account may enter.
fn nodes(count: usize) -> Cluster {
    quorate_rig::parts::require_root();
    let cluster = Cluster::prepared(count);
    set_mode(cluster.dir.path(), 0o755);
    cluster.form()
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn mode(path: &Path) -> u32 {
    fs::symlink_metadata(path).unwrap().mode() & 0o777
}

/// Returns the path of a folder and the paths of everything below it.
fn all_below(folder: &Path) -> Vec<PathBuf> {
    let mut all = vec![folder.to_owned()];
    for entry in fs::read_dir(folder).unwrap().flatten() {
        match entry.file_type().unwrap().is_dir() {
            true => all.extend(all_below(&entry.path())),
            false => all.push(entry.path()),
        }
    }
    all
}

/// Returns the paths that this account can read or list.
fn readable_by(account: u32, paths: &[PathBuf]) -> Vec<PathBuf> {
    let mut list = tempfile::tempfile().unwrap();
    for path in paths {
        writeln!(list, "{}", path.display()).unwrap();
    }
    std::io::Seek::rewind(&mut list).unwrap();
    let look = "while IFS= read -r path; do if [ -r \"$path\" ]; then echo \"$path\"; fi; done";
    let mut command = Command::new("/bin/sh");
    command.args(["-c", look]).current_dir("/").stdin(Stdio::from(list)).uid(account).gid(account);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(PathBuf::from).collect()
}

fn service(name: &str, more: &str, script: &str) -> String {
    format!(
        "name: {name}\nexecutor: process\nstate: {{dir: data}}\nstop: {{grace: 1s}}\n\
         spec:\n  environment: {{PASSWORD: hush-hush}}\n  command: [/bin/sh, -c, '{script}']\n{more}"
    )
}

fn pid(rows: &[Value]) -> u64 {
    rows[0]["pid"].as_u64().unwrap()
}

#[test]
fn another_account_reads_nothing_of_a_node_and_a_service_all_that_is_its_own() {
    let cluster = nodes(1);
    let keep = "echo $PASSWORD > $QUORATE_STATE_DIR/kept; echo kept; umask; exec sleep 1000";
    let account = format!("  user: \"{OWN}\"\n");
    cluster.deploy(0, &service("own", &account, keep));
    cluster.deploy(0, &service("plain", "", keep));
    cluster.running(0, "own", 1);
    cluster.running(0, "plain", 1);
    // A service keeps the inherited umask, so it decides for itself who may read its files.
    let umask = Command::new("/bin/sh").args(["-c", "umask"]).output().unwrap().stdout;
    let said = format!("kept\n{}", String::from_utf8(umask).unwrap());
    for name in ["own/0", "plain/0"] {
        await_some("it has written", || {
            let output = String::from_utf8(cluster.run(0, &["logs", name]).stdout).unwrap();
            if output == said { Ok(()) } else { Err(format!("{output:?}, not {said:?}")) }
        });
    }
    let saved = cluster.dir.path().join("saved.snapshot");
    cluster.done(0, &["snapshot", "save", saved.to_str().unwrap()]);
    let mut all = all_below(&cluster.data(0));
    all.push(saved);
    assert!(all.len() > 30, "{all:?}");
    assert_eq!(readable_by(OTHER, &all), Vec::<PathBuf>::new());
    let kept = cluster.data(0).join("instances/own.0/data/kept");
    assert_eq!(fs::metadata(&kept).unwrap().uid(), OWN);
    assert_eq!(readable_by(OWN, std::slice::from_ref(&kept)), [kept]);
    let folders = ["", "instances", "logs"].map(|name| mode(&cluster.data(0).join(name)));
    assert_eq!(folders, [0o711; 3]);
}

#[test]
fn another_account_is_told_what_it_lacks() {
    let cluster = nodes(1);
    // The other account needs a copy of the program that it may execute.
    let program = cluster.dir.path().join("quorate");
    fs::copy(quorate().get_program(), &program).unwrap();
    let mut command = Command::new(program);
    command.arg("--data-dir").arg(cluster.data(0)).arg("status").current_dir("/").uid(OTHER).gid(OTHER);
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(9), "{said}");
    assert!(said.contains("run as the account the node runs as"), "{said}");
}

/// Gives a data directory the modes of an earlier release, in which everything except the secret and the guard's folder
/// is readable by all.
fn reopen(data: &Path) {
    for path in all_below(data) {
        let kind = fs::symlink_metadata(&path).unwrap().file_type();
        let is_secret = path.ends_with("secret") || path.ends_with("guard");
        if kind.is_dir() && !is_secret {
            set_mode(&path, 0o755);
        } else if kind.is_file() && !is_secret {
            set_mode(&path, 0o644);
        }
    }
    // Earlier releases do not write this marker.
    let _ = fs::remove_file(data.join("instances/.closed"));
}

#[test]
fn a_folder_of_an_earlier_release_is_closed_at_the_next_start_and_what_runs_runs_on() {
    let mut cluster = nodes(1);
    let keep = "echo $PASSWORD > $QUORATE_STATE_DIR/kept; \
                while :; do date >> $QUORATE_STATE_DIR/dates; sleep 0.05; done";
    cluster.deploy(0, &service("own", &format!("  user: \"{OWN}\"\n"), keep));
    cluster.deploy(0, &service("plain", "", keep));
    cluster.deploy(0, &service("shared", "", keep));
    let names = ["own", "plain", "shared"];
    let pids = names.map(|name| pid(&cluster.running(0, name, 1)));
    let data = cluster.data(0);
    let slot = |name: &str| data.join("instances").join(format!("{name}.0"));
    for name in names {
        await_some("it writes", || fs::metadata(slot(name).join("data/dates")).map_err(|e| e.to_string()));
    }
    // A service that runs as root may keep a folder for one of its processes that runs as another account.
    fs::create_dir(slot("shared").join("temp")).unwrap();
    chown(slot("shared").join("temp"), Some(OTHER), None).unwrap();
    cluster.signal(0, Signal::TERM);
    cluster.ended(0);
    let elsewhere = cluster.dir.path().join("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    fs::write(elsewhere.join("file"), "").unwrap();
    reopen(&data);
    for folder in [&elsewhere, &elsewhere.join("file")] {
        set_mode(folder, 0o755);
    }
    for link in ["instances/link.0", "logs/link.0", "raft/link"] {
        symlink(&elsewhere, data.join(link)).unwrap();
    }
    assert!(!readable_by(OTHER, &all_below(&data)).is_empty());

    cluster.start(0, &[]);
    cluster.ready(0);
    assert_eq!(names.map(|name| pid(&cluster.running(0, name, 1))), pids);
    let (shared, closed): (Vec<_>, Vec<_>) =
        all_below(&data).into_iter().partition(|path| path.starts_with(slot("shared")));
    let links = |path: &PathBuf| !path.is_symlink();
    let closed: Vec<PathBuf> = closed.into_iter().filter(links).collect();
    assert_eq!(readable_by(OTHER, &closed), Vec::<PathBuf>::new());
    // The other account can traverse the shared folder, but cannot list it.
    assert!(shared.len() > 3 && !readable_by(OTHER, &shared).contains(&slot("shared")));
    assert_eq!(names.map(|name| mode(&slot(name))), [0o700, 0o700, 0o711]);
    assert_eq!([mode(&elsewhere), mode(&elsewhere.join("file"))], [0o755; 2]);
    // The node does not change the modes of a service's own files.
    assert_eq!(mode(&slot("own").join("data/kept")), 0o644);
    for name in names {
        let size = || fs::metadata(slot(name).join("data/dates")).unwrap().len();
        let before = size();
        await_some("it still writes", || if size() > before { Ok(()) } else { Err(size().to_string()) });
    }

    // Instance folders are closed only once, so a folder that is opened later stays open.
    set_mode(&slot("plain"), 0o755);
    cluster.signal(0, Signal::TERM);
    cluster.ended(0);
    cluster.start(0, &[]);
    cluster.ready(0);
    assert_eq!(mode(&slot("plain")), 0o755);
    assert_eq!(names.map(|name| pid(&cluster.running(0, name, 1))), pids);
}

#[test]
fn a_state_folder_that_moves_keeps_its_modes() {
    let cluster = nodes(3);
    let script = "cd $QUORATE_STATE_DIR; [ -e run ] || { echo > run; echo > open; mkdir deep; echo > deep/group; \
                  chmod 755 run; chmod 666 open; chmod 640 deep/group; }; exec sleep 1000";
    cluster.deploy(0, &service("solo", &format!("  user: \"{OWN}\"\n"), script));
    let source = cluster.place(&cluster.running(0, "solo", 1)[0]["node"]);
    let modes = |at: usize| {
        let state = cluster.data(at).join("instances/solo.0/data");
        ["", "run", "open", "deep", "deep/group"]
            .map(|name| fs::metadata(state.join(name)).map(|about| (about.uid(), about.mode() & 0o777)).ok())
    };
    await_some("it has made its files", || match modes(source) {
        all if all[4].is_some_and(|(_, mode)| mode == 0o640) => Ok(()),
        all => Err(format!("{all:?}")),
    });
    let before = modes(source);
    let target = (source + 1) % 3;
    cluster.done(0, &["migrate", "solo/0", "--to", &cluster.members[target].name]);
    await_some("it has moved", || {
        let rows = cluster.instances(0, "solo")?;
        let there = rows.len() == 1
            && rows[0]["state"] == "running"
            && rows[0]["node"] == cluster.members[target].name.as_str();
        if there { Ok(()) } else { Err(format!("{rows:?}")) }
    });
    assert_eq!(modes(target), before);
}

#[test]
fn a_closed_folder_above_the_data_is_named_with_a_remedy_that_works() {
    let cluster = nodes(1);
    let above = cluster.dir.path().canonicalize().unwrap();
    set_mode(&above, 0o700);
    let spec = format!(
        "name: own\nspec: {{command: [sleep, 1000], user: \"{OWN}\", environment: {{QUORATE_HTTP: \"127.0.0.1:1\"}}}}\n"
    );
    cluster.deploy(0, &spec);
    let remedy = format!("chmod a+x {}", above.display());
    for command in [&["why", "own/0"][..], &["doctor"]] {
        await_some("the folder is named", || {
            let said = cluster.run(0, &[command, &["-o", "json"]].concat()).stdout;
            let said = String::from_utf8_lossy(&said).into_owned();
            if said.contains(&remedy) && !said.contains("working_dir") { Ok(()) } else { Err(said) }
        });
    }
    assert_eq!(mode(&above), 0o700);
    assert!(Command::new("sh").args(["-c", &remedy]).status().unwrap().success());
    let environment = fs::read(format!("/proc/{}/environ", pid(&cluster.running(0, "own", 1)))).unwrap();
    assert!(String::from_utf8_lossy(&environment).contains("QUORATE_HTTP=127.0.0.1:1"));
}
