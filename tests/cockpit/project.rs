//! A Compose project that is pasted into the cockpit, and edited there.

use std::fs;
use std::process::Command;
use std::time::Duration;

use quorate_rig::wait::await_some;

use super::screen::Screen;
use crate::cluster::container::require_engine;
use crate::cluster::foreign::run_to_success;
use crate::cluster::rig::Cluster;
use crate::cluster::state_folders::Image;

const PROJECT: &str = "services:
  app:
    image: IMAGE
    pull_policy: never
    restart: always
    init: true
    network_mode: none
    environment: {WORD: '${GREETING:-default}'}
    volumes: ['rows:/rows']
    command: sh -c 'echo $$WORD >> /rows/log; exec sleep 1000'
volumes: {rows: }
";

/// Makes the image `$1`, and fills the volume `$0`.
const FILL_VOLUME: &str = r#"
mkdir -p root/bin && cp /bin/busybox root/bin/ && ln -s busybox root/bin/sh && ln -s busybox root/bin/sleep
tar -C root -c . | docker import -c 'ENV PATH=/bin' - "$1"
docker run --rm --network none -v "$0:/rows" "$1" sh -c 'echo compose >/rows/log'
"#;

struct ComposeVolume(String);

impl Drop for ComposeVolume {
    fn drop(&mut self) {
        let _ = Command::new("docker").args(["volume", "rm", &self.0]).output();
    }
}

#[test]
fn wording_a_pasted_project_gets_its_volume_and_its_variables_and_is_edited_without_its_folder() {
    require_engine();
    let name = format!("pasted{}", std::process::id());
    let image = Image(format!("localhost/quorate-test/pasted:{}", std::process::id()));
    let volume = ComposeVolume(format!("{name}_rows"));
    let home = tempfile::tempdir().unwrap();
    run_to_success(Command::new("sh").current_dir(home.path()).args([
        "-ec",
        FILL_VOLUME,
        &volume.0,
        &image.0,
    ]));
    fs::write(home.path().join(".env"), "GREETING=first\n").unwrap();
    let cluster = Cluster::formed(1);
    // A busy engine can keep the host from answering for seconds.
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    let await_log = |expected: &str| {
        await_some(expected, || {
            let file = cluster.data(0).join(format!("instances/{name}.stack.0/volumes/rows/log"));
            let log = fs::read_to_string(file).unwrap_or_default();
            if log == expected { Ok(()) } else { Err(log) }
        });
    };
    let mut screen = Screen::of(&["--data-dir", cluster.data(0).to_str().unwrap()], home.path());
    screen.shows("THIS SERVER");
    screen.press("d");
    screen.shows("NEW SERVICE");
    screen.press(&format!("\x1b[200~name: {name}\n{}\x1b[201~\x13", PROJECT.replace("IMAGE", &image.0)));
    screen.shows("as if it lay in");
    screen.confirm();
    screen.shows("ACCEPTED");
    await_log("compose\nfirst\n");

    fs::remove_file(home.path().join(".env")).unwrap();
    await_some("the release is done", || {
        let releases = cluster.json(0, &["versions", &name])?;
        if releases["current"] == 1 { Ok(()) } else { Err(releases.to_string()) }
    });
    screen.press("\r1");
    screen.until("home has the project", Duration::from_secs(60), |text| {
        !text.contains("ACCEPTED") && text.contains(&name)
    });
    screen.press(&format!(":variables {name}\r"));
    screen.shows("GREETING=first");
    screen.press("\x01\x1b[200~GREETING=second\x1b[201~\x13");
    screen.shows(&format!("DEPLOY {name}"));
    screen.confirm();
    await_log("compose\nfirst\nsecond\n");

    await_some("the edit is done", || {
        let releases = cluster.json(0, &["versions", &name])?;
        if releases["current"] == 2 { Ok(()) } else { Err(releases.to_string()) }
    });
    screen.press("\r1");
    screen.until("home is back", Duration::from_secs(60), |text| !text.contains("ACCEPTED"));
    screen.press(&format!(":config set-var {name} GREETING\r"));
    screen.shows("value of GREETING");
    screen.press("third\r");
    screen.confirm();
    await_log("compose\nfirst\nsecond\nthird\n");

    let source = format!("quorate.source.{name}");
    assert!(cluster.json(0, &["configs", &source]).is_ok());
    for list in ["configs", "events"] {
        let listed = cluster.json(0, &[list]).unwrap().to_string();
        assert!(!listed.contains(&source), "{listed}");
    }
    cluster.done(0, &["delete", &name, "--wait"]);
    await_some("the stored files are deleted", || match cluster.json(0, &["configs", &source]) {
        Ok(versions) => Err(versions.to_string()),
        Err(_) => Ok(()),
    });
}
