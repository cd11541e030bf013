//! The drawn edits on three nodes with Docker and restic, through the command line. Files are read and written through
//! the roots of the containers' processes, so the test sees what they see.

use std::fs;
use std::path::PathBuf;

use quorate_host::system::wall_now;
use quorate_rig::wait::await_some;
use serde_json::Value;

use super::StackBed;
use super::file::ComposeFile;
use crate::cluster::data_backups::containers::make_image;
use crate::cluster::data_backups::put_secret;
use crate::cluster::rig::Cluster;
use crate::cluster::stacks::form_three;
use crate::cluster::state_folders::Image;

pub struct DockerBed {
    cluster: Cluster,
    image: Image,
    backups: Vec<String>,
}

impl DockerBed {
    pub fn new() -> Self {
        let cluster = form_three();
        put_secret(&cluster);
        fs::create_dir(cluster.dir.path().join("backups")).unwrap();
        Self { image: make_image(cluster.dir.path(), "edits"), cluster, backups: Vec::new() }
    }

    fn run(&self, line: &str) -> Result<(), String> {
        let output = self.cluster.typed_command(line).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    }

    fn await_data(&self, viewer: usize, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        await_some(what, || {
            let row = self.cluster.json(viewer, &["state", "shop"])?["items"][0].take();
            if holds(&row) { Ok(row) } else { Err(row.to_string()) }
        })
    }

    fn await_new_copy(&self) -> Value {
        let now = wall_now().0;
        self.await_data(0, "a new standby copy", |row| row["standbys"][0]["taken_at"].as_u64() > Some(now))
    }

    fn locate(&self, service: &str, path: &str) -> PathBuf {
        await_some("the container runs", || {
            let row = self.cluster.running(0, &format!("shop-{service}"), 1).remove(0);
            let folder = PathBuf::from(format!("/proc/{}/root{path}", row["pid"]));
            if folder.is_dir() { Ok(folder.join("text")) } else { Err(row.to_string()) }
        })
    }
}

fn has_volume(row: &Value, folder: &str) -> bool {
    row["volumes"]
        .as_array()
        .unwrap()
        .iter()
        .any(|volume| volume["folder"] == folder && volume["has_data"] == true)
}

impl StackBed for DockerBed {
    fn deploy(&mut self, compose: &str) -> Result<(), String> {
        let backups = self.cluster.dir.path().join("backups");
        let text = compose.replace("busybox", &self.image.0).replace("/backups", backups.to_str().unwrap());
        self.cluster.write_text("compose.yaml", &text);
        self.run("deploy -f compose.yaml --prune --wait")
    }

    fn take_down(&mut self) {
        self.run("delete shop --wait").unwrap();
    }

    fn roll_back(&mut self) {
        self.run("rollback shop --wait").unwrap();
    }

    fn migrate(&mut self) {
        self.run("migrate shop --wait").unwrap();
    }

    fn kill_host(&mut self) {
        // The test writes from outside, where no freeze holds it, so an earlier copy may have half of a step.
        let before = self.await_new_copy();
        let host = self.cluster.place(&before["node"]);
        self.cluster.kill(host);
        self.await_data((host + 1) % 3, "the stack fails over", |row| row["node"] != before["node"]);
        self.cluster.start(host, &[]);
        self.cluster.ready(host);
        self.cluster.await_armed(host);
    }

    fn back_up(&mut self) {
        let made = self.cluster.json(0, &["backups", "shop", "--now"]).unwrap();
        self.backups.push(made["backup"]["id"].as_str().unwrap().to_owned());
    }

    fn restore(&mut self, backup: usize, allows_empty: bool) -> Result<(), String> {
        let leave = if allows_empty { " --allow-empty" } else { "" };
        self.run(&format!("state shop --restore {} --confirm shop --wait{leave}", self.backups[backup]))
    }

    fn erase(&mut self, volume: &str) -> Result<(), String> {
        self.await_data(0, "the volume is listed", |row| has_volume(row, volume));
        self.run(&format!("state shop --erase-volume {volume} --confirm shop"))?;
        self.await_data(0, "the volume is gone", |row| !has_volume(row, volume));
        Ok(())
    }

    fn read(&mut self, service: &str, path: &str) -> String {
        fs::read_to_string(self.locate(service, path)).unwrap_or_default()
    }

    fn write(&mut self, texts: &[(&str, &str, String)]) {
        texts.iter().for_each(|(service, path, text)| fs::write(self.locate(service, path), text).unwrap());
        self.await_data(0, "all volumes are listed", |row| {
            texts.iter().all(|(_, _, text)| has_volume(row, text.split_once(':').unwrap().0))
        });
    }
}

#[test]
#[ignore = "long: tests/long.sh stack-edits"]
fn a_stack_fails_over_with_an_emptied_volume_and_gets_only_that_volume_back() {
    let mut bed = DockerBed::new();
    bed.deploy(&ComposeFile::new().to_text()).unwrap();
    bed.write(&[("s2", "/rows", "v1:a".to_owned()), ("s4", "/files", "v3:a".to_owned())]);
    bed.await_new_copy();
    fs::remove_file(bed.locate("s4", "/files")).unwrap();
    bed.cluster.await_text("state shop", "emptied volume v3");
    bed.kill_host();
    assert_eq!(bed.read("s4", "/files"), "");
    bed.write(&[("s2", "/rows", "v1:b".to_owned())]);
    let find_kept = |row: &Value| {
        let copy = row["copies"].as_array()?.iter().find(|copy| copy["emptied_volumes"][0] == "v3")?;
        Some(format!("{}@{}", copy["node"].as_str()?, copy["generation"].as_str()?))
    };
    let kept = find_kept(&bed.await_data(0, "the copy is listed", |row| find_kept(row).is_some())).unwrap();
    bed.run(&format!("state shop --use-copy {kept} --confirm shop --wait")).unwrap();
    assert_eq!([bed.read("s2", "/rows"), bed.read("s4", "/files")], ["v1:b", "v3:a"]);
    bed.take_down();
}

/// Each start is noted in the volume. The container works only on the node of its first start.
const HOMESICK: &str = "name: shop
services:
  web:
    image: busybox
    pull_policy: never
    init: true
    network_mode: none
    volumes: ['files:/files']
    command: sh -c 'echo $$QUORATE_NODE >> /files/text; read first < /files/text;
      test $$first = $$QUORATE_NODE && echo > /ready && exec sleep 999'
    healthcheck: {test: [CMD-SHELL, 'test -e /ready'], interval: 300ms, retries: 200}
volumes: {files: {}}
";

#[test]
#[ignore = "long: tests/long.sh stack-edits"]
fn a_stack_returns_with_its_writes_when_a_container_fails_on_the_target() {
    let mut bed = DockerBed::new();
    bed.deploy(HOMESICK).unwrap();
    let source = bed.read("web", "/files");
    let refusal = bed.run("migrate shop --wait").unwrap_err();
    assert!(refusal.contains("shop-web/0"), "{refusal}");
    await_some("the source has the writes of the target", || {
        let starts = bed.read("web", "/files");
        let is_back = starts.ends_with(&source) && starts.lines().any(|node| node != source.trim());
        if is_back { Ok(()) } else { Err(starts) }
    });
    bed.take_down();
}
