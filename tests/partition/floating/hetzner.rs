//! `attach: hetzner` with the real `hcloud`, and a mock of the API on each host's loopback.

use std::fs;
use std::process::Command;

use quorate_host::subprocess::find_program;
use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use serde_json::json;

use super::site::{ADDRESS, Site};

const MOCK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/partition/floating/hetzner.py");

#[test]
fn the_floating_ip_follows_its_service_and_refusals_are_retried_ever_later() {
    require("hcloud", find_program("hcloud").is_some());
    let mut site = Site::without_nginx();
    let folder = site.0.dir.path().to_owned();
    // After a failure, the lab ends these with its hosts.
    let mocks = [0, 1, 2].map(|at| {
        site.0.set_environment(at, "HCLOUD_ENDPOINT", "http://127.0.0.1:8480/v1");
        site.0.lab.within(at, || Command::new(MOCK).arg(&folder).arg("8480").spawn())
    });
    for at in 0..3 {
        // A lease that expired on a busy machine would restart the instance, whose pauses would then begin again.
        site.0.edit_file(at, |text| text.replace("timeout: 2500ms", "timeout: 20s"));
    }
    site.0.form_of(&[0, 1, 2]);
    let service = json!({"address": {"ip": ADDRESS, "interface": "mgmt", "attach": "hetzner"}, "spec": {"command": ["sleep", "1000"]}});
    site.await_words(&["deploy", "-f", &site.write_service(service.clone())], "config put hcloud-token");

    let token = folder.join("token");
    fs::write(&token, "t".repeat(64) + "\r\n").unwrap();
    site.0.done(0, &["config", "put", "hcloud-token", "--secret", "-f", token.to_str().unwrap()]);
    fs::write(folder.join("locked"), "").unwrap();
    site.deploy(service);
    site.await_words(&["alerts"], "(locked)");
    let pause = await_some("three attempts were refused", || {
        let text = fs::read_to_string(folder.join("refusals")).unwrap();
        match Vec::from_iter(text.lines().flat_map(str::parse::<f64>))[..] {
            [_, second, third, ..] => Ok(third - second),
            _ => Err(text),
        }
    });
    assert!(pause >= 4.0, "{pause}");

    fs::remove_file(folder.join("locked")).unwrap();
    let target = (0..3).find(|at| !site.has_address(*at, ADDRESS)).unwrap();
    site.0.done(0, &["migrate", "web", "--to", site.0.name(target)]);
    await_some("the provider routes the address to the new host", || {
        let server = fs::read_to_string(folder.join("7")).unwrap_or_default();
        if server == (target + 1).to_string() { Ok(()) } else { Err(server) }
    });
    for mut mock in mocks.map(Result::unwrap) {
        mock.kill().unwrap();
        mock.wait().unwrap();
    }
}
