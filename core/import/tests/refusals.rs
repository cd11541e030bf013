//! A refusal names the key and line of the Compose file, and its remedy fits such a file and opens nothing.

use quorate_model::spec::{Listen, RefusedKey, SERVICE_KEYS, ServiceSpec};

use super::{assert_has, default_options, describe, import, refuse, try_import};
use crate::ImportOptions;

const KEYS: &str = "image working_dir user hostname init read_only privileged shm_size stop_signal stop_grace_period \
    cap_add cap_drop extra_hosts group_add security_opt labels labels.a sysctls sysctls.a ulimits ulimits.nofile \
    pull_policy command entrypoint healthcheck.test healthcheck.interval healthcheck.timeout healthcheck.retries \
    healthcheck.start_period environment environment.QUORATE_A cpus mem_limit pids_limit mem_reservation \
    deploy.resources.limits.cpus deploy.resources.limits.memory deploy.resources.reservations.cpus \
    deploy.resources.reservations.memory deploy.replicas scale deploy.mode deploy.placement.constraints restart ports \
    expose volumes tmpfs dns devices pid ipc network_mode container_name networks.default.aliases links depends_on";
/// The keys under `x-quorate`, after what they need beside them.
const OWN_KEYS: [(&str, &str); 4] = [
    (
        "",
        "copies backup backup.every backup.keep backup.exclude empty address host on_isolation exclusive listen after schedule",
    ),
    ("copies: 1, ", "max_loss every pause snapshot"),
    ("host: a.example, ", "redirect_www basic_auth caddy maintenance maintenance_page port timeout"),
    ("schedule: '0 0 * * *', ", "time_zone timeout overlap retries"),
];
const VALUES: [&str; 17] = [
    "0",
    "-5",
    "512",
    "99999999999999999999",
    "9999h",
    "x",
    "keep",
    "'a b'",
    "'/a:b'",
    "'80:80/sctp'",
    "'1-999'",
    "['']",
    "{a: b}",
    "[{a: b}]",
    "['80:80', '80:81']",
    "['/a:/']",
    "[node.labels.a]",
];
/// Forms that only a service file has, and advice that would give a container or a stranger more than the file does.
const FORBIDDEN: [&str; 12] = [
    "spec.",
    "state:",
    "executor",
    "same priority",
    "{source:",
    "{host:",
    "ATTRIBUTE",
    "network_mode: host",
    "write host,",
    "unconfined",
    "NET_ADMIN",
    "without an address",
];

/// The line of a service that has this value under this key.
fn write_line(path: &str, beside: &str, value: &str) -> String {
    let Some((first, rest)) = path.split_once('.') else { return format!("{path}: {value}") };
    format!("{first}: {{{beside}{}}}", write_line(rest, "", value))
}

#[test]
fn a_bad_value_of_any_key_is_refused_at_that_key_in_the_wording_of_compose() {
    let test =
        |key: &str| if key.starts_with("healthcheck.") && !key.ends_with("test") { "test: a, " } else { "" };
    let mut keys = Vec::from_iter(KEYS.split_whitespace().map(|key| (key.to_owned(), test(key))));
    for (beside, own) in OWN_KEYS {
        keys.extend(own.split(' ').map(|key| (format!("x-quorate.{key}"), beside)));
    }
    let is_composes = |name: &str| keys.iter().any(|(key, _)| key.split('.').any(|part| part == name));
    let internal =
        SERVICE_KEYS.keys.iter().filter(|doc| !doc.path.starts_with("state.")).map(|doc| doc.name());
    let mut forbidden = Vec::from_iter(internal.filter(|name| name.contains('_') && !is_composes(name)));
    forbidden.extend(FORBIDDEN);
    let mut faults = Vec::new();
    let mut refused = 0;
    for ((key, beside), value) in keys.iter().flat_map(|key| VALUES.map(|value| (key, value))) {
        let line = write_line(key, beside, value);
        let first = key.split('.').next().unwrap();
        let usual = ["image: a", "restart: always", "expose: [80]", "volumes: ['data:/data']"];
        let others =
            usual.iter().filter(|other| !other.starts_with(first)).map(|other| format!("    {other}\n"));
        let text =
            format!("volumes: {{data: }}\nservices:\n  web:\n    {line}\n{}", String::from_iter(others));
        let Err(refusals) = try_import(&[("compose.yaml", &text)], &default_options()) else { continue };
        refused += 1;
        let is_located = refusals.contains(&format!("compose.yaml, line 4: services.web.{first}"));
        if !is_located || forbidden.iter().any(|words| refusals.contains(words)) {
            faults.push(format!("{line}\n  {refusals}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(refused > keys.len() * VALUES.len() / 2, "only {refused} values were refused");
}

#[test]
fn a_key_that_the_cluster_refuses_is_found_in_the_file_that_sets_it() {
    let imported = import(&[
        ("compose.yaml", "services:\n  web:\n    extends: {file: base.yaml, service: slow}\n"),
        ("base.yaml", "services:\n  slow:\n    image: a\n    stop_grace_period: 20m\n"),
    ]);
    let locate = |service: &str, path: &str| {
        let key = RefusedKey::new(&service.parse().unwrap(), path, "why", "how");
        describe(imported.locate_refusal(&key, &[]).as_slice())
    };
    assert_eq!(
        locate("shop-web", "stop.grace"),
        "/srv/shop/base.yaml, line 4: services.web.stop_grace_period: why; how"
    );
    assert_eq!(locate("shop-web", ""), "/srv/shop/compose.yaml, line 2: services.web: why; how");
    assert_eq!(locate("blog-web", ""), "");
}

#[test]
fn a_reset_that_compose_would_not_obey_is_refused() {
    let write = |tag: &str| {
        format!("x-a: &a {{ports: ['80:80']}}\nservices:\n  web: {{<<: *a, image: a, ports: {tag} []}}")
    };
    assert_has(&refuse(&write("!reset")), &["line 3: ports: ", "!override"]);
    assert!(!import(&[("compose.yaml", &write("!override"))]).text.contains("80:80"));
    let reset_entry = |earlier: &str| {
        let text = format!(
            "services:\n  a: {{image: a, environment: {earlier}}}\n  b: {{extends: a, environment: {{A: !reset null}}}}"
        );
        try_import(&[("compose.yaml", &text)], &default_options())
    };
    assert_has(&reset_entry("[A=1]").unwrap_err(), &["line 3: A: "]);
    assert_eq!(reset_entry("{A: 1}").unwrap().text.matches("A: ").count(), 1);
}

#[test]
fn the_advice_for_a_port_on_loopback_keeps_that_port_closed() {
    let write = |port: &str| format!("services: {{db: {{image: a, restart: always, {port}}}}}\n");
    let local = "ports: ['127.0.0.1:5432:5432']";
    assert_has(&refuse(&format!("{}x-quorate: {{copies: 1}}", write(local))), &["under expose"]);
    let deployed = import(&[("compose.yaml", &write(local))]).services;
    for listen in [None, Some(Listen::Auto), Some(Listen::Private), Some(Listen::All)] {
        let old = ServiceSpec { listen, ..deployed[0].clone() };
        let options = ImportOptions { deployed: vec![old.clone()], ..default_options() };
        let new =
            try_import(&[("compose.yaml", &write("expose: [5432]"))], &options).unwrap().services.remove(0);
        let ports = new.workload.host_ports();
        let chosen = new.choose_listen(Some(&old));
        assert!(ports.iter().all(|port| chosen.is_some_and(|listen| listen.closes(port, &[]))), "{listen:?}");
        assert_eq!(ports.is_empty(), listen == Some(Listen::All));
    }
}
