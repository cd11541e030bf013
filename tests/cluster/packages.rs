//! The Debian package on a host with systemd: installed, replaced while services run, and removed.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_rig::unit_host;
use quorate_rig::unit_host::UnitHost;
use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::rig::quorate;

#[test]
fn an_upgrade_of_the_package_leaves_what_runs_alone() {
    let root = unit_host::root();
    let program = quorate().get_program().to_owned();
    let out = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/package.sh");
    // Compressing a debug build well would take most of this test's time.
    let quickly = [("DPKG_DEB_COMPRESSOR_LEVEL", "1"), ("GZIP", "-1")];
    let made = Command::new(script).envs(quickly).arg(out.path()).arg(&program).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let find_made = |extension: &str| {
        let mut files = std::fs::read_dir(out.path()).unwrap().flatten().map(|file| file.path());
        files.find(|file| file.extension().is_some_and(|end| end == extension)).unwrap()
    };
    let package = find_made("deb");
    holds_what_its_pages_refer_to(&find_made("gz"));

    // The host sees the program's folder as well as the package, because this build needs libraries from there.
    let host = UnitHost::begin(&root, &[Path::new(&program).parent().unwrap(), out.path()], &[]);
    let run = |arguments: &[&str]| -> Result<String, String> {
        let output = host.command().args(arguments).env("HOME", "/root").output().unwrap();
        let [said, wrong] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        if output.status.success() { Ok(said) } else { Err(format!("{arguments:?}: {said}{wrong}")) }
    };
    let done = |arguments: &[&str]| run(arguments).unwrap();
    let package = package.to_str().unwrap();
    done(&["dpkg", "--install", package]);
    let control = done(&["dpkg-deb", "--info", package, "control", "md5sums"]);
    assert!(
        control.contains("Maintainer: ") && control.contains("usr/share/doc/quorate/changelog.gz"),
        "{control}"
    );
    assert_eq!(done(&["dpkg", "--verify", "quorate"]), "");
    // needrestart evaluates its files as Perl, and matches each unit against the keys of this table.
    let exempted = r#"do "/etc/needrestart/conf.d/quorate.conf";
        while (($pattern, $restarts) = each %{$nrconf{override_rc}}) { print grep(/$pattern/, @ARGV) unless $restarts }"#;
    assert_eq!(done(&["perl", "-e", exempted, "quorate.service", "cron.service"]), "quorate.service");
    // Root's home stays closed to other accounts, and a service with its own account must still run.
    let deploy = |dir: &str| {
        let spec = "name: own\\nspec: {command: [sleep, 600], user: nobody}\\n";
        let line = format!("printf '{spec}' | quorate {dir} deploy --wait -f -");
        await_some("the service runs", || run(&["sh", "-c", &line]));
        assert_eq!(done(&["stat", "-c", "%a", "/root"]).trim(), "700");
    };
    shows_its_demo(host.command().arg("quorate"), || deploy("--data-dir ~/.local/state/quorate/demo"));
    let shell = ["systemd-run", "--wait", "--pipe", "--quiet", "-p", "KillMode=process", "-E", "HOME=/root"];
    let init = |options: &[&str]| -> Value {
        let line = [&shell[..], &["quorate", "init", "-o", "json", "--name", "n1"], options].concat();
        serde_json::from_str(&done(&line)).unwrap()
    };
    assert_eq!(init(&["--address", "127.0.0.1"])["installed"], true);
    let moved = init(&["--address", "127.0.0.2", "--label", "zone=a"]);
    assert_eq!(moved["address"], "127.0.0.2:7000");
    let main_pid = done(&["systemctl", "show", "--value", "-p", "MainPID", "quorate"]);
    assert_eq!(main_pid.trim(), moved["pid"].to_string(), "systemd runs the node");
    assert!(done(&["cat", moved["file"].as_str().unwrap()]).contains("zone"));
    for forgetful in ["status", "init", "--read-only"] {
        let as_nobody = ["setpriv", "--reuid=65534", "env", "-u", "XDG_STATE_HOME", "HOME=/tmp", "quorate"];
        let said = run(&[&as_nobody[..], &[forgetful]].concat()).unwrap_err();
        assert!(said.contains("with sudo"), "{said}");
    }
    done(&["systemctl", "stop", "quorate"]);
    let said = run(&["quorate", "status"]).unwrap_err();
    assert!(said.contains("sudo systemctl start quorate"), "{said}");
    done(&["quorate", "install"]);
    deploy("");
    // A node that has just restarted may not be able to answer yet.
    let first = |list: &str| -> Result<Value, String> {
        let all: Value = serde_json::from_str(&run(&["quorate", "-o", "json", list])?).unwrap();
        Ok(all["items"][0].clone())
    };
    let before = first("instances").unwrap();
    let node_before = first("nodes").unwrap();

    done(&["sh", "-c", "printf '#!/bin/sh\\nexit 101\\n' | install /dev/stdin /usr/sbin/policy-rc.d"]);
    let said = done(&["/var/lib/dpkg/info/quorate.postinst", "configure", "0.1.0"]);
    assert!(said.contains("policy-rc.d forbids a restart"), "{said}");
    assert_eq!(first("nodes").unwrap()["pid"], node_before["pid"]);
    done(&["rm", "/usr/sbin/policy-rc.d"]);

    let older = pack_older_release(out.path());
    let said = run(&["dpkg", "--install", &older]).unwrap_err();
    assert!(said.contains("cannot go back to 0.12.0"), "{said}");
    assert!(done(&["dpkg", "--status", "quorate"]).contains("install ok installed"));
    assert_eq!(done(&["dpkg", "--verify", "quorate"]), "");
    assert_eq!(first("nodes").unwrap()["pid"], node_before["pid"]);

    // The unit is now as release 0.8 left it, and an administrator has edited it.
    let edit = "cd /etc/systemd/system && rm -r quorate*.d && sed -i 's/^RestartSec=1/RestartSec=2/' quorate.service";
    done(&["sh", "-c", &format!("{edit} && systemctl daemon-reload")]);
    let show = |unit: &str, property: &str| done(&["systemctl", "show", "--value", "-p", property, unit]);
    assert!(!show("quorate", "After").contains("docker.service"));

    done(&["dpkg", "--install", package]);
    assert!(show("quorate", "After").contains("docker.service"));
    assert!(show("quorate", "RequiresMountsFor").contains("/var/lib/quorate/"));
    assert_eq!([show("quorate", "CPUWeight"), show("quorate", "IOWeight")], ["500\n"; 2]);
    assert_eq!(show("quorate", "RestartUSec"), "2s\n");
    for slice in ["quorate.slice", "quorate-0123-web.0.slice"] {
        assert!(
            !show(slice, "Conflicts").contains("shutdown.target"),
            "a shutdown would stop {slice} at once"
        );
    }
    await_some("the new node runs what the old one ran", || {
        let now = first("instances")?;
        let node = first("nodes")?;
        let runs_on = now["state"] == "running" && now["pid"] == before["pid"];
        if runs_on && node["pid"] != node_before["pid"] { Ok(()) } else { Err(format!("{now} {node}")) }
    });

    // A stopped node may go back, so that the older release can restore its snapshot.
    done(&["systemctl", "stop", "quorate"]);
    done(&["dpkg", "--install", &older]);
    done(&["dpkg", "--install", package]);
    done(&["systemctl", "start", "quorate"]);
    await_some("the node answers", || first("nodes"));

    let removed = done(&["dpkg", "--remove", "quorate"]);
    assert!(removed.contains("stay in /var/lib/quorate/node"), "{removed}");
    done(&["test", "!", "-e", "/var/lib/quorate/node/guard/socket"]);
    let left = host.command().args(["systemctl", "cat", "quorate"]).output().unwrap();
    assert!(!left.status.success(), "its unit is left");
    assert_eq!(done(&["find", "/etc/systemd/system", "-name", "*quorate*"]), "");
}

/// Makes a package that dpkg treats like that of 0.12: its prerm accepts a failed upgrade, and it has no postrm.
fn pack_older_release(folder: &Path) -> String {
    let script = r"umask 022
        mkdir -p older/DEBIAN older/usr/bin
        printf 'Package: quorate\nVersion: 0.12.0\nArchitecture: all\nMaintainer: -\nDescription: -\n' >older/DEBIAN/control
        echo '#!/bin/sh' | tee older/DEBIAN/prerm >older/usr/bin/quorate
        chmod +x older/DEBIAN/prerm older/usr/bin/quorate
        dpkg-deb --build older";
    assert!(Command::new("sh").args(["-ec", script]).current_dir(folder).status().unwrap().success());
    folder.join("older.deb").display().to_string()
}

/// Checks the tar.gz, which has the same files as the Debian package and a note on where to put them.
fn holds_what_its_pages_refer_to(archive: &Path) {
    let unpacked = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--strip-components=1", "--exclude=bin", "-xzf"]).arg(archive).current_dir(unpacked.path());
    assert!(tar.status().unwrap().success());
    assert!(unpacked.path().join("INSTALL").is_file());

    let top = unpacked.path().join("share/doc/quorate");
    for named in ["sdk/python/quorate/client.py", "proto/quorate.proto", "configs/reference.yaml"] {
        assert!(top.join(named).is_file(), "{named} is missing");
    }
    for folder in [top.join("docs"), top.join("docs/guides"), top.join("docs/dev"), top] {
        let files = std::fs::read_dir(&folder).unwrap().map(|file| file.unwrap().path());
        for page in files.filter(|file| file.extension().is_some_and(|end| end == "md")) {
            for link in std::fs::read_to_string(&page).unwrap().split("](").skip(1) {
                let target = link.split([')', '#']).next().unwrap();
                let is_there = target.contains("://") || folder.join(target).exists();
                assert!(is_there, "{} links to {target}, which is not in the package", page.display());
            }
        }
    }
}

/// Checks that the demo starts on a host that has only the package, and exits when its standard input is closed.
fn shows_its_demo(quorate: &mut Command, meanwhile: impl FnOnce()) {
    let demo = quorate.args(["demo", "--headless"]).current_dir("/").env("HOME", "/root");
    let mut demo = demo.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(demo.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let told: Value = serde_json::from_str(&line).unwrap();
    let names = told["services"].as_array().unwrap().iter().map(|service| &service["name"]);
    assert!(names.count() > 2 && told["nodes"].as_array().unwrap().len() == 3, "{told}");
    meanwhile();
    drop(demo.stdin.take());
    assert!(demo.wait().unwrap().success());
}
