//! Steps for a site with a front on every node: wildcards, trusted proxies, timeouts, maintenance and the access log.

use std::fs;
use std::time::Duration;

use quorate_rig::wait::{await_some, await_within};
use serde_json::{Value, json};

use crate::partition::authority::OUTSIDE;
use crate::partition::https::{deploy_text, print_front};
use crate::partition::https_visitors::{VISITED, ask, await_answer, read_last_page, read_page};
use crate::partition::lab::address;
use crate::partition::rig::Cluster;

const TENANT: &str = "https://ann.tenants.example";
const PAGE: &str = "<h1>Back at noon</h1>";
const APPLICATION: &str = r#"
import http.server, json, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(60 if self.path == "/slow" else 0)
        self.send_response(200)
        self.end_headers()
        names = ["Host", "X-Real-IP", "X-Forwarded-For"]
        self.wfile.write(json.dumps({"pid": os.getpid(), **{name: self.headers[name] for name in names}}).encode())
http.server.ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"#;

fn describe_tenants(route: &Value) -> String {
    let file = json!({
        "name": "tenants",
        "labels": {"host": "*.tenants.example"},
        "route": route,
        "spec": {"command": ["python3", "-c", APPLICATION], "port": "auto"},
        "health": {"tcp": {}},
    });
    format!("{file}\n")
}

/// Returns all that the dry run of this file prints.
pub(super) fn plan_text(cluster: &Cluster, text: &str) -> String {
    let file = cluster.dir.path().join("planned.yaml");
    fs::write(&file, text).unwrap();
    let output = cluster.run(0, &["deploy", "--dry-run", "-f", file.to_str().unwrap()]);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn store_certificate(cluster: &Cluster, days: u32) {
    let script = format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=tenants-{days} -days {days} \
         -addext 'subjectAltName=DNS:*.tenants.example' -keyout own.key -out own.crt && \
         cat own.crt own.key >own.pem && cat own.crt >>root.pem"
    );
    cluster.run_script(OUTSIDE, &script);
    let bundle = cluster.dir.path().join("own.pem");
    cluster.done(0, &["config", "put", "own", "--secret", "-f", bundle.to_str().unwrap()]);
}

fn read_expiry(cluster: &Cluster) -> String {
    let words = "*.tenants.example is valid until";
    let said = cluster.await_output(0, &["why", "front"], words);
    said.split_once(words).unwrap().1.split_whitespace().next().unwrap().to_owned()
}

fn check_wildcard(cluster: &Cluster) {
    let uncovered = "has no certificate for it";
    let tenants = describe_tenants(&json!({"timeout": "1s", "maintenance_page": PAGE}));
    assert!(plan_text(cluster, &tenants).contains(uncovered));
    deploy_text(cluster, &tenants);
    cluster.await_output(0, &["why", "front"], "*.tenants.example has no certificate");

    store_certificate(cluster, 30);
    let front = print_front(cluster, &["--certificate", "own"]);
    assert!(!plan_text(cluster, &front).contains(uncovered));
    deploy_text(cluster, &front);
    await_answer(cluster, VISITED, TENANT, "200");
    assert_eq!(read_page(cluster, TENANT)["Host"], "ann.tenants.example");
    assert_eq!(ask(cluster, VISITED, "http://ann.tenants.example"), "308");
    assert_ne!(ask(cluster, VISITED, &format!("-H 'Host: a.b.tenants.example' {TENANT}")), "200");

    // Without a change, a node asks its front only once a minute.
    let first = read_expiry(cluster);
    store_certificate(cluster, 20);
    await_within(Duration::from_secs(25), "a replaced certificate is reported", || {
        let expiry = read_expiry(cluster);
        if expiry < first { Ok(()) } else { Err(expiry) }
    });
}

fn check_trusted_proxy(cluster: &Cluster) {
    let outside = address(OUTSIDE, 0).to_string();
    let request = format!("-H 'X-Forwarded-For: 192.0.2.1, 192.0.2.2, 198.51.100.9' {TENANT}");
    assert_eq!(read_page(cluster, &request)["X-Real-IP"], outside);
    let trusted = format!("{outside},198.51.100.0/24");
    deploy_text(cluster, &print_front(cluster, &["--certificate", "own", "--trusted-proxy", &trusted]));
    await_some("the front believes the proxy", || {
        // The first trusted proxy makes Caddy reload, which may reset a connection. Curl's codes are for a reset during the
        // handshake and after it.
        let answer = ask(cluster, VISITED, &request);
        if ["000 exit 35", "000 exit 56"].contains(&answer.as_str()) {
            return Err(answer);
        }
        assert_eq!(answer, "200");
        let page = read_last_page(cluster);
        let is_believed = page["X-Real-IP"] == "192.0.2.2" && page["X-Forwarded-For"] == "192.0.2.2";
        if is_believed { Ok(()) } else { Err(page.to_string()) }
    });
}

fn check_maintenance(cluster: &Cluster) {
    let pid = read_page(cluster, TENANT)["pid"].clone();
    deploy_text(cluster, &describe_tenants(&json!({"maintenance": true, "maintenance_page": PAGE})));
    await_answer(cluster, VISITED, TENANT, "503");
    assert_eq!(fs::read_to_string(cluster.dir.path().join("page")).unwrap(), PAGE);
    assert!(ask(cluster, VISITED, &format!("-D - {TENANT}")).to_lowercase().contains("retry-after: "));
    assert_eq!(read_page(cluster, &format!("-A quorate-probe {TENANT}"))["pid"], pid);
    cluster.await_output(0, &["status"], "tenants is in maintenance");

    deploy_text(cluster, &describe_tenants(&json!({"maintenance_page": PAGE})));
    await_answer(cluster, VISITED, TENANT, "200");
    assert_eq!(read_page(cluster, TENANT)["pid"], pid);
    cluster.done(0, &["stop", "tenants"]);
    await_answer(cluster, VISITED, TENANT, "503");
    assert_eq!(fs::read_to_string(cluster.dir.path().join("page")).unwrap(), PAGE);
}

fn check_access_log(cluster: &Cluster) {
    for (at, page) in [(1, "one"), (0, "two"), (VISITED, "three")] {
        let request = format!("-u ann:hush -b id=hush '{TENANT}/visit/{page}?hush'");
        await_answer(cluster, at, &request, "200");
    }
    let read = ["logs", "tenants", "--access", "--since", "10m"];
    let log = await_some("all fronts have written their lines", || {
        let log = String::from_utf8(cluster.run(0, &read).stdout).unwrap();
        let answered = log.lines().filter(|line| line.contains(" 200 "));
        let pages = answered.filter_map(|line| line.split_once("/visit/")?.1.split(' ').next());
        if pages.eq(["one", "two", "three"]) { Ok(log) } else { Err(log) }
    });
    assert!(log.contains("/slow 504 ") && !log.contains("hush") && !log.contains("shop.example"), "{log}");
}

pub(super) fn check_route_keys(cluster: &Cluster) {
    check_wildcard(cluster);
    assert_eq!(ask(cluster, VISITED, &format!("-m 10 {TENANT}/slow")), "504");
    check_access_log(cluster);
    check_trusted_proxy(cluster);
    check_maintenance(cluster);
}
