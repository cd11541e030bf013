//! Follows docs/tutorial.md as its reader does, from an ordinary account that has sudo. The short form only reads the
//! page, and QUORATE_TUTORIAL=1 also types its commands on the hosts.
//!
//! The first line of a block of commands names its hosts, and a comment after a command is what that command prints.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_host::system::wall_now;
use quorate_rig::parts::require;
use quorate_rig::wait::await_some;

use super::fleet::{Fleet, HOSTS};
use super::host::{Host, SHARED};
use crate::partition::authority::{directory_url, start_authority};
use crate::partition::postgres::PROGRAMS;
use crate::partition::rig::setting;

const PAGE: &str = include_str!("../../docs/tutorial.md");
const COMPOSE_PART: &str = "\n## A Compose stack";
const REBOOT: &str = "sudo systemctl reboot";

/// Makes the reader's account, and what Debian's installer and the package of sudo would have written.
const PREPARE_HOST: &str = r#"
useradd --create-home --shell /bin/bash ann
printf 'Defaults env_reset, secure_path="/usr/sbin:/usr/bin:/sbin:/bin"\nann ALL=(ALL) NOPASSWD: ALL\n' >/etc/sudoers
chmod 440 /etc/sudoers
printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$(cat /etc/hostname)" >/etc/hosts
install -o ann -m 644 "$0"/quorate_*.deb "$@" /home/ann/
"#;

/// Stands in for what the packages of Caddy and Docker set up, a registry, a DNS record and a trusted authority.
const PREPARE_FOR_COMPOSE: &str = r#"
useradd --system --user-group caddy
mkdir -p /etc/caddy /etc/ssl/certs /tmp/image/bin "$0/backups"
echo :80 >/etc/caddy/Caddyfile
systemctl enable --now caddy
cat "$0/pebble.pem" "$0/root.pem" >/etc/ssl/certs/ca-certificates.crt
echo '10.61.1.50 shop.example' >>/etc/hosts
cat >/etc/systemd/system/docker.service <<UNIT
[Service]
Type=notify
Delegate=yes
KillMode=process
ExecStart=/usr/bin/env dockerd --storage-driver vfs --iptables=false --ip-forward=false --exec-opt native.cgroupdriver=cgroupfs
UNIT
systemctl daemon-reload && systemctl start docker
cd /tmp/image && cp /bin/busybox bin/
for program in sh date httpd; do ln -s busybox "bin/$program"; done
tar -c . | docker import - busybox
"#;

struct TypedLine<'a> {
    at: usize,
    command: &'a str,
    printed: Option<&'a str>,
}

fn list_blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let blocks = page.split("```").skip(1).step_by(2);
    blocks.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

fn list_lines(page: &str) -> Vec<TypedLine<'_>> {
    let mut typed = Vec::new();
    for block in list_blocks(page, "sh") {
        let (head, lines) = block.split_once('\n').unwrap();
        let hosts = Vec::from_iter((0..HOSTS).filter(|at| head.contains(&format!("n{}", at + 1))));
        assert!(head.starts_with("# on ") && !hosts.is_empty(), "this block names no host: {block}");
        for at in hosts {
            typed.extend(lines.lines().map(|line| match line.split_once(" # ") {
                Some((command, printed)) => TypedLine { at, command: command.trim(), printed: Some(printed) },
                None => TypedLine { at, command: line, printed: None },
            }));
        }
    }
    typed
}

/// Runs a line as in ann's login shell, whose end leaves background processes alone.
fn type_line(host: &Host, line: &str) -> Result<String, String> {
    let unit = ["systemd-run", "--wait", "--pipe", "--quiet", "-p", "KillMode=process"];
    let account = ["--uid", "ann", "-p", "WorkingDirectory=/home/ann"];
    host.run(&[&unit[..], &account, &["bash", "-o", "pipefail", "-c", line]].concat())
}

fn prepare_hosts(files: &[(&str, &str)]) -> Fleet {
    let needed = ["/usr/bin/sudo", "/usr/bin/curl", "/usr/lib/python3/dist-packages/psycopg2"];
    require("tutorial", needed.iter().all(|path| Path::new(path).exists()));
    let fleet = Fleet::with_empty_hosts();
    let paths = Vec::from_iter(files.iter().map(|(name, text)| fleet.share(name, text)));
    let paths = Vec::from_iter(paths.iter().map(String::as_str));
    for host in &fleet.hosts {
        host.done(&[&["sh", "-ec", PREPARE_HOST, SHARED][..], &paths].concat());
    }
    fleet
}

fn follow(fleet: &mut Fleet, lines: &[TypedLine<'_>]) {
    let mut join = String::new();
    let mut off = None;
    for line in lines {
        if off == Some(line.at) {
            off = None;
            fleet.boot(&[line.at]);
            fleet.await_nodes();
        }
        let command = match line.command {
            "sudo quorate join TOKEN" => join.as_str(),
            // The hosts reach no archive. They have the programs of this machine instead.
            apt if apt.starts_with("sudo apt ") && apt.ends_with(".deb") => "sudo dpkg -i quorate_*.deb",
            apt if apt.starts_with("sudo apt ") => continue,
            command => command,
        };
        println!("{}$ {command}", fleet.hosts[line.at].name);
        let outcome = type_line(&fleet.hosts[line.at], command);
        // The shutdown may end the command that asked for it.
        if line.command == REBOOT {
            fleet.hosts[line.at].await_off();
            off = Some(line.at);
            continue;
        }
        let said = outcome.unwrap_or_else(|said| panic!("{said}"));
        println!("{said}");
        if let Some(printed) = line.printed {
            assert_eq!(said.trim(), printed);
        }
        if let Some(printed) = said.lines().map(str::trim).find(|said| said.starts_with("sudo quorate join "))
        {
            printed.clone_into(&mut join);
        }
    }
    for forgetful in ["quorate status", "quorate init"] {
        let said = type_line(&fleet.hosts[0], forgetful).unwrap_err();
        assert!(said.contains("with sudo"), "{said}");
    }
}

#[test]
fn the_tutorial_leads_from_empty_hosts_to_an_application_that_outlives_a_reboot() {
    let page = PAGE.split_once(COMPOSE_PART).unwrap().0.replace("10.0.0.", "10.61.1.");
    let lines = list_lines(&page);
    let files = list_blocks(&page, "yaml");
    assert_eq!(files.len(), 1, "the first part has one service file");
    let after_reboot = lines.iter().skip_while(|line| line.command != REBOOT);
    assert!(after_reboot.filter_map(|line| line.printed).any(|printed| printed == "visit 2"));
    if setting("QUORATE_TUTORIAL").is_some() {
        require("postgres", Path::new(PROGRAMS).join("postgres").exists());
        follow(&mut prepare_hosts(&[("web.yaml", files[0])]), &lines);
    }
}

/// Cuts the power of the stack's host, and checks that the page stays the same. Returns that host.
fn outlive_host(fleet: &mut Fleet, curl: &str) -> usize {
    let page = type_line(&fleet.hosts[0], curl).unwrap();
    let now = wall_now().0;
    let home = await_some("every folder has a new standby copy", || {
        let rows = fleet.list(0, "state")?;
        let are_copied = rows.iter().all(|row| row["standbys"][0]["taken_at"].as_u64() > Some(now));
        let stack = rows.iter().find(|row| are_copied && row["service"] == "shop-web");
        stack.and_then(|row| fleet.find_host(row["node"].as_str()?)).ok_or_else(|| format!("{rows:?}"))
    });
    fleet.cut_power(home);
    let began = Instant::now();
    let ask = || type_line(&fleet.hosts[(home + 1) % HOSTS], "curl -fsS -m 1 https://shop.example/");
    assert_eq!(await_some("the page is back", ask), page);
    println!(
        "the same page was back {:.1?} after {} lost its power",
        began.elapsed(),
        fleet.hosts[home].name
    );
    home
}

#[test]
fn the_tutorial_leads_from_empty_hosts_to_a_compose_stack_in_twelve_lines() {
    let page = PAGE.split_once(COMPOSE_PART).unwrap().1.replace("10.0.0.", "10.61.1.");
    let page = page.replace("s3:https://s3.example.org/shop", &format!("{SHARED}/backups"));
    let page = page.replace("  copies: 1\n", "  copies: 1\n  every: 5s\n");
    let page = page.replace("recipe caddy", &format!("recipe caddy --acme-ca {}", directory_url()));
    let lines = list_lines(&page);
    let first_look = lines.iter().position(|line| line.command.starts_with("curl ")).unwrap();
    assert_eq!(first_look, 12);
    if setting("QUORATE_TUTORIAL").is_none() {
        return;
    }
    let files =
        [("backup.env", list_blocks(&page, "ini")[0]), ("compose.yaml", list_blocks(&page, "yaml")[0])];
    let mut fleet = prepare_hosts(&files);
    let authority = start_authority(&fleet.lab, &fleet.shared(""), Duration::from_secs(86_400));
    fleet.share("root.pem", &authority.root);
    for host in &fleet.hosts {
        host.done(&["sh", "-ec", PREPARE_FOR_COMPOSE, SHARED]);
    }
    follow(&mut fleet, &lines);
    let dead = outlive_host(&mut fleet, lines[first_look].command);

    // A reader who has left Debian's own Caddy switched on learns the remedy.
    let alive = [1, 2].map(|step| &fleet.hosts[(dead + step) % HOSTS]);
    for host in alive {
        host.done(&["systemctl", "enable", "--now", "caddy"]);
    }
    alive[0].done(&["quorate", "restart", "front"]);
    await_some("the front names the unit", || {
        let why = alive[0].run(&["quorate", "why", "front"])?;
        if why.contains("systemctl disable --now caddy") { Ok(()) } else { Err(why) }
    });
}
