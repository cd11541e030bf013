//! Tests the import of systemd units. The expected words follow systemd.service(5).

use super::{assert_has, describe, import, refuse};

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
    let command = r#"[/bin/web, a, "b c", "a 'b c'", "x$OPTS", "$1", live, blue, "5%"]"#;
    assert_has(
        &imported.text,
        &[
            command,
            "name: web-blue",
            "working_dir: /home/ann",
            "COLOUR: \"a #b\"",
            "|| true",
            r#"timeout: "10m""#,
            "5s..1m",
            "90s",
        ],
    );
    assert_has(&imported.services[0].to_yaml(), &["memory_limit: 1024", "cpu_limit: 1.5"]);
    assert_has(&describe(&imported.notes), &["line 2: After", "MODE is dropped"]);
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
    ] {
        assert_has(
            &refuse(&format!("[Service]\nExecStart=/bin/a\n{line}")),
            &["line 3: ", line.split('=').next().unwrap()],
        );
    }
}
