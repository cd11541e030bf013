//! The values of variables stay out of the services, and the nodes get exactly what Compose would give.

use quorate_model::env_file::EnvSyntax;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{SecretValues, ServiceSpec};

use super::{assert_has, default_options, describe, try_import};
use crate::{ImportOptions, Imported};

const ENV: &str = r#"A=hush-a
WORDS='hush-b "hush c"'
ODD='hush $$ ${A} \ it"s'
EMPTY=
PAIR=NAMED=hush-d
"#;

fn translate(keys: &str, env: &str, deployed: Vec<ServiceSpec>) -> Result<Imported, String> {
    let text = format!("services:\n  web:\n    image: a\n    restart: always\n    {keys}\n");
    let options = ImportOptions { level: Some(FeatureLevel::V0_14), deployed, ..default_options() };
    try_import(&[("compose.yaml", &text), (".env", env)], &options)
}

fn translate_plainly(keys: &str) -> Vec<ServiceSpec> {
    let text = format!("services:\n  web:\n    image: a\n    restart: always\n    {keys}\n");
    let options = ImportOptions { level: Some(FeatureLevel::V0_13), ..default_options() };
    try_import(&[("compose.yaml", &text), (".env", ENV)], &options).unwrap().services
}

#[test]
fn a_node_makes_of_the_references_what_compose_makes_of_the_file() {
    for (keys, written) in [
        ("environment: {K: 'a:${A}@$$HOME', L: $ODD, M: '$$$A$'}", "a:${A}@$$HOME"),
        ("environment: ['K=${NONE:-${A:+x$A}}', ODD, 'L=${EMPTY:-y}']", "x${A}"),
        ("environment: {A: , K: '$${A}'}", "$${A}"),
        ("environment: ['${PAIR}']", "${NAMED.value}"),
        ("labels: {k: '${ODD?}', n: 1}", "${ODD}"),
        ("command: run -p$A \"$$B\"", "-p${A}"),
        ("command: run $WORDS $EMPTY", "$split run ${WORDS} ${EMPTY}"),
        ("command: [run, $WORDS, $EMPTY]\n    entrypoint: ''", "${WORDS}"),
        ("entrypoint: [$A]\n    command: echo $$A", "$$A"),
        ("user: $A\n    working_dir: /srv/$$/$A/", "/srv/$$/${A}/"),
        ("user: '${A}:7'\n    working_dir: /$$", "${A}:7"),
        ("healthcheck: {test: 'check $ODD'}", "check ${ODD}"),
        ("healthcheck: {test: [CMD, check, $A]}", "${A}"),
        ("healthcheck: {test: [CMD-SHELL, 'check $A']}", "check ${A}"),
    ] {
        let imported = translate(keys, ENV, Vec::new()).unwrap();
        assert_has(&imported.text, &[written]);
        assert!(!imported.text.contains("hush") && imported.configs[0].is_secret, "{}", imported.text);
        let mut values = SecretValues::default();
        values.extend(EnvSyntax::Dotenv.parse(&imported.configs[0].bytes).unwrap());
        let mut started = imported.services[0].clone().insert_values(&values).unwrap();
        started.assets.configs.clear();
        assert_eq!(started, translate_plainly(keys)[0], "{keys}");
    }
}

#[test]
fn a_container_of_an_earlier_release_is_not_replaced_until_something_changes() {
    let keys = "command: [run, $A]";
    let deployed = translate_plainly(keys);
    assert_eq!(translate(keys, ENV, deployed.clone()).unwrap().services, deployed);
    assert!(translate(keys, "A=other", deployed).unwrap().services[0].has_inserted_values());
}

#[test]
fn a_key_that_keeps_no_secret_is_named_and_a_refusal_quotes_no_value() {
    let imported = translate("hostname: $A", ENV, Vec::new()).unwrap();
    assert_has(&describe(&imported.notes), &["hostname", "not kept secret: A"]);
    assert_eq!(Vec::from_iter(imported.shown_variables), ["A"]);
    let imported =
        translate("user: $A:$A\n    x-quorate: {after: [a$B]}", "A=1000\nB=hush", Vec::new()).unwrap();
    assert_has(&imported.text, &["1000:1000"]);
    assert_has(
        &describe(&imported.notes),
        &["read user, ", "secret: A", "read x-quorate.after, ", "secret: B"],
    );
    for key in [
        "working_dir",
        "mem_limit",
        "ports",
        "user",
        "env_file",
        "restart",
        "stop_signal",
        "network_mode",
        "cap_add",
    ] {
        let refusal =
            translate(&format!("{key}: $A"), &format!("A='hush, {}'", "and more ".repeat(30)), Vec::new());
        assert!(!refusal.as_ref().unwrap_err().contains("hush"), "{refusal:?}");
    }
}

/// Each key of a service with the variable `$A`. A key that needs a host name gets one.
const SERVICE_KEYS: &str = "annotations: {k: $A}|cap_add: [$A]|cap_drop: [$A]|command: $A|configs: [$A]|container_name: $A|\
    cpus: $A|cpu_shares: $A|depends_on: [$A]|deploy: {replicas: $A}|deploy: {mode: $A}|deploy: {labels: {k: $A}}|\
    deploy: {placement: {constraints: [node.labels.k == $A]}}|deploy: {resources: {limits: {memory: $A}}}|\
    deploy: {restart_policy: {condition: $A}}|deploy: {update_config: {order: $A}}|devices: [/dev/$A]|dns: [$A]|\
    entrypoint: $A|env_file: $A|env_file: [{path: $A, required: false}]|environment: {K: $A}|expose: [$A]|extends: $A|\
    extra_hosts: ['$A:10.0.0.1']|group_add: [$A]|healthcheck: {test: $A}|healthcheck: {test: a, interval: $A}|hostname: $A|\
    init: $A|ipc: $A|label_file: $A|labels: {k: $A}|links: [$A]|logging: {options: {token: $A}}|mem_limit: $A|\
    mem_reservation: $A|network_mode: $A|networks: [$A]|networks: {default: {aliases: [$A]}}|pid: $A|pids_limit: $A|\
    platform: $A|ports: [$A]|privileged: $A|profiles: [$A]|pull_policy: $A|read_only: $A|restart: $A|runtime: $A|scale: $A|\
    secrets: [$A]|security_opt: ['label=$A']|shm_size: $A|stop_grace_period: $A|stop_signal: $A|\
    sysctls: {kernel.domainname: $A}|tmpfs: [/$A]|ulimits: {nofile: $A}|user: $A|volumes: ['/srv/$A:/data']|\
    volumes: ['/srv:/$A']|volumes: ['./$A:/data']|volumes: [/$A]|volumes_from: [$A]|working_dir: /$A|x-other: $A|\
    x-quorate: {address: $A}|x-quorate: {after: [$A]}|x-quorate: {listen: $A}|x-quorate: {on_isolation: $A}|\
    x-quorate: {schedule: $A}|x-quorate: {schedule: '@daily', time_zone: $A}|x-quorate: {empty: [/$A]}|\
    x-quorate: {host: $A, port: 80}|x-quorate: {host: a, port: $A}|x-quorate: {host: a, port: 80, basic_auth: $A}|\
    x-quorate: {host: a, port: 80, caddy: $A}|x-quorate: {host: a, port: 80, maintenance_page: $A}|\
    x-quorate: {host: a, port: 80, takes_host_from: $A}|x-quorate: {backup: /$A}\n    volumes: [/data]|\
    x-quorate: {backup: 's3:https://key:$A@host/bucket'}\n    volumes: [/data]|x-quorate: {copies: $A}\n    volumes: [/data]|\
    x-quorate: {backup: /b, snapshot: [dump, $A]}\n    volumes: [/data]";

#[test]
fn a_value_is_shown_only_by_the_keys_that_the_manual_lists_and_a_note_says_so() {
    let manual = include_str!("../../../docs/import.md");
    let exceptions = manual.split("are **not** kept secret").nth(1).unwrap().split("\n#").next().unwrap();
    let mut faults = Vec::new();
    for (keys, number) in SERVICE_KEYS.split('|').zip(1..) {
        let marker = format!("hush-marker-{number}");
        let key = keys.split(':').next().unwrap();
        let (said, stored) = match translate(keys, &format!("A={marker}"), Vec::new()) {
            Err(refusal) => (refusal, String::new()),
            Ok(imported) => {
                let plain = imported.configs.iter().filter(|config| !config.is_secret);
                let plain = String::from_iter(plain.map(|config| String::from_utf8_lossy(&config.bytes)));
                (describe(&imported.notes), imported.text + &plain)
            }
        };
        let is_named = said.contains("not kept secret: A") || keys.contains("{host: $A");
        if said.to_lowercase().contains(&marker) {
            faults.push(format!("{keys} is quoted: {said}"));
        } else if stored.to_lowercase().contains(&marker)
            && !(is_named && exceptions.contains(&format!("`{key}`")))
        {
            faults.push(format!("{keys} is stored, and the manual or a note does not say so"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn a_mistake_in_a_value_or_beside_it_is_explained_without_the_value() {
    for (keys, env, words) in [
        ("environment: ['K:$A']", "A=hush", "not passed on: K:${A}"),
        ("environment: {K: $A}", "A=\"a\"hush", "ends at its second quote"),
        ("environment: {K: $A}", "A='hush''s'", "text follows the quote"),
        ("environment: {K: $A}", "A=a\nhush\n", "if it continues the value above"),
        ("environment: {K: $A}", "A=a\n\u{feff}B=hush", "byte order mark"),
        ("command: echo $A", "A=\"hush's\"", "with the value of A inserted, a quote is not closed"),
    ] {
        let said = translate(keys, env, Vec::new()).map_or_else(|refusal| refusal, |it| describe(&it.notes));
        assert!(said.contains(words) && !said.contains("hush"), "{said}");
    }
}
