//! Templates over the catalogue, and instances that are withdrawn from it, on a real node.

use quorate_rig::wait::await_some;

use crate::cluster::rig::Cluster;

/// Copies its file to `loaded` when it starts, and at each SIGHUP.
const READER: &str = r#"name: reader
spec: {command: [sh, -c, 'trap "cp peers loaded" HUP; cp peers loaded; while :; do sleep 0.1; done']}
health: {exec: {command: [test, -e, loaded]}, interval: 200ms, timeout: 20s}
configs: [{name: peers, template: true, signal: SIGHUP, check: [sh, -c, '! grep bad "$0"']}]
"#;

const WEB: &str = r#"name: web
replicas: 2
labels: {team: "a\nb"}
spec: {command: [sh, -c, 'echo $PORT_ADMIN > port; exec sleep 600'], ports: {http: auto, admin: auto}}
health: {exec: {command: [test, -s, port]}, interval: 200ms, timeout: 20s, on_failure: withdraw}
restart: {backoff: 10ms..10ms}
"#;

const PEERS: &str =
    "{{ services.web.labels.team }}{% for it in services.web.endpoints %}+{{ it.ports.admin }}{% endfor %}";

#[test]
fn a_file_follows_the_catalogue_and_a_bad_one_is_never_put_in_place() {
    let mut cluster = Cluster::prepared(1);
    // Instances have to outlive a restart of the node, also on a busy machine.
    cluster.members[0].timing = "heartbeat: {interval: 250ms, timeout: 60s}\nservice: {min_uptime: 0s}\n";
    let mut cluster = cluster.also(0, "").form();
    let folder = cluster.data(0).join("instances");
    let read = |file: &str| std::fs::read_to_string(folder.join(file)).unwrap_or_default().trim().to_owned();
    let await_loaded = |text: &str| {
        await_some(text, || {
            (read("reader.0/loaded") == text).then_some(()).ok_or_else(|| read("reader.0/loaded"))
        });
    };
    let put = |cluster: &Cluster, options: &str, text: &str| {
        cluster.write_text("body", text);
        cluster.expect_text(&format!("config put peers -f body{options}"), "put peers");
    };
    put(&cluster, "", PEERS);
    cluster.deploy(0, READER);
    cluster.await_text("why reader", "configs: peers: line 1 of the template: undefined value");
    cluster.write_text("web.yaml", WEB);
    cluster.expect_text("deploy -f web.yaml --wait", "deployed");
    let [first, second] = ["web.0/port", "web.1/port"].map(read);
    let both = format!("a%0Ab+{first}+{second}");
    await_loaded(&both);
    cluster.expect_text("catalogue web", &format!("admin={first}"));

    let pid = cluster.running(0, "web", 2)[0]["pid"].as_u64().unwrap();
    std::fs::remove_file(folder.join("web.0/port")).unwrap();
    await_loaded(&format!("a%0Ab+{second}"));
    cluster.await_text("why web/0", "is not restarted (health.on_failure: withdraw)");
    cluster.kill(0);
    std::fs::write(folder.join("web.0/port"), &first).unwrap();
    cluster.start(0, &[]);
    await_loaded(&both);
    assert_eq!(cluster.running(0, "web", 2)[0]["pid"], pid);

    for (text, words) in [
        (
            "bad line",
            "reader/0 keeps its previous peers: the new file fails its check: sh ended with 1: bad line",
        ),
        ("\n{{ typo }}", "line 2 of the template"),
        ("{{ 'a\nb' | indent(2000000000) }}", "too much memory"),
    ] {
        put(&cluster, "", text);
        cluster.await_text("why reader", words);
        assert_eq!(read("reader.0/peers"), both);
    }
    cluster.await_text("services", "degraded");
    put(&cluster, " --secret", "bad hush");
    assert!(!cluster.await_text("why reader", "the error is hidden").contains("hush"));
    put(&cluster, "", "{{ instance.id }}");
    await_loaded("reader/0");
    await_some("the error is gone", || {
        let said = cluster.await_success("why reader");
        if said.contains("keeps its previous") { Err(said) } else { Ok(()) }
    });

    // The label of another service now fails the check of every template that has worked.
    put(&cluster, "", "{{ services.web.labels.team }}");
    cluster.expect_text("restart reader --wait", "");
    await_loaded("a%0Ab");
    cluster.deploy(0, &WEB.replace(r"a\nb", "bad"));
    cluster.await_text("why reader", "the new file fails its check");
    std::fs::remove_file(folder.join("reader.0/loaded")).unwrap();
    await_loaded("a%0Ab");
}
