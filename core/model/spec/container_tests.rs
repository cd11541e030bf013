//! Tests the newer container keys: their syntax, invalid values, and the rules that an operator needs to use them.

use super::tests::one;
use super::*;

const KEEPER: &str = "name: app\nexecutor: docker\nspec: {image: a, volumes: ['files:/srv']}\n";
const USER: &str =
    "name: web\nexecutor: docker\nspec: {image: a, volumes: [{name: files, target: /www, from: app}]}\n";
const TIES: &str = "needs: [app]\nplacement: {with: app}\n";

fn container(keys: &str) -> String {
    format!("name: web\ngroup: shop\nexecutor: docker\nspec: {{image: a, user: '7:7', {keys}}}\n")
}

fn refusal(text: &str) -> String {
    parse_services(text, &SpecDefaults::default()).expect_err(text).to_string()
}

#[test]
fn every_key_survives_the_canonical_text_and_storage() {
    let spec = one(&container(
        "network: group, aliases: [My_db.1], volumes: ['a:/a/:ro', {name: b}, {name: c, target: '/c:d', no_copy: true}], \
         cap_add: [cap_net_admin], cap_drop: all, ulimits: {memlock: unlimited, nofile: {soft: 5, hard: -1}}, \
         tmpfs: [/run, '/tmp:rw,size=64m'], extra_hosts: {six: '[::1]', up: host-gateway}, init: yes, read_only: true, \
         hostname: w, shm_size: 1g, sysctls: [net.core.somaxconn=9], dns: 10.0.0.2, devices: ['/dev/fuse:r'], \
         group_add: [109], security_opt: ['no-new-privileges:true', 'label:user:u'], privileged: true, \
         pid: host, mounts: ['/:/host:ro'], propagation: {/host/: rslave}",
    ));
    let options = spec.container_options();
    assert_eq!(options.cap_add, ["NET_ADMIN"]);
    assert_eq!(options.extra_hosts, ["six:::1", "up:host-gateway"]);
    assert_eq!(options.devices, ["/dev/fuse:/dev/fuse:r"]);
    assert_eq!(options.security_opt, ["no-new-privileges", "label=user:u"]);
    assert_eq!((options.ulimits["memlock"], options.shm_size), ((-1, -1), Some(1 << 30)));
    assert_eq!(spec.state.dir.as_deref(), Some("volumes"));
    assert_eq!(one(&spec.to_yaml()), spec);
    assert_eq!(one(&container("init: false, cap_add: []")).container, None);
}

#[test]
fn another_group_replaces_only_the_containers_on_its_network() {
    for (network, is_same) in [("network: group", false), ("network: bridge", true)] {
        let text = container(network);
        assert_eq!(one(&text).instance_part() == one(&text.replace("shop", "blog")).instance_part(), is_same);
    }
}

#[test]
fn invalid_values_are_refused_with_their_cause() {
    for (keys, words) in [
        ("volumes: ['/srv:/a']", "belongs under mounts"),
        ("volumes: ['a:/a'], environment: {PGDATA: /quorate/state/pg}", "would be lost"),
        ("volumes: ['..:/a']", "not a name"),
        ("volumes: ['a/b:/a']", "not a name"),
        ("volumes: ['a:/a'], tmpfs: /a/", "two things are mounted"),
        ("aliases: [db]", "network: group"),
        ("cap_add: [NET_ADMN]", "not a capability"),
        ("tmpfs: '/a:bind'", "not an option"),
        ("ulimits: {files: 1}", "nofile"),
        ("ulimits: {nofile: {soft: -1, hard: 5}}", "above the hard"),
        ("extra_hosts: ['db:somewhere']", "not an IP address"),
        ("sysctls: {vm.max_map_count: 1}", "on the hosts"),
        ("network: host, sysctls: {net.ipv4.ip_forward: 1}", "on the hosts"),
        ("security_opt: 'seccomp=./a.json'", "in a file"),
    ] {
        let why = refusal(&container(keys));
        assert!(why.contains(words), "{keys}: {why}");
    }
    assert!(
        refusal(&container("network: group").replace("group: shop\n", "")).contains("belongs to no group")
    );
}

#[test]
fn a_shared_volume_needs_one_keeper_that_its_users_are_tied_to() {
    let specs = parse_services(&format!("{KEEPER}---\n{USER}{TIES}"), &SpecDefaults::default()).unwrap();
    assert_eq!(specs[1].state.dir, None);
    assert_eq!(one(&specs[1].to_yaml()), specs[1]);
    for (keeper, ties, words) in [
        (KEEPER.to_owned(), "", "write needs: [app] and placement: {with: app}"),
        (KEEPER.to_owned(), "placement: {with: app}", "write needs"),
        (format!("{KEEPER}replicas: 2\n"), TIES, "one exclusive instance"),
        (KEEPER.replace("files", "other"), TIES, "no such volume"),
        (KEEPER.replace("docker", "podman"), TIES, "another executor"),
    ] {
        let why = refusal(&format!("{keeper}---\n{USER}{ties}"));
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn services_of_a_network_that_may_land_on_different_nodes_get_a_note() {
    let web = one(&container("network: group"));
    let db = container("network: group").replace("web", "db");
    let notes = |other: &str| notes_on_networks(&[&web, &one(other)]);
    assert!(notes(&db)[0].contains("placement: {with: web}"));
    assert_eq!(notes(&format!("{db}placement: {{with: web}}")), [""; 0]);
}

#[test]
fn an_operator_needs_a_rule_for_each_key_that_reaches_the_host() {
    let node = "node_id: n1\noperators: {executors: [docker], users: ['7'], capabilities: [cap_net_raw]}";
    let rules = crate::config::parse(node).unwrap().operators.unwrap();
    let judge = |keys| rules.explain_violation(&one(&container(keys))).unwrap_or_default();
    let harmless = "network: group, volumes: 'a:/a', cap_add: NET_RAW, cap_drop: ALL, ulimits: {nofile: 9}, tmpfs: /t, \
                    init: true, read_only: true, security_opt: no-new-privileges";
    assert_eq!(judge(harmless), "");
    for (keys, words) in [
        ("cap_add: ALL", "operators.capabilities: [NET_RAW]"),
        ("ulimits: {rtprio: 99}", "SYS_NICE"),
        ("sysctls: {net.core.somaxconn: 1}", "NET_ADMIN"),
        ("group_add: 0", "the group 0"),
        ("group_add: wheel", "spec.group_add"),
        ("devices: /dev/fuse", "spec.devices"),
        ("security_opt: no-new-privileges=false", "spec.security_opt"),
        ("privileged: true", "spec.privileged"),
        ("pid: host", "spec.pid"),
    ] {
        assert!(judge(keys).contains(words), "{keys}: {}", judge(keys));
    }
}

#[test]
fn the_options_of_mounts_read_back_the_same_and_replace_no_instance() {
    let plain = one(&container("mounts: ['/a:/a:ro', 'rows:/rows']"));
    let keys =
        "mounts: ['/a:/a:ro,Z', {source: rows, target: /rows, external: true}], no_host_variables: true";
    let spec = one(&container(keys));
    let options = &spec.container_options().mount_options;
    assert_eq!((options["/a"].selinux, options["/rows"].external), (Some(Relabel::Private), true));
    assert_eq!(one(&spec.to_yaml()), spec);
    assert_eq!(spec.instance_part(), plain.instance_part());
    assert!(
        refusal(&container("mounts: [{source: /a, target: /a, external: true}]")).contains("only a volume")
    );
}

#[test]
fn the_state_folder_of_an_image_changes_neither_the_file_nor_the_instances() {
    let plain = one(&container("keep_image_volumes: true"));
    let text = format!("{}state: {{from_image: true, copies: 1}}", container("keep_image_volumes: true"));
    for spec in [plain.clone(), one(&text)] {
        let adopted = spec.with_image_state();
        assert!(spec.may_adopt_image_volumes() && !adopted.mounts_whole_state());
        assert_eq!(one(&adopted.to_yaml()), spec);
        assert_eq!(adopted.instance_part(), plain.instance_part());
    }
}

#[test]
fn only_a_step_starts_without_waiting_for_its_keeper() {
    let step = format!("{KEEPER}---\n{USER}{TIES}restart: never\nstarts: before_keeper\n");
    let specs = parse_services(&step, &SpecDefaults::default()).unwrap();
    assert!(specs[1].starts_before(&specs[0].name));
    assert_eq!(one(&specs[1].to_yaml()), specs[1]);
    assert!(refusal(&step.replace("restart: never\n", "")).contains("only a step"));
    let cache = "after: [cache]\n---\nname: cache\nafter: [app]\nspec: {command: [run]}";
    assert!(refusal(&format!("{step}{cache}")).contains("it waits for cache, which waits for app"));
}
