//! The data that Compose has left on a host come along into the cluster, once, or the deploy is refused.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use quorate_rig::wait::await_some;

use crate::cluster::foreign::run_to_success;
use crate::cluster::stacks::{await_networks_removed, form_pair};
use crate::cluster::state_folders::Image;

const PROJECT: &str = "services:
  db:
    image: IMAGE
    pull_policy: never
    restart: always
    init: true
    volumes: ['rows:/rows', './data:/data']
    command: sh -c 'for at in /rows /data /cache; do echo $$QUORATE_NODE >> $$at/log; done; exec sleep 1000'
volumes: {rows: }
";

/// Makes an image with a `VOLUME`, and runs it with the names and labels that Compose would give. `$0` is the project.
const COMPOSE_UP: &str = r#"
mkdir -p root/bin data && cp /bin/busybox root/bin/ && ln -s busybox root/bin/sh && ln -s busybox root/bin/sleep
tar -C root -c . | docker import -c 'ENV PATH=/bin' -c 'VOLUME /cache' - "$1"
docker run --detach --name "$0-db-1" --network none -v "$0_rows:/rows" -v "$PWD/data:/data" \
  -l "com.docker.compose.project=$0" -l com.docker.compose.service=db "$1" sleep 1000
docker exec "$0-db-1" sh -c 'for at in /rows /data /cache; do echo compose >$at/log; done
  busybox chown 999:998 /rows /rows/log && busybox chmod 2750 /rows'
"#;

/// Removes the container and the volumes of a project.
struct ComposeLeftovers(String);

impl Drop for ComposeLeftovers {
    fn drop(&mut self) {
        let _ = Command::new("sh")
            .args(["-c", r#"docker rm -fv "$0-db-1"; docker volume rm "$0_rows""#, &self.0])
            .output();
    }
}

#[test]
fn the_volumes_and_folders_of_a_project_are_copied_in_once_and_follow_it_to_another_node() {
    let name = format!("old{}", std::process::id());
    let image = Image(format!("localhost/quorate-test/existing:{}", std::process::id()));
    let _leftovers = ComposeLeftovers(name.clone());
    let cluster = form_pair();
    let project = cluster.dir.path().join(&name);
    fs::create_dir(&project).unwrap();
    fs::write(project.join("compose.yaml"), PROJECT.replace("IMAGE", &image.0)).unwrap();
    run_to_success(Command::new("sh").current_dir(&project).args(["-ec", COMPOSE_UP, &name, &image.0]));
    let run = |at: usize, verb: &str, more: &[&str]| {
        let output = cluster.run(at, &[&[verb, "-f", project.to_str().unwrap()][..], more].concat());
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    };
    let service = format!("{name}.stack");
    let locate =
        |at: usize, volume: &str| cluster.data(at).join(format!("instances/{service}.0/volumes/{volume}"));
    let await_logs = |at: usize, expected: &str| {
        for volume in ["rows", "folder-data", "db.image-cache"] {
            await_some(volume, || {
                let log = fs::read_to_string(locate(at, volume).join("log")).unwrap_or_default();
                if log == expected { Ok(()) } else { Err(log) }
            });
        }
    };
    let option = ["--folders-as-volumes"];

    let early = run(0, "plan", &option).unwrap();
    assert!(early.contains(&format!("docker compose -p {name} stop")), "{early}");
    assert!(early.contains("into the volume rows"), "{early}");
    let refusal = run(0, "deploy", &option).unwrap_err();
    assert!(refusal.contains(&format!("docker compose -p {name} stop")), "{refusal}");
    run_to_success(Command::new("docker").args(["stop", "-t", "0", &format!("{name}-db-1")]));
    let plan = run(0, "plan", &option).unwrap();
    assert!(plan.contains(&format!("{name}_rows")) && !locate(0, "rows").exists(), "{plan}");

    // The service cannot run where its data are, so they have to move before its first start.
    cluster.done(0, &["cordon", "n1"]);
    run(0, "deploy", &["--folders-as-volumes", "--wait"]).unwrap();
    await_logs(1, "compose\nn2\n");
    let describe =
        |path: &Path| fs::metadata(path).map(|it| (it.uid(), it.gid(), it.mode() & 0o7777)).unwrap();
    assert_eq!(describe(&locate(1, "rows")), (999, 998, 0o2750));
    assert_eq!(fs::read_to_string(project.join("data/log")).unwrap(), "compose\n");

    // Neither a deploy without the option nor one after a deletion returns to the originals.
    assert!(run(0, "deploy", &[]).unwrap().contains("(no change)"));
    cluster.done(0, &["delete", &service, "--wait"]);
    await_some("the folder is known to be outdated", || run(0, "plan", &[]).map_or_else(Ok, Err));
    run(0, "deploy", &["--folders-as-volumes", "--wait"]).unwrap();
    await_logs(1, "compose\nn2\nn2\n");

    cluster.done(0, &["delete", &service, "--wait"]);
    fs::write(project.join("data/log"), "compose again\n").unwrap();
    let refusal = run(0, "deploy", &option).unwrap_err();
    assert!(refusal.contains("already has other data") && !refusal.contains("--purge"), "{refusal}");
    await_networks_removed(&cluster);
}
