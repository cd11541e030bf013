//! Tests what lets a Compose project fail over: `x-quorate`, shipped files, and the ties to one host.

use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_services};

use super::{assert_has, default_options, describe, import, refuse, try_import};
use crate::{ImportOptions, Imported};

const SHOP: &str = "services:
  db: {image: db, restart: always, volumes: ['rows:/rows'], ports: ['5432:5432']}
  web: {image: web, depends_on: [db], ports: ['2222:22', '80:80']}
volumes: {rows: }
";

#[track_caller]
fn import_text(text: &str) -> Imported {
    import(&[("compose.yaml", text)])
}

#[track_caller]
fn import_again(files: &[(&str, &str)], deployed: &[ServiceSpec]) -> Imported {
    let options = ImportOptions { deployed: deployed.to_vec(), ..default_options() };
    let imported = try_import(files, &options).unwrap();
    imported.compare_with(deployed.iter()).unwrap();
    imported
}

#[track_caller]
fn find_spec<'a>(imported: &'a Imported, name: &str) -> &'a ServiceSpec {
    imported.services.iter().find(|spec| spec.name.as_str() == format!("shop-{name}")).unwrap()
}

fn is_pinned(imported: &Imported) -> bool {
    imported.text.contains("node ==")
}

#[test]
fn one_line_adds_copies_and_an_address_and_restarts_only_the_holder() {
    let plain = import_text(SHOP);
    let asked = import_text(&format!("x-quorate: {{copies: 1, max_loss: 5m, address: 10.0.0.50}}\n{SHOP}"));
    let db = find_spec(&asked, "db");
    assert_eq!(asked.services[0].state.standby.as_ref().map(|policy| policy.copies), Some(1));
    assert!(db.addresses.is_empty() && db.instance_part() == find_spec(&plain, "db").instance_part());
    assert_eq!(find_spec(&asked, "web").addresses[0].ip.to_string(), "10.0.0.50");
}

#[test]
fn a_service_overrides_the_project_and_a_later_document_the_earlier() {
    let text = format!(
        "x-quorate: {{copies: 1, max_loss: 5m}}\n{SHOP}---\nx-quorate: {{copies: 2}}\nservices: {{web: {{x-quorate: {{copies: 0}}}}}}"
    );
    let imported = import_text(&text);
    let policy = imported.services[0].state.standby.clone().unwrap();
    assert_eq!((policy.copies, policy.max_loss.map(|loss| loss.0)), (2, Some(300_000)));
    assert_eq!(find_spec(&imported, "web").state.standby, None);
}

#[test]
fn a_stack_gets_the_keys_that_protect_all_its_services() {
    let project = |db: &str, cache: &str| {
        format!(
            "services:
  db: {{image: db, volumes: [/rows], x-quorate: {{{db}}}}}
  cache: {{image: cache, volumes: [/cache], x-quorate: {{{cache}}}}}"
        )
    };
    for (db, cache, wanted) in [
        ("copies: 1, max_loss: 1m", "copies: 2, max_loss: all", ["copies: 2", "max_loss: 1m"]),
        ("backup: /b", "max_loss: all, backup: false", ["repository: /b", "max_loss: 0s"]),
        ("", "copies: 1, max_loss: 5m", ["copies: 1", "max_loss: 0s"]),
    ] {
        let imported = import_text(&project(db, cache));
        assert_has(&imported.services[0].to_yaml().replace('"', ""), &wanted);
        assert_has(&describe(&imported.notes), &["protected together"]);
    }
    assert_has(&refuse(&project("backup: /a", "backup: /b")), &["backed up as a whole"]);
    assert_has(&refuse(&project("backup: /a, snapshot: [dump]", "")), &["mounts all its volumes"]);
}

#[test]
fn a_host_name_gets_the_port_that_it_means() {
    for (keys, port) in [
        ("ports: ['2222:22', '8080:80'], x-quorate: {host: a.example}", (0, 80)),
        ("ports: ['80:80'], x-quorate: {host: a.example}", (0, 80)),
        ("ports: ['8080:80'], x-quorate: {host: a.example, listen: all}", (8080, 80)),
        ("expose: [3000], x-quorate: {host: a.example}", (0, 3000)),
        ("ports: ['2222:22'], x-quorate: {host: a.example, port: 3000}", (0, 3000)),
    ] {
        let spec = import_text(&format!("services: {{web: {{image: web, {keys}}}}}")).services.remove(0);
        let (_, main) = spec.list_host_ports(&[]).remove(0);
        assert_eq!(
            (spec.labels["host"].as_str(), (main.host, main.container)),
            ("a.example", port),
            "{keys}"
        );
    }
}

#[test]
fn the_keys_of_a_route_stand_beside_the_host_name() {
    let keys = "host: a.example, port: 80, redirect_www: true, basic_auth: users";
    let spec =
        import_text(&format!("services: {{web: {{image: web, x-quorate: {{{keys}}}}}}}")).services.remove(0);
    assert_eq!(spec.labels["host"], "a.example, www.a.example");
    assert_eq!(spec.route.basic_auth, "users".parse().ok());
    assert_has(&refuse("services: {web: {image: web, x-quorate: {basic_auth: users}}}"), &["add host"]);
}

#[test]
fn a_maintenance_page_comes_from_a_file_and_a_shared_timeout_is_not_that_of_a_job() {
    let text = "services:
  web: {image: web, x-quorate: {host: '*.a.example', port: 80, maintenance: '${AWAY:-true}'}}
  report: {image: web, x-quorate: {schedule: '@daily'}}
x-quorate: {timeout: 20s, maintenance_page: {file: away.html}}";
    let with_page =
        |page: &str| try_import(&[("compose.yaml", text), ("away.html", page)], &default_options());
    let services = with_page("<p>\n  $5 ${OFF}\n").unwrap().services;
    let route = &services.iter().find(|spec| spec.job.is_none()).unwrap().route;
    assert_eq!((route.maintenance, route.timeout), (true, "20s".parse().ok()));
    assert_eq!(route.maintenance_page.as_deref(), Some("<p>\n  $5 ${OFF}\n"));
    assert_ne!(services.iter().find_map(|spec| spec.job.as_ref()).unwrap().timeout, route.timeout);
    assert_has(&with_page(&"a".repeat(40_000)).map(drop).unwrap_err(), &["away.html has 40000 bytes"]);
    assert_has(&refuse(&text.replace("{file: away.html}", "./away.html")), &["{file: PATH}"]);
}

#[test]
fn a_routed_port_on_loopback_does_not_pin_the_project() {
    let text = "services: {web: {image: web, volumes: [/rows], ports: ['127.0.0.1:8000:80']}}
x-quorate: {host: a.example, copies: 1, max_loss: 5m}";
    assert!(!is_pinned(&import_text(text)));
}

#[test]
fn a_deployed_service_keeps_its_ports_and_a_new_one_gets_private_ones() {
    let write = |keys: &str| format!("services: {{web: {{image: web, ports: ['8080:80'], {keys}}}}}");
    let text = write("expose: [80, 9000], x-quorate: {host: a.example}");
    let list_ports = |deployed: &[ServiceSpec]| {
        let imported = import_again(&[("compose.yaml", text.as_str())], deployed);
        let ports = find_spec(&imported, "web").workload.host_ports();
        Vec::from_iter(ports.into_iter().map(|port| (port.host, port.container)))
    };
    assert_eq!(list_ports(&[]), [(0, 80), (0, 9000)]);
    assert_eq!(list_ports(&import_text(&text).services), [(0, 80), (0, 9000)]);
    let earlier = import_text(&write("x-quorate: {host: a.example, listen: all}"));
    assert_eq!(list_ports(&earlier.services), [(8080, 80)]);
}

#[test]
fn a_new_port_beside_a_host_name_is_published_only_in_a_cluster_without_a_front() {
    let import = |keys: &str, deployed: &[ServiceSpec]| {
        let text = format!("services: {{web: {{image: web, {keys}}}}}");
        let level = Some(quorate_model::level::FeatureLevel::NEWEST);
        let options = ImportOptions { deployed: deployed.to_vec(), level, ..default_options() };
        try_import(&[("compose.yaml", text.as_str())], &options).unwrap()
    };
    let list_ports = |imported: &Imported| {
        Vec::from_iter(find_spec(imported, "web").workload.host_ports().into_iter().map(|port| port.host))
    };
    let keys = "ports: ['8080:80'], x-quorate: {host: a.example}";
    let open = import(keys, &[]);
    assert_eq!(list_ports(&open), [8080]);
    assert_has(&describe(&open.notes), &["the cluster has no front", "expose: [80]"]);
    assert_eq!(list_ports(&import(&keys.replace("8080", "8081"), &open.services)), [8081]);
    assert_eq!(list_ports(&import(&keys.replace("8080", "127.0.0.1:8080"), &[])), [0, 8080]);
    assert_eq!(list_ports(&import(&keys.replace('}', ", basic_auth: users}"), &[])), [0]);

    for front in [
        "front: {role: every_node}",
        "spec: {command: [proxy]}\nconfigs: [{name: routes, template: true, text: '{{ services.a.labels.host }}'}]",
    ] {
        let front = parse_services(&format!("name: front\n{front}"), &SpecDefaults::default()).unwrap();
        let private = import(keys, &front);
        assert_eq!(list_ports(&private), [0]);
        // Neither the arrival of a front nor its end changes a deployed port.
        assert_eq!(list_ports(&import(keys, &[front, open.services.clone()].concat())), [8080]);
        assert_eq!(list_ports(&import(keys, &private.services)), [0]);
    }
}

#[test]
fn the_ports_of_the_front_are_left_to_it() {
    let deployed =
        parse_services("name: front\nfront: {role: every_node}", &SpecDefaults::default()).unwrap();
    let text = "services:
  web: {image: web, ports: ['80:80', '443:443', '2222:22'], x-quorate: {host: a.example}}
  other: {image: other, ports: ['443:8443'], expose: [53/udp]}";
    let imported =
        try_import(&[("compose.yaml", text)], &ImportOptions { deployed, ..default_options() }).unwrap();
    let ports = find_spec(&imported, "web").workload.host_ports();
    assert_eq!(Vec::from_iter(ports.into_iter().map(|port| port.host)), [0, 2222]);
    assert_has(&describe(&imported.notes), &["the front answers", "the front has this port", "UDP port"]);
}

#[test]
fn a_wrong_key_is_refused_at_its_line() {
    for (keys, words) in [
        ("{copise: 1}", "did you mean copies?"),
        ("{max_loss: 5m}", "add copies: 1"),
        ("{address: nowhere}", "not an IP address"),
        ("{host: a.example}", "2 services publish ports"),
        ("{port: 80}", "add host"),
    ] {
        assert_has(&refuse(&format!("{SHOP}x-quorate: {keys}")), &["line 5: ", words]);
    }
}

#[test]
fn what_belongs_to_one_host_pins_the_project_with_one_note() {
    let text = "services: {a: {image: a, ports: ['127.0.0.1:80:80'], devices: [/dev/dri, /dev/net/tun],
      extra_hosts: ['up:host-gateway'], volumes: ['/srv/a:/a']}}";
    let imported = import_text(text);
    assert!(is_pinned(&imported));
    assert_has(
        &describe(&imported.notes),
        &["a port on 127.0.0.1, the device /dev/dri, host-gateway, /srv/a;"],
    );
    assert_has(&refuse(&format!("{text}\nx-quorate: {{copies: 1, max_loss: 5m}}")), &["only on n1"]);
    let floating = "services: {a: {image: a, ports: ['10.0.0.50:80:80']}}\nx-quorate: {address: 10.0.0.50}";
    assert!(!is_pinned(&import_text(floating)));
}

#[test]
fn folders_scripts_and_plain_configurations_are_shipped_but_data_are_not() {
    let beside =
        [("conf/a", "a"), ("init/a.sql", "a"), ("run.sh", "#!/bin/sh"), ("a.conf", "a"), ("acme.json", "{}")];
    for (mount, shipped) in [
        ("./conf:/conf:ro", Some("as: folder")),
        ("./init:/docker-entrypoint-initdb.d", Some("as: folder")),
        ("./run.sh:/run.sh", Some("executable: true")),
        ("./a.conf:/a.conf", Some("path: /a.conf")),
        ("./a.conf:/a.conf:rw", None),
        ("./conf:/conf", None),
        ("./acme.json:/etc/acme.json", None),
        ("./conf:/conf:ro', './conf/a:/a", None),
    ] {
        let text = format!("services: {{a: {{image: a, volumes: ['{mount}']}}}}");
        let imported = import(&[&[("compose.yaml", text.as_str())][..], &beside[..]].concat());
        assert_eq!(is_pinned(&imported), shipped.is_none(), "{mount}");
        assert_has(&imported.text, &[shipped.unwrap_or("mounts:")]);
    }
}

#[test]
fn a_deployed_mount_is_shipped_only_once_the_file_asks_for_a_failover() {
    let text = "services: {a: {image: a, ports: ['80:80'], volumes: ['./conf:/conf:ro']}}";
    let files = [("compose.yaml", text), ("conf/a", "a")];
    let pinned = try_import(&files, &ImportOptions { node: Some("n1".into()), ..default_options() }).unwrap();
    assert_eq!(import_again(&files, &pinned.services).services, pinned.services);
    let asked = format!("{text}\nx-quorate: {{address: 10.0.0.50}}");
    assert!(!is_pinned(&import_again(&[("compose.yaml", &asked), files[1]], &pinned.services)));
}

#[test]
fn a_deployed_project_keeps_its_root_and_its_node() {
    let plain = SHOP.replace("volumes: ['rows:/rows'], ", "");
    let first = import_text(&plain);
    let grown = plain.replace("services:", "services:\n  new: {image: a, restart: always}");
    let second = import_again(&[("compose.yaml", &grown)], &first.services);
    assert!(find_spec(&second, "new").relations().is_with(&find_spec(&first, "db").name));

    let two_steps = import_text("services: {a: {image: a}, b: {image: b}}");
    let shrunk = import_again(&[("compose.yaml", "services: {a: {image: a}}")], &two_steps.services);
    assert_eq!(shrunk.services[0], two_steps.services[0]);

    let files = [("compose.yaml", "services: {a: {image: a, ports: ['127.0.0.1:80:80']}}")];
    let free = try_import(&files, &ImportOptions { allows_any_node: true, ..default_options() }).unwrap();
    assert_eq!(import_again(&files, &free.services).services, free.services);
}

#[test]
fn what_needs_a_network_between_nodes_or_projects_is_named() {
    let text = "services:
  db: {image: db, restart: always, networks: [proxy]}
  agent: {image: a, deploy: {mode: global}}
networks: {proxy: {name: proxy}}";
    assert_has(
        &describe(&import_text(text).notes),
        &["does not span nodes", "other projects cannot join it"],
    );
    let replicas =
        "services:\n  db: {image: db, restart: always}\n  web: {image: a, scale: 2, ports: ['80:80']}";
    assert_has(&refuse(replicas), &["line 3: ", "2 replicas cannot share this port"]);
}
