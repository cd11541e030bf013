//! The data of a deleted service, on real nodes: they are kept, reported, listed and found again by a new deploy, and
//! are erased only on request. The operator is also told when the state folder of a running service disappears.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::rig::Cluster;

/// Writes the fencing token to `born` unless that file exists, so a new value shows that the service
/// started without its data.
const REMEMBER: &str = "[ -e born ] || echo \"$QUORATE_FENCING_TOKEN\" > born; exec sleep 1000";

fn service(name: &str, more: &str) -> String {
    format!(
        "name: {name}\nstop: {{grace: 1s}}\n{more}\n\
         spec: {{command: [/bin/sh, -c, 'cd \"${{QUORATE_STATE_DIR:-.}}\" && {REMEMBER}']}}\n"
    )
}

/// Returns the index of the node that runs a service, and the content of the service's file `born`.
fn born(cluster: &Cluster, name: &str, folder: &str) -> (usize, String) {
    let at = cluster.place(&cluster.running(0, name, 1).remove(0)["node"]);
    let file = cluster.data(at).join(format!("instances/{name}.0")).join(folder).join("born");
    let token = await_some("it remembers", || match fs::read_to_string(&file) {
        Ok(text) if text.ends_with('\n') => Ok(text),
        other => Err(format!("{}: {other:?}", file.display())),
    });
    (at, token)
}

/// Retries a command until it succeeds, and returns its standard output.
#[track_caller]
fn told(cluster: &Cluster, arguments: &[&str]) -> String {
    await_some("the command is taken", || {
        let output = cluster.run(0, arguments);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    })
}

/// Waits until `count` folders of a deleted service are kept, and returns their paths.
#[track_caller]
fn kept(cluster: &Cluster, name: &str, count: usize) -> Vec<PathBuf> {
    await_some("the data are listed", || {
        let all = cluster.json(0, &["deleted"])?;
        let rows = all["items"].as_array().cloned().unwrap_or_default();
        let rows: Vec<&Value> = rows.iter().filter(|row| row["service"] == name).collect();
        let paths: Vec<PathBuf> = rows.iter().filter_map(|row| Some(row["path"].as_str()?.into())).collect();
        if paths.len() == count { Ok(paths) } else { Err(all.to_string()) }
    })
}

fn is_gone(path: &Path) {
    await_some(
        "the folder is erased",
        || {
            if path.exists() { Err(path.display().to_string()) } else { Ok(()) }
        },
    );
}

#[test]
fn data_outlive_a_delete_and_are_found_again_until_somebody_purges_them() {
    let mut cluster = Cluster::formed(3);
    let with_state = "exclusive: true\nstate: {dir: data}";
    for (name, more, folder) in [("db", with_state, "data"), ("plain", "", "")] {
        cluster.deploy(0, &service(name, more));
        let (at, first) = born(&cluster, name, folder);
        let answer = told(&cluster, &["delete", name, "--wait"]);
        assert!(answer.contains("for 30 days") && answer.contains("--purge"), "{answer}");
        let path = kept(&cluster, name, 1).remove(0);
        assert_eq!(fs::read_to_string(path.join(folder).join("born")).unwrap(), first);
        assert!(told(&cluster, &["deleted"]).contains(path.to_str().unwrap()));
        // The name alone brings the service back to its data, although the other nodes have as much room.
        cluster.deploy(0, &service(name, more));
        assert_eq!(born(&cluster, name, folder), (at, first), "{name}");
        kept(&cluster, name, 0);
    }
    // The deploy follows the delete at once, before the node has noticed that the service was gone.
    let before = born(&cluster, "db", "data");
    told(&cluster, &["delete", "db", "--wait"]);
    cluster.deploy(0, &service("db", with_state));
    assert_eq!(born(&cluster, "db", "data"), before);

    // If the service may not run on the node that has its data, the data are copied to its new node.
    let (at, first) = before;
    let other = &cluster.members[(at + 1) % 3].name;
    told(&cluster, &["delete", "db", "--wait"]);
    kept(&cluster, "db", 1);
    cluster
        .deploy(0, &service("db", &format!("{with_state}\nplacement: {{constraints: [node == {other}]}}")));
    assert_eq!(born(&cluster, "db", "data"), ((at + 1) % 3, first.clone()));
    let path = await_some("they are not the newest any more", || {
        let path = kept(&cluster, "db", 1).remove(0);
        if path.to_str().unwrap().ends_with("@old") { Ok(path) } else { Err(path.display().to_string()) }
    });
    assert_eq!(fs::read_to_string(path.join("data/born")).unwrap(), first);

    // A purge erases data only if it is confirmed with `--yes`.
    let asked = cluster.run(0, &["delete", "db", "--purge"]);
    assert_eq!(asked.status.code(), Some(2), "{asked:?}");
    assert!(String::from_utf8_lossy(&asked.stderr).contains("--yes"), "{asked:?}");
    assert!(path.exists());
    cluster.running(0, "db", 1);
    told(&cluster, &["delete", "db", "--purge", "--yes", "--wait"]);
    is_gone(&path);
    kept(&cluster, "db", 0);
    for at in 0..3 {
        is_gone(&cluster.data(at).join("instances/db.0"));
    }
    // A service that stored nothing leaves no folder behind, so there is nothing to purge.
    cluster.deploy(0, "name: idle\nspec: {command: [sleep, '1000']}\n");
    cluster.running(0, "idle", 1);
    told(&cluster, &["delete", "idle", "--wait"]);
    (0..3).for_each(|at| is_gone(&cluster.data(at).join("instances/idle.0")));
    kept(&cluster, "idle", 0);
    assert_eq!(cluster.run(0, &["delete", "idle", "--purge", "--yes"]).status.code(), Some(4));

    // A node that was down during a delete keeps the data, but erases data that were purged in the meantime.
    for name in ["away", "purged"] {
        cluster.deploy(0, &service(name, "replicas: 3\nplacement: {spread: require}"));
        cluster.running(0, name, 3);
    }
    let slot = |name: &str| {
        let mut folders = (0..3).map(|ordinal| cluster.data(2).join(format!("instances/{name}.{ordinal}")));
        folders.find(|folder| folder.join("born").exists()).ok_or_else(|| format!("{name} is not there yet"))
    };
    await_some("it stored something there", || slot("away"));
    let purged = await_some("it stored something there", || slot("purged"));
    cluster.kill(2);
    told(&cluster, &["delete", "away"]);
    told(&cluster, &["delete", "purged", "--purge", "--yes"]);
    cluster.start(2, &[]);
    kept(&cluster, "away", 3);
    kept(&cluster, "purged", 0);
    is_gone(&purged);
}

#[test]
fn a_state_folder_that_is_gone_under_a_running_service_is_told() {
    let cluster = Cluster::formed(1);
    cluster.deploy(0, &service("db", "state: {dir: data}"));
    born(&cluster, "db", "data");
    let folder = cluster.data(0).join("instances/db.0/data");
    let aside = folder.with_extension("aside");
    let why = |text: &str| {
        await_some("it is told", || {
            let why = told(&cluster, &["why", "db/0"]);
            if why.contains(text) { Ok(()) } else { Err(why) }
        });
    };
    fs::rename(&folder, &aside).unwrap();
    why("is gone: ");
    fs::rename(&aside, &folder).unwrap();
    why("is there again");
}
