//! The last release stored the values of variables in the versions of a project. The upgrade takes them out.

use crate::cluster::data_backups::containers::make_image;
use crate::cluster::rig::{Cluster, QUORATE};
use crate::cluster::standard_streams::run_shell;
use crate::compat::released::released;

/// With `env_file`, the last release stored `URL` as a whole in a secret. `db` is the same in every release.
const PROJECT: &str = r#"
name: shop
services:
  web: &web
    image: IMAGE
    pull_policy: never
    init: true
    restart: always
    network_mode: none
    command: [sh, -c, 'echo "$$0 $$URL $$(cat /content)" >/new && mv /new /got && exec sleep 1000', '--key=${KEY}']
    environment: {URL: 'db://a:${KEY}@CODE'}
    healthcheck: {test: test -e /got, interval: 1s}
    configs: [content]
    MORE
  db: {<<: *web, environment: {URL: $STEADY}, command: [sh, -c, 'touch /got; exec sleep 1000'], configs: [], env_file: []}
configs:
  content: {content: 'key ${KEY}'}
"#;

struct UpgradedProject(Cluster);

impl UpgradedProject {
    #[track_caller]
    fn run(&self, line: &str) -> String {
        let (code, output) = run_shell(&self.0, line);
        assert_eq!(code, 0, "{line}: {output}");
        output
    }

    fn find_process(&self, service: &str) -> String {
        self.0.running(0, service, 1)[0]["pid"].to_string()
    }

    #[track_caller]
    fn assert_runs(&self, code: &str, key: &str) {
        let got =
            std::fs::read_to_string(format!("/proc/{}/root/got", self.find_process("shop-web"))).unwrap();
        assert_eq!(got, format!("--key=hush-{key} db://a:hush-{key}@{code} key hush-{key}\n"));
    }

    fn read_history(&self) -> String {
        self.run(
            "q versions shop -o json; q versions shop-web -o json; \
             for number in 1 2 3; do q versions shop --show $number; q versions shop-web --show $number; done",
        )
    }
}

/// Deploys three releases with the last release's program, and upgrades the node.
fn upgrade_project(more: &str, image: &str, mut cluster: Cluster) -> UpgradedProject {
    let old = released();
    for code in ["one", "two", "three"] {
        let text = PROJECT.replace("IMAGE", image).replace("CODE", code).replace("MORE", more);
        cluster.write_text("shop/compose.yaml", &text);
        cluster.write_text("shop/.env", &format!("KEY=hush-{code}\nSTEADY=steady\n"));
        let (status, output) = run_shell(&cluster, &format!("{} deploy shop --wait", old.display()));
        assert_eq!(status, 0, "{output}");
    }
    cluster.stop(0);
    cluster.go_on(0, QUORATE.as_ref());
    UpgradedProject(cluster)
}

fn try_project(more: &str, has_files: bool) {
    let cluster = Cluster::prepared(1).of(&released()).with_quick_starts().form();
    // A busy engine can keep the host from answering for seconds.
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    let image = make_image(cluster.dir.path(), &format!("upgraded-{has_files}"));
    let project = upgrade_project(more, &image.0, cluster);
    assert!(project.read_history().contains("hush-one"));
    let processes = ["shop-web", "shop-db"].map(|service| project.find_process(service));
    if !has_files {
        project.run("q config delete quorate.source.shop");
    }
    let said = project.run("q version --finish-upgrade");
    let mut today = "three";
    if has_files {
        assert!(said.contains("running definition of shop-db, shop-web"), "{said}");
        let history = project.read_history();
        assert!(!history.contains("hush-one") && !history.contains("hush-two"), "{history}");
        assert_eq!(["shop-web", "shop-db"].map(|service| project.find_process(service)), processes);
    } else {
        assert!(said.contains("no stored Compose file shows"), "{said}");
        let plan = project.run("q rollback shop --dry-run");
        assert!(plan.contains("brings back spec.command, spec.environment.URL as written then"), "{plan}");
        project.run("sed -i s/three/four/ shop/.env; q deploy shop --wait");
        today = "four";
    }

    let said = project.run("q rollback shop --to 1 --wait");
    assert!(said.contains("keeps today's value of KEY") && !said.contains("hush"), "{said}");
    project.assert_runs("one", today);
    assert!(!project.read_history().contains("hush"), "{}", project.read_history());
    project.run("q rollback shop --to 2 --wait");
    project.assert_runs("two", today);
    project.run("q rollback shop --to 1 --with-values --wait");
    project.assert_runs("one", "one");
    assert_eq!(project.find_process("shop-db"), processes[1]);
    project.run("q stop --group shop --wait");
}

#[test]
fn the_upgrade_takes_values_out_of_earlier_releases_and_a_rollback_keeps_todays() {
    try_project("env_file: .env", true);
}

#[test]
fn without_stored_files_the_first_release_with_references_does_the_same() {
    try_project("", false);
}
