//! Tests what a Compose import makes of init containers, external volumes, SELinux labels and `network_mode`.

use quorate_model::spec::{KeeperOrder, Relabel};

use super::{assert_has, import, refuse};

#[test]
fn an_init_container_does_not_wait_for_the_server_whose_volume_it_prepares() {
    let waits = ", depends_on: {fix: {condition: service_completed_successfully}}";
    for (dependency, order) in [("", KeeperOrder::Beside), (waits, KeeperOrder::Before)] {
        let text = format!(
            "services:
  fix: {{image: a, restart: 'no', volumes: ['store:/store']}}
  db: {{image: b, restart: always, volumes: ['store:/store']{dependency}}}
volumes: {{store: }}"
        );
        let imported = import(&[("compose.yaml", text.as_str())]);
        let [fix, db] = &imported.services[..] else { panic!("{}", imported.text) };
        assert!(fix.is_tied_to(&db.name) && db.relations().after.is_empty(), "{}", imported.text);
        assert_eq!(fix.relations().starts, order);
    }
}

#[test]
fn containers_that_share_a_volume_without_a_restart_policy_are_advised_to_add_one() {
    let text = "services:
  app: {image: a, volumes: ['site:/site']}
  web: {image: b, volumes: ['site:/site']}
volumes: {site: }";
    assert_has(&refuse(text), &["several containers share site", "add restart: always to one of them"]);
}

#[test]
fn mounts_keep_their_labels_and_an_external_volume_is_marked() {
    let text = "services:
  db:
    image: a
    network_mode: bridge
    volumes: ['old:/old', 'new:/new:z', '/a:/a:ro,z', {type: bind, source: /b, target: /b, bind: {selinux: Z}}]
volumes: {old: {external: true}, new: }";
    let imported = import(&[("compose.yaml", text)]);
    let options = imported.services[0].container_options();
    let mounts =
        Vec::from_iter(options.mount_options.iter().map(|(at, it)| (at.as_str(), it.external, it.selinux)));
    assert_eq!(
        mounts,
        [("/a", false, Some(Relabel::Shared)), ("/b", false, Some(Relabel::Private)), ("/old", true, None)]
    );
    assert!(options.no_host_variables);
}
