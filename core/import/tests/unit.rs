//! Tests the import of systemd units. The expected words follow systemd.service(5).

use quorate_model::spec::Workload;

use super::{assert_has, describe, import, refuse};
use crate::Imported;

fn find_command(imported: &Imported) -> &[String] {
    let Workload::Process(process) = &imported.services[0].workload else { panic!("{}", imported.text) };
    &process.command
}

#[test]
fn the_values_of_environment_files_reach_a_command_but_not_the_service_file() {
    let text = "[Service]\nEnvironmentFile=-/srv/shop/d/*.conf\nExecStart=/bin/a $PLAIN $QUOTED -p${PASS}";
    let files = [
        ("a.service", text),
        ("d/2.conf", "PASS=hunter2\nQUOTED=hunter2 'a b'"),
        ("d/1.conf", "PASS=old\nPLAIN=hunter2 -v"),
        ("d/3.conf.bak", "PASS=backup"),
    ];
    let imported = import(&files);
    let script = r#"set -f; exec '/bin/a' $PLAIN "$QUOTED_WORD_1" "$QUOTED_WORD_2" '-p'"${PASS}""#;
    assert_eq!(find_command(&imported)[2], script);
    let names = Vec::from_iter(imported.configs.iter().map(|config| config.name.as_str()));
    assert_eq!(names, ["a-1.conf", "a-2.conf", "a-arguments"]);
    assert_eq!(imported.configs[2].bytes, b"QUOTED_WORD_1='hunter2'\nQUOTED_WORD_2='a b'\n");
    assert!(!imported.text.contains("hunter2") && !describe(&imported.notes).contains("hunter2"));
}

#[test]
fn a_shell_is_used_only_for_a_limit_or_a_mask() {
    let plain = "[Service]\nEnvironment=A=b\nExecStart=/bin/a ${A}";
    assert_eq!(find_command(&import(&[("a.service", plain)])), ["/bin/a", "b"]);
    let limited = import(&[("a.service", &format!("{plain}\nLimitNOFILE=65535\nUMask=027"))]);
    assert_has(&find_command(&limited)[2], &["ulimit -n 65535 ", "; umask 0027; ", "exec '/bin/a' 'b'"]);
}

#[test]
fn a_plain_unit_becomes_a_process() {
    let text = r#"[Unit]
After=network.target
[Service]
User=ann
WorkingDirectory=~
Environment="OPTS=a 'b c'" MODE=test
EnvironmentFile=/srv/shop/defaults
ExecStartPre=-/bin/rm lock
ExecStart=/bin/old
ExecStart=
ExecStart=/bin/web $OPTS ${OPTS} x$OPTS $$1 ${MODE} %i 5%%
Restart=on-failure
RestartSec=5
TimeoutStartSec=600
TimeoutStopSec=1min 30s
MemoryMax=1073741824
CPUQuota=150%"#;
    let imported = import(&[("web@blue.service", text), ("defaults", "MODE='live'\nCOLOUR=a #b\n")]);
    let script = r#"set -f; exec '/bin/web' 'a' 'b c' 'a '\''b c'\''' 'x$OPTS' '$1' "${MODE}" 'blue' '5%'"#;
    assert_eq!(find_command(&imported), ["/bin/sh", "-c", script]);
    assert_eq!(imported.configs[0].bytes, b"COLOUR='a #b'\nMODE='live'\n");
    assert_has(
        &imported.text,
        &["name: web-blue", "working_dir: /home/ann", "|| true", r#"timeout: "10m""#, "5s..1m", "90s"],
    );
    assert_has(&imported.services[0].to_yaml(), &["memory_limit: 1024", "cpu_limit: 1.5"]);
    assert_has(&describe(&imported.notes), &["line 2: After", "are dropped: MODE"]);
    assert_has(&import(&[("a.service", "[Service]\nType=oneshot\nExecStart=/bin/a")]).text, &["job: a"]);
}

#[test]
fn a_setting_that_would_be_lost_is_refused() {
    for line in [
        "Type=forking",
        "ProtectSystem=strict",
        "ExecStop=/bin/a",
        "ExecStartPre=+/bin/a",
        "User=%u",
        "Group=other",
        "KillSignal=X",
        "MemoryMax=50%",
        "LimitNOFILE=1; true",
    ] {
        assert_has(
            &refuse(&format!("[Service]\nExecStart=/bin/a\n{line}")),
            &["line 3: ", line.split('=').next().unwrap()],
        );
    }
}
