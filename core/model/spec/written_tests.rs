//! Tests service files as people write them: an accepted value means the same in every field, and a refusal says what
//! to write instead.

use std::collections::{BTreeMap, BTreeSet};

use super::keys::SERVICE_KEYS;
use super::parse::parse_service_document;
use super::tests::{error, errors, one};
use super::*;
use crate::document::{ErrorCollector, parse_documents};
use crate::units::Millis;
use crate::units::{CpuMillis, MemoryMib};

const RUN: &str = "name: app\nspec: {command: [/bin/sleep, \"60\"]}\n";

#[test]
fn what_has_one_reading_is_taken() {
    let with = |line: &str| format!("{RUN}{line}\n");
    for (written, plain) in [
        (with("exclusive: True"), with("exclusive: true")),
        (with("exclusive: 'yes'\nreplicas: \"3\""), with("exclusive: true\nreplicas: 3")),
        (with("restart: unless-stopped\npriority: High"), with("restart: {policy: always}\npriority: high")),
        (with("state: ./data/\nstop: {signal: sigint}"), with("state: {dir: data}\nstop: {signal: SIGINT}")),
        (with("placement: {constraints: 'disk != \"hdd\"'}"), with("placement: {constraints: [disk != hdd]}")),
        (with("placement: {constraints: [disk=ssd]}"), with("placement: {constraints: [disk == ssd]}")),
        (with("labels: [team=shop]"), with("labels: {team: shop}")),
        (RUN.replace("name: ", "name:\u{a0}"), RUN.to_owned()),
        (format!("\u{feff}{}", RUN.replace('\n', "\r\n")), RUN.to_owned()),
        (format!("```yaml\n{RUN}```\n"), RUN.to_owned()),
        (format!("x-mine: {{a: 1}}\n{RUN}"), RUN.to_owned()),
        (
            "name: app\nlabels: &common {TEAM: shop}\nspec:\n  command: web\n  environment:\n    <<: *common\n    A: b".to_owned(),
            "name: app\nlabels: {TEAM: shop}\nspec: {command: [web], environment: {TEAM: shop, A: b}}".to_owned(),
        ),
        (
            "name: app\nspec: {command: [web], environment: [A=b=c, 'discovery.type=x', {name: D, value: e}, F: g]}".to_owned(),
            "name: app\nspec: {command: [web], environment: {A: b=c, discovery.type: x, D: e, F: g}}".to_owned(),
        ),
    ] {
        assert_eq!(one(&written), one(&plain), "{written}");
    }
}

#[test]
fn several_services_come_in_a_list_or_share_what_one_has_named() {
    let names = |text: &str| -> Vec<String> {
        let specs = parse_services(text, &SpecDefaults::default())
            .unwrap_or_else(|errors| panic!("{errors}\n{text}"));
        specs.iter().map(|spec| spec.name.to_string()).collect()
    };
    let json = r#"[{"name": "a", "spec": {"command": ["x"]}}, {"name": "b", "spec": {"command": ["x"]}}]"#;
    assert_eq!(names(json), ["a", "b"]);
    let shared = "x-env: &env {A: b}\n---\nname: a\nspec: {command: &run [x], environment: *env}\n---\n\
                  name: b\nspec: {command: *run, environment: {<<: *env, C: d}}\n";
    assert_eq!(names(shared), ["a", "b"]);
}

#[test]
fn a_refusal_says_what_to_write() {
    for (text, words) in [
        (
            "name: a\nspec: {command: 'python3 -m http.server $PORT'}",
            "[sh, -c, \"python3 -m http.server $PORT\"]",
        ),
        ("name: a\nspec: {command: sleep 60}", "[sleep, \"60\"], or for a shell [sh, -c, \"sleep 60\"]"),
        (
            "name: a\nimage: nginx:latest\nports: ['8080:80']",
            "image, ports belong under spec; write executor: docker and spec: {image: \"nginx:latest\", ports: [\"8080:80\"]}",
        ),
        ("name: a\nspec: {command: [x]}\nstop: {command: [y]}", "write after_stop:"),
        ("name: a\nspec: {command: [x]}\nenv_file: .env", "configs: [{name: NAME, as: env}]"),
        ("MAILTO=root\n*/5 2 * * * /bin/backup", "this is a crontab"),
        ("name: a\nexecutor: podman\nimage: nginx", "image belongs under spec; write spec: {image: nginx}"),
        ("name: a\nspec: {image: nginx, ports: ['8080:80']}", "add executor: docker"),
        ("name: a\nspec: {unit: nginx.service}", "add executor: systemd"),
        (
            "name: a\nspec: {command: [x], env: {A: b}}",
            "did you mean environment? such as environment: {LOG_LEVEL: info}",
        ),
        ("name: a\nspec: {command: [x], environment: [DEBUG]}", "\"DEBUG\" has no value; write DEBUG: VALUE"),
        ("name: a\nspec: {command: [x], binds: [a]}", "mounts"),
        ("name: a\nspec: {command: [x]}\nstop_grace_period: 5s", "write stop: {grace: 30s}"),
        ("name: a\nspec: {command: [x]}\ndepends_on: [b]", "after"),
        ("name: a\nspec: {command: [x], memory_limit: 536870912}", "if these are bytes, write 512m"),
        ("name: a\nspec: {command: [x], memory_limit: '1,5g'}", "a size such as 512m"),
        (
            "name: a\nspec: {command: [x]}\nhealth: {tcp: {port: 1}, timeout: 5}",
            "5 is a length of time without its unit; write 5s or 5m",
        ),
        ("name: a\nspec: {command: [x]}\nhealth: {tcp: 80}", "tcp: {port: 5432}"),
        ("name: größe\nspec: {command: [x]}", "write name: groesse"),
        ("name: My Web!\nspec: {command: [x]}", "write name: My-Web"),
        ("name: a\nspec: {command: [ls, *.txt]}", "put it in quotes"),
    ] {
        let error = error(text).to_string();
        assert!(error.contains(words), "{text}\n{error}");
    }
    assert!(errors("services:\n  web: {image: nginx}\n")[0].message.contains("a file of Compose"));
    assert!(errors("apiVersion: v1\nkind: Pod\n")[0].message.contains("Kubernetes"));
    for (text, tool) in [
        ("# web\n\n[Unit]\nDescription=web\n[Service]\nExecStart=/bin/web\n", "systemd"),
        ("job \"web\" {\n  datacenters = [\"dc1\"]\n}\n", "Nomad"),
        ("{\"Job\": {\"ID\": \"web\"}}", "Nomad"),
        ("FROM debian:12\nCMD web\n", "Dockerfile"),
    ] {
        assert!(errors(text)[0].message.contains(tool), "{text}: {:?}", errors(text));
    }
}

/// Puts each spelling of a value into each field, and checks that all spellings mean the same.
fn assert_alike(fields: &[&str], written: &[&str]) {
    for field in fields {
        let read = |value: &&str| one(&field.replace('@', value));
        let plain = read(&written[0]);
        for value in written {
            assert_eq!(read(value), plain, "{field} with {value}");
        }
    }
}

#[test]
fn a_value_is_read_alike_in_every_field() {
    let run = |rest: &str| format!("{RUN}{rest}");
    let container = "name: a\nexecutor: docker\nspec: {image: a, ";
    let durations = [
        "health: {tcp: {port: 1}, interval: @}",
        "health: {tcp: {port: 1}, timeout: @}",
        "health: {tcp: {port: 1}, start_period: @}",
        "stop: {grace: @}",
    ];
    let durations = durations.map(run);
    assert_alike(
        &durations.each_ref().map(String::as_str),
        &["90s", "1m30s", "1m 30s", "' 90 s '", "1.5m", "90000ms", "90 Seconds", "'９０s'"],
    );
    let sizes = [
        format!("{container}memory_limit: @}}"),
        format!("{container}memory_limit: 4g, memory_high: @}}"),
        run("resources: {memory_mib: @}"),
        "name: a\nexecutor: libvirt\nspec: {vm_image: /a, vm_memory: @}".to_owned(),
    ];
    assert_alike(
        &sizes.each_ref().map(String::as_str),
        &["2048", "2g", "2G", "2GiB", "2 GB", "2Gi", "2048m", "2097152k", "'2048'", "2147483648b"],
    );
    let cores = [format!("{container}cpu_limit: @}}"), run("resources: {cpu: @}")];
    assert_alike(&cores.each_ref().map(String::as_str), &["0.5", "500m", "'0.5'", "0.500"]);
    let numbers = [
        run("replicas: @"),
        run("health: {tcp: {port: @}}"),
        run("health: {tcp: {port: 1}, failures: @}"),
        format!("{container}pids_limit: @}}"),
        "name: a\nspec: {command: [x], port: @}".to_owned(),
    ];
    assert_alike(&numbers.each_ref().map(String::as_str), &["7", "'7'", "7.0", "' 7 '", "007"]);
    let switches =
        [run("exclusive: @"), format!("{container}mounts: [{{source: a, target: /b, read_only: @}}]}}")];
    assert_alike(
        &switches.each_ref().map(String::as_str),
        &["true", "True", "TRUE", "yes", "On", "'true'", "y"],
    );
    assert_alike(&switches.each_ref().map(String::as_str), &["false", "False", "no", "OFF", "'no'", "n"]);
}

/// Returns every key that any of the service parsers accepts.
fn taken_keys() -> BTreeSet<String> {
    let container = "image: a, ports: [{host: 1, container: 1}], mounts: [{source: a, target: /b}]";
    let machine = "vm_image: /a, vm_memory: 16, boot: {kernel: /k}";
    let mut texts = vec![
        format!("name: a\nexecutor: docker\nspec: {{{container}}}"),
        format!("name: a\nexecutor: libvirt\nspec: {{{machine}}}"),
        "name: a\nexecutor: systemd\nspec: {command: [/a]}".to_owned(),
        format!(
            "{RUN}state: {{dir: a}}\nresources: {{cpu: 1}}\nstop: {{grace: 1s}}\nrestart: {{policy: never}}"
        ),
        format!("{RUN}placement: {{affinity: [{{constraint: a == b}}]}}\nupdate: {{canary: 1}}"),
        format!("{RUN}before_start: {{command: [a]}}\nafter_stop: {{command: [a]}}"),
        "job: a\nspec: {command: [a]}\nconfigs: [{name: a}]".to_owned(),
        format!("{RUN}state: {{dir: a, backup: {{repository: /b}}}}"),
        "name: a\ndatabase: {kind: postgres}".to_owned(),
        "name: a\nfront: {role: single}\nlabels: {host: a.example}\nroute: {caddy: a}".to_owned(),
        "name: a.stack\nstack: {volumes: [{name: a}], folders: [{name: b, path: /srv/b}]}".to_owned(),
        "name: a.stack\nstack: {}\nproject_database: {server: db}".to_owned(),
        format!("{RUN}address: {{ip: 10.0.0.50}}"),
        format!("{RUN}replicas: 3\nstate: {{dir: a}}\nprimary: {{hooks: [./hooks]}}"),
        "name: a\nexecutor: docker\nstate: {dir: a}\nspec: {image: a, volumes: [{name: a, target: /b}]}"
            .to_owned(),
    ];
    let probes = ["http: {port: 1}", "tcp: {port: 1}", "grpc: {port: 1}", "exec: {command: [a]}"];
    texts.extend(probes.map(|probe| format!("{RUN}health: {{{probe}}}")));
    let mut taken = BTreeSet::new();
    for text in texts {
        let errors = ErrorCollector::with_key_table(&SERVICE_KEYS);
        for document in parse_documents(&text, &errors) {
            assert!(parse_service_document(&document, &SpecDefaults::default(), &errors).is_some(), "{text}");
        }
        taken.append(&mut errors.taken_keys.borrow_mut());
    }
    taken
}

#[test]
fn every_key_that_is_taken_is_explained_and_documented() {
    let taken = taken_keys();
    let explained: BTreeSet<String> = SERVICE_KEYS.keys.iter().map(|doc| doc.path.to_owned()).collect();
    let missing: Vec<&String> = taken.difference(&explained).collect();
    assert!(missing.is_empty(), "these keys have no row: {missing:?}");
    let gone: Vec<&String> = explained.difference(&taken).collect();
    assert!(gone.is_empty(), "no parser takes the keys of these rows: {gone:?}");
    let page = concat!(
        include_str!("../../../docs/services.md"),
        include_str!("../../../docs/jobs.md"),
        include_str!("../../../docs/machines.md"),
        include_str!("../../../docs/primaries.md"),
        include_str!("../../../docs/postgresql.md"),
        include_str!("../../../docs/artifacts.md")
    );
    assert_eq!(SERVICE_KEYS.undocumented_keys(page), Vec::<&str>::new(), "the manual says it otherwise");
}

#[test]
fn the_keys_of_a_proxied_service_are_written_back_and_need_their_level() {
    for line in [
        "before_start: [[a, b], {command: [c], timeout: 5m}]\nafter_stop: [[d]]",
        "health: {tcp: {port: 1}, on_failure: withdraw}",
        "update: {order: start-first}",
        "configs: [{name: a, template: true, check: [b, -c], text: \"{{ c }}\\n\"}]",
    ] {
        let spec = one(&format!("{RUN}{line}"));
        assert_eq!(one(&spec.to_yaml()), spec);
    }
    for (line, words) in [
        ("after_stop: {command: [a], timeout: 11m}", "add up to"),
        ("before_start: [a, b]", "a list of its own"),
        ("executor: systemd\nafter_stop: [[a]]", "only for native processes"),
        ("state: data\nupdate: {order: start_first}", "without the service's data"),
        ("configs: [{name: a, template: true, on_change: rollout}]", "changes with the catalogue"),
        ("configs: [{name: a, text: b, as: env}]", "only to files"),
    ] {
        assert!(error(&format!("{RUN}{line}")).message.contains(words), "{line}");
    }
}

#[test]
fn an_error_lists_the_keys_of_its_mapping_by_their_rank() {
    let spec =
        |executor: &str, keys: &str| format!("name: a\nexecutor: {executor}\nspec: {{{keys}, zzzzzz: 1}}");
    for (text, first_keys) in [
        (
            format!("{RUN}zzzzzz: 1"),
            "name, address, executor, priority, replicas, exclusive, after, needs, labels",
        ),
        (format!("{RUN}stop: {{zzzzzz: 1}}"), "signal, grace, isolated_grace, linger"),
        (
            format!("{RUN}update: {{zzzzzz: 1}}"),
            "parallel, canary, healthy_for, deadline, on_failure, approve",
        ),
        (spec("process", "command: [a]"), "command, environment, working_dir, user, port, ports, runtime"),
        (
            spec("podman", "image: a"),
            "image, pull, command, entrypoint, environment, working_dir, user, ports",
        ),
        (
            spec("systemd", "unit: a.service"),
            "unit, command, environment, working_dir, user, port, ports, cpu_limit",
        ),
    ] {
        let remedy = error(&text).remedy;
        assert!(remedy.starts_with(&format!("the keys here are {first_keys}")), "{remedy}");
        assert!(!remedy.contains("schedule"), "{remedy}");
    }
}

#[test]
fn the_examples_of_the_keys_are_taken() {
    for doc in SERVICE_KEYS.keys.iter().filter(|doc| doc.parent().is_empty() && doc.name() != "executor") {
        if doc.name() == "starts" {
            // Only a step that mounts the volume of another service may have this key.
            let step = "name: a\nexecutor: docker\nrestart: never\nneeds: [b]\nplacement: {with: b}\n\
                        spec: {image: a, volumes: [{name: v, target: /v, from: b}]}";
            one(&format!("{step}\n{}", doc.example));
            continue;
        }
        if doc.name() == "listen" {
            one(&format!("name: a\ndatabase: postgres\n{}", doc.example));
            continue;
        }
        if doc.name() == "route" {
            one(&format!("{RUN}labels: {{host: a.example}}\n{}", doc.example));
            continue;
        }
        if ["project_database", "before_release"].contains(&doc.name()) {
            one(&format!("name: shop.stack\nstack: {{}}\n{}", doc.example));
            continue;
        }
        if ["uses_database", "on_clone", "on_proof", "clone_may_reach"].contains(&doc.name()) {
            one(&format!("name: a\nexecutor: docker\nspec: {{image: a}}\n{}", doc.example));
            continue;
        }
        if doc.name() == "stack" {
            one(&format!("name: shop.stack\n{}", doc.example));
            continue;
        }
        let needed =
            [if job::is_job_key(doc.name()) { "job: a" } else { "name: a" }, "spec: {command: [/a]}"]
                .into_iter()
                .filter(|line| !line.starts_with(&format!("{}:", doc.name())))
                // A built-in database or front brings its own command.
                .filter(|line| !["database", "front"].contains(&doc.name()) || !line.starts_with("spec:"));
        let members = (doc.name() == "primary").then_some("replicas: 3\nstate: {dir: data}");
        one(&needed.chain(members).chain([doc.example]).collect::<Vec<_>>().join("\n"));
    }
}

/// A seeded generator of strings that other parsers tend to misread.
struct Texts(u64);

impl Texts {
    fn number(&mut self, below: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % below
    }

    fn text(&mut self) -> String {
        const WORDS: [&str; 16] = [
            "", "null", "~", "yes", "0x1", "1e3", "<<", "- a", "*a", "&a b", "a: b", "# a", "|", "%a", "'a'",
            "---",
        ];
        const LETTERS: &str =
            "ab:- \n\t{}[],&*!|>'\"%#?~0é\u{feff}\r\\\u{85}\u{a0}\u{2028}\u{200b}👍\u{7f}\u{1}=<$`@\u{fffd}";
        if self.number(3) == 0 {
            return WORDS[self.number(WORDS.len())].to_owned();
        }
        let letters: Vec<char> = LETTERS.chars().collect();
        (0..self.number(12)).map(|_| letters[self.number(letters.len())]).collect()
    }

    fn key(&mut self) -> String {
        let key: String =
            self.text().chars().filter(|c| !c.is_control() && !c.is_whitespace() && *c != '=').collect();
        if key.is_empty() { "k".to_owned() } else { key }
    }

    fn pairs(&mut self) -> BTreeMap<String, String> {
        (0..self.number(4)).map(|_| (self.key(), self.text())).collect()
    }
}

#[test]
fn whatever_is_accepted_prints_as_a_file_that_means_the_same() {
    let mut random = Texts(7);
    for _ in 0..600 {
        let mut spec = one(&format!("{RUN}health: {{exec: {{command: [a]}}}}"));
        spec.labels = random.pairs();
        spec.runbook = Some(random.text()).filter(|text| !text.trim().is_empty());
        spec.replicas = random.number(10_001) as u32;
        spec.stop = StopPolicy {
            signal: 1 + random.number(64) as i32,
            grace: Millis(random.number(86_400_001) as u64),
            ..StopPolicy::DEFAULT
        };
        spec.restart.backoff_min = Millis(10 + random.number(1_000) as u64);
        spec.placement.spread = if random.number(2) == 0 { Spread::Prefer } else { Spread::Require };
        let command: Vec<String> =
            std::iter::once("a".to_owned()).chain((0..3).map(|_| random.text())).collect();
        let Workload::Process(process) = &mut spec.workload else { panic!("{spec:?}") };
        process.command.clone_from(&command);
        process.environment = random.pairs();
        process.limits.cpu = Some(CpuMillis(1 + random.number(9_999) as u32));
        process.limits.memory = Some(MemoryMib(1 + random.number(99_999) as u64));
        if let Some(health) = &mut spec.health.check {
            health.probe = HealthProbe::Exec { command };
        }
        let text = spec.to_yaml();
        assert_eq!(one(&text), spec, "{text}");
    }
}
