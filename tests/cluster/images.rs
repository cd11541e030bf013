//! A version keeps its image when the tag changes, until a deploy asks for the new one. Nodes give up an image
//! with its last version.

use std::process::Command;

use quorate_rig::wait::await_some;

use crate::cluster::foreign::run_to_success;
use crate::cluster::stacks::form_pair;
use crate::cluster::state_folders::Image;

const SERVICE: &str = "name: web
executor: docker
spec:
  image: IMAGE
  pull: never
  network: none
  init: true
  mounts: ['/bin/busybox:/sh:ro']
  command: [/sh, -c, 'echo \"edition $EDITION on $QUORATE_NODE\"; exec sleep 1000']
";

#[test]
fn a_move_keeps_the_image_of_the_version_and_only_pull_takes_the_new_one() {
    let cluster = form_pair();
    let image = Image(format!("localhost/quorate-test/editions:{}", std::process::id()));
    let tar = cluster.write_text("nothing.tar", &"\0".repeat(1_024));
    let build = |edition: &str| {
        let variable = format!("ENV EDITION={edition}");
        run_to_success(Command::new("docker").args(["import", "-c", &variable]).arg(&tar).arg(&image.0));
    };
    build("one");
    let file = cluster.write_text("web.yaml", &SERVICE.replace("IMAGE", &image.0));
    let file = file.to_str().unwrap();
    cluster.done(0, &["deploy", file, "--wait"]);
    let target = format!("n{}", 2 - cluster.place(&cluster.running(0, "web", 1)[0]["node"]));

    // The second tag lets the test remove the first image.
    let first = Image(format!("{}-first", image.0));
    run_to_success(Command::new("docker").args(["tag", &image.0, &first.0]));
    build("two");
    assert_eq!(cluster.json(1, &["deploy", file]).unwrap()["changed"], false);
    cluster.done(0, &["migrate", "web", "--to", &target, "--wait"]);
    cluster.await_text("logs web/0", &format!("edition one on {target}"));

    cluster.done(0, &["deploy", file, "--pull", "--wait"]);
    cluster.await_text("logs web/0", "edition two");
    assert_eq!(cluster.json(0, &["deploy", file, "--pull"]).unwrap()["changed"], false);
    let versions = cluster.json(0, &["versions", "web"]).unwrap();
    let digests = Vec::from_iter(versions["items"].as_array().unwrap().iter().map(|it| &it["image"]["id"]));
    assert!(matches!(digests[..], [new, old] if new != old && old.is_string()), "{versions}");
    cluster.done(0, &["stop", "web", "--wait"]);

    let count_tags = |image: &Image| {
        let arguments = ["image", "inspect", "-f", "{{len .RepoTags}}", image.0.as_str()];
        let output = Command::new("docker").args(arguments).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().parse::<usize>().expect("the user's tag stays")
    };
    assert_eq!(count_tags(&first), 3);
    let other = SERVICE.replace("IMAGE", &image.0).replace("name: web", "name: other\nreplicas: 0");
    cluster.done(0, &["deploy", cluster.write_text("other.yaml", &other).to_str().unwrap()]);
    cluster.done(0, &["delete", "web"]);
    await_some("both nodes keep only the second image", || match [&first, &image].map(count_tags) {
        [1, 3] => Ok(()),
        counts => Err(format!("{counts:?} tags")),
    });
}
