//! Only an installed node changes its host unasked, and uninstalling it undoes that.

use quorate_rig::unit_host::{self, UnitHost};
use quorate_rig::wait::await_some;

use crate::partition::hosts::choose_program;
use crate::partition::lab::Lab;

#[test]
fn names_come_with_the_unit_and_go_with_it() {
    let lab = Lab::new(1);
    let root = unit_host::root();
    let program = choose_program();
    let quorate = program.display();
    let folder = program.parent().unwrap();
    let host = lab.within(0, || UnitHost::begin(&root, &[folder], &["NETWORK", "PROGRAMS"]));
    let shell = |line: &str| {
        let mut command = host.command();
        command.args([
            "systemd-run",
            "--wait",
            "--pipe",
            "--quiet",
            "-p",
            "KillMode=process",
            "-E",
            "HOME=/root",
        ]);
        let output = command.args(["sh", "-ec", line]).output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() { Ok(said) } else { Err(said + &String::from_utf8_lossy(&output.stderr)) }
    };
    let read_setup = || shell("nft list ruleset; ip route; cat /etc/hosts").unwrap();
    // The host's /usr is read-only.
    shell("mount -t tmpfs own /usr/local/bin; echo 127.0.0.1 localhost >/etc/hosts; echo hello >/opt/index.html").unwrap();
    let before = read_setup();

    shell(&format!("{quorate} init --no-install --name n1 --interface mgmt")).unwrap();
    let web =
        "{name: web, health: {min_uptime: 0s}, spec: {command: [busybox, httpd, -f, -h, /opt], port: 80}}";
    await_some("it is deployed", || shell(&format!("echo '{web}' | {quorate} deploy --wait -f -")));
    assert_eq!(read_setup(), before);

    shell(&format!("{quorate} install")).unwrap();
    let answer =
        await_some("the name works", || shell("timeout 5 busybox wget -qO- http://web.quorate.internal/"));
    assert_eq!(answer, "hello\n");
    shell(&format!("{quorate} uninstall")).unwrap();
    assert_eq!(read_setup(), before);
}
