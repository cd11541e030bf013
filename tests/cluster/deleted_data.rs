//! What services store outlives their delete, on real nodes: it is told, listed, found again, and erased only on an
//! order. And the operator hears of a state folder that is gone while its service runs.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::rig::Cluster;

/// Writes its first token where there is nothing yet, so that it shows when it began anew.
const REMEMBER: &str = "[ -e born ] || echo \"$QUORATE_FENCING_TOKEN\" > born; exec sleep 1000";

fn service(name: &str, more: &str) -> String {
    format!(
        "name: {name}\nstop: {{grace: 1s}}\n{more}\n\
         spec: {{command: [/bin/sh, -c, 'cd \"${{QUORATE_STATE_DIR:-.}}\" && {REMEMBER}']}}\n"
    )
}

/// Where a service runs, and what it remembers there.
fn born(cluster: &Cluster, name: &str, folder: &str) -> (usize, String) {
    let at = cluster.place(&cluster.running(0, name, 1).remove(0)["node"]);
    let file = cluster.data(at).join(format!("instances/{name}.0")).join(folder).join("born");
    let token = await_some("it remembers", || match fs::read_to_string(&file) {
        Ok(text) if text.ends_with('\n') => Ok(text),
        other => Err(format!("{}: {other:?}", file.display())),
    });
    (at, token)
}

/// Runs a command that has to be taken; what it prints.
#[track_caller]
fn told(cluster: &Cluster, arguments: &[&str]) -> String {
    await_some("the command is taken", || {
        let output = cluster.run(0, arguments);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    })
}

/// Waits until so many folders of a service are kept; where.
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
        // By name alone, though the others have as much room.
        cluster.deploy(0, &service(name, more));
        assert_eq!(born(&cluster, name, folder), (at, first), "{name}");
        kept(&cluster, name, 0);
    }
    // In one breath, before the node has seen that there was nothing for a moment.
    let before = born(&cluster, "db", "data");
    told(&cluster, &["delete", "db", "--wait"]);
    cluster.deploy(0, &service("db", with_state));
    assert_eq!(born(&cluster, "db", "data"), before);

    // Where it may not run on their node, they are copied to it.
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

    // Erased only if somebody says so twice.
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
    // Something that stored nothing leaves nothing, and what never was cannot be purged.
    cluster.deploy(0, "name: idle\nspec: {command: [sleep, '1000']}\n");
    cluster.running(0, "idle", 1);
    told(&cluster, &["delete", "idle", "--wait"]);
    (0..3).for_each(|at| is_gone(&cluster.data(at).join("instances/idle.0")));
    kept(&cluster, "idle", 0);
    assert_eq!(cluster.run(0, &["delete", "idle", "--purge", "--yes"]).status.code(), Some(4));

    // A node that was away while its service was deleted keeps the data, and erases those that were purged meanwhile.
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
