//! Tests `encryption.required` from another host, because loopback connections are exempt.

use std::process::Command;

use quorate_rig::wait::await_some;

use crate::partition::lab::address;
use crate::partition::rig::{Cluster, quorate};

#[test]
fn a_host_that_calls_without_tls_is_turned_away_on_demand_and_named_otherwise() {
    let cluster = Cluster::formed(3);
    let host = address(0, 0);
    let secret_file = cluster.data(0).join("secret");
    let secret = std::fs::read_to_string(&secret_file).unwrap();
    let is_grpc_served = |scheme: &str| {
        let mut command = quorate();
        command
            .args(["nodes", "--endpoint", &format!("{scheme}{host}:7001"), "--secret-file"])
            .arg(&secret_file);
        cluster.lab.within(1, || command.output()).unwrap().status.success()
    };
    let http_status = |scheme: &str, path: &str, token: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "-m", "20", "-o", "/dev/null", "-w", "%{http_code}"]);
        curl.args(["--oauth2-bearer", token.trim(), "--cacert"]).arg(cluster.data(0).join("ca.pem"));
        curl.arg(format!("{scheme}://{host}:7002/{path}"));
        String::from_utf8(cluster.lab.within(1, || curl.output()).unwrap().stdout).unwrap()
    };
    let await_plain_status = |token: &str, wanted: &str| {
        await_some(wanted, || {
            let status = http_status("http", "api/v1/nodes", token);
            if status == wanted { Ok(()) } else { Err(status) }
        });
    };

    assert_eq!(http_status("http", "healthz", "none"), "200");
    cluster.done(0, &["settings", "set", "encryption.required=on"]);
    await_plain_status("none", "403");
    assert_eq!(["http", "https"].map(|scheme| http_status(scheme, "api/v1/nodes", &secret)), ["403", "200"]);
    assert_eq!(["http://", ""].map(is_grpc_served), [false, true]);
    assert_eq!(http_status("http", "healthz", "none"), "200");

    cluster.done(0, &["settings", "set", "encryption.required=off"]);
    await_plain_status(&secret, "200");
    assert!(is_grpc_served("http://"));
    await_some("the caller is named", || {
        match cluster.json(0, &["settings", "set", "encryption.required=on"]) {
            Err(refusal) if refusal.contains(&address(1, 0).to_string()) => Ok(()),
            other => {
                cluster.done(0, &["settings", "set", "encryption.required=off"]);
                Err(format!("{other:?}"))
            }
        }
    });
}
