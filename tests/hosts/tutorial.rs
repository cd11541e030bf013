//! Types the lines of `tutorial.md`, which lies beside this file, on three hosts from an ordinary account that has sudo.
//! The Compose stack then loses one host, loses all of them, and comes back with the same certificate.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_host::system::wall_now;
use quorate_rig::parts::require;
use quorate_rig::wait::{await_some, await_within};

use super::fleet::{DATA_DIR, Fleet, HOSTS};
use super::host::{Host, SHARED};
use crate::partition::authority::{directory_url, run_outside, start_authority};

const PAGE: &str = include_str!("tutorial.md");
const COMPOSE_PART: &str = "\n## A Compose stack";
const RECOVERY_PART: &str = "\n## After all hosts are lost\n";
const REBUILD_TIME: Duration = Duration::from_secs(180);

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
echo '127.0.0.1 shop.example' >>/etc/hosts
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
# As from a registry, every host gets the very same image.
[ -e "$0/busybox.tar" ] || { tar -c . | docker import - busybox; docker save busybox >"$0/busybox.tar"; }
docker load <"$0/busybox.tar"
"#;

struct TypedLine<'a> {
    at: usize,
    command: &'a str,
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
            typed.extend(lines.lines().map(|command| TypedLine { at, command }));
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
    add_reader(&fleet, files);
    fleet
}

fn add_reader(fleet: &Fleet, files: &[(&str, &str)]) {
    let paths = Vec::from_iter(files.iter().map(|(name, text)| fleet.share(name, text)));
    let paths = Vec::from_iter(paths.iter().map(String::as_str));
    for host in &fleet.hosts {
        host.done(&[&["sh", "-ec", PREPARE_HOST, SHARED][..], &paths].concat());
    }
}

fn prepare_for_compose(fleet: &Fleet) {
    for host in &fleet.hosts {
        host.done(&["sh", "-ec", PREPARE_FOR_COMPOSE, SHARED]);
    }
}

fn follow(fleet: &Fleet, lines: &[TypedLine<'_>]) {
    let mut join = String::new();
    for line in lines {
        let command = match line.command {
            "sudo quorate join TOKEN" => join.as_str(),
            // The hosts reach no archive. They have the programs of this machine instead.
            apt if apt.starts_with("sudo apt ") && apt.ends_with(".deb") => "sudo dpkg -i quorate_*.deb",
            command => command,
        };
        println!("{}$ {command}", fleet.hosts[line.at].name);
        let outcome = type_line(&fleet.hosts[line.at], command);
        let said = outcome.unwrap_or_else(|said| panic!("{said}"));
        println!("{said}");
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

/// Cuts the power of the stack's host, and checks that the page stays the same. Returns that host.
fn outlive_host(fleet: &mut Fleet, curl: &str) -> usize {
    let page = type_line(&fleet.hosts[0], curl).unwrap();
    let now = wall_now().0;
    let home = await_some("every folder has a new standby copy", || {
        let rows = fleet.list(0, "state")?;
        let are_copied = rows.iter().all(|row| row["standbys"][0]["taken_at"].as_u64() > Some(now));
        let stack = rows.iter().find(|row| are_copied && row["service"] == "shop.stack");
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

/// Returns the rest of the page after this heading, with the lab's repository and authority.
fn adapt_to_lab(heading: &str) -> String {
    let part = PAGE.split_once(heading).unwrap().1;
    let part = part.replace("s3:https://s3.example.org/shop", &format!("{SHARED}/backups"));
    part.replace("recipe caddy", &format!("recipe caddy --acme-ca {}", directory_url()))
}

/// The test can wait neither a minute for a standby copy, nor a day for a backup.
fn shorten_intervals(page: &str) -> String {
    let page = page.replace("  copies: 1\n", "  copies: 1\n  every: 5s\n");
    page.replace("settings set ", "settings set backup.schedule='@every 15s' ")
}

/// Adds rows to the page in the stack's volume, and waits until they and the certificate are in backups.
fn add_rows_and_await_backups(fleet: &Fleet, at: usize) {
    let file = format!("{DATA_DIR}/instances/shop.stack.0/volumes/pages/index.html");
    let home = await_some("the stack has a host", || {
        let state = fleet.json(at, &["state", "shop.stack/0"])?;
        state["items"][0]["node"]
            .as_str()
            .and_then(|name| fleet.find_host(name))
            .ok_or_else(|| state.to_string())
    });
    fleet.hosts[home].done(&["sh", "-c", r#"seq -f 'order %g' 1000 >>"$0""#, &file]);
    let now = wall_now().0;
    for instance in ["shop.stack/0", "front-issuer/0"] {
        await_some(&format!("{instance} has a new backup"), || {
            let state = fleet.json(at, &["state", instance])?;
            let newest = state["items"][0]["backups"]["backups"][0]["at"].as_u64();
            if newest > Some(now) { Ok(()) } else { Err(state.to_string()) }
        });
    }
}

/// Returns the serial number and the fingerprint of the certificate that a client gets.
fn read_certificate(host: &Host) -> String {
    let line =
        "openssl s_client -connect shop.example:443 </dev/null | openssl x509 -noout -serial -fingerprint";
    type_line(host, line).unwrap()
}

/// A reader who has left Debian's own Caddy switched on learns the remedy.
fn provoke_port_conflict(fleet: &Fleet) {
    for host in &fleet.hosts {
        host.done(&["systemctl", "enable", "--now", "caddy"]);
    }
    fleet.hosts[0].done(&["quorate", "restart", "front"]);
    await_some("the front names the unit", || {
        let why = fleet.hosts[0].run(&["quorate", "why", "front"])?;
        if why.contains("systemctl disable --now caddy") { Ok(()) } else { Err(why) }
    });
}

#[test]
fn thirteen_lines_lead_to_a_compose_stack_and_bring_it_back_after_all_hosts_are_wiped() {
    let page = shorten_intervals(&adapt_to_lab(COMPOSE_PART));
    let lines = list_lines(&page);
    let first_look = lines.iter().position(|line| line.command.starts_with("curl ")).unwrap();
    assert_eq!(first_look, 13);
    let recovery = adapt_to_lab(RECOVERY_PART).replace("--env-file", "--confirm quorate --env-file");
    let recovery = list_lines(recovery.split("\n## ").next().unwrap());
    assert_eq!(recovery.len(), 9);
    let files =
        [("backup.env", list_blocks(&page, "ini")[0]), ("compose.yaml", list_blocks(&page, "yaml")[0])];
    let mut fleet = prepare_hosts(&files);
    let authority = start_authority(&fleet.lab, &fleet.shared(""), Duration::from_secs(86_400));
    fleet.share("root.pem", &authority.root);
    let set_record = r#"curl -sSf --noproxy '*' -d '{"ip": "10.61.1.2"}' 127.0.0.1:8055/set-default-ipv4"#;
    run_outside(&fleet.lab, &fleet.shared(""), set_record).unwrap();
    prepare_for_compose(&fleet);
    follow(&fleet, &lines);
    let published = String::from_iter(
        fleet.hosts.iter().map(|host| host.done(&["ss", "-Hltn", "sport ge :20000 and sport lt :30000"])),
    );
    assert!(
        published.contains("10.61.1.") && !published.contains("0.0.0.0:2"),
        "a back end is public: {published}"
    );
    let curl = lines[first_look].command;
    let served = Vec::from_iter(fleet.hosts.iter().map(|host| {
        type_line(host, curl).unwrap();
        read_certificate(host)
    }));
    assert!(served.iter().all(|certificate| *certificate == served[0]), "{served:?}");
    let alive = (outlive_host(&mut fleet, curl) + 1) % HOSTS;

    add_rows_and_await_backups(&fleet, alive);
    let rows = type_line(&fleet.hosts[alive], curl).unwrap();
    assert!(rows.ends_with("order 1000\n"), "{rows}");
    let certificate = read_certificate(&fleet.hosts[alive]);
    let orders = authority.count_orders();
    assert!(orders > 0, "Pebble's log shows no order");

    // The reader has kept only backup.env, and the repository is outside of the hosts.
    fleet.wipe();
    add_reader(&fleet, &files[..1]);
    prepare_for_compose(&fleet);
    let began = Instant::now();
    follow(&fleet, &recovery);
    let ask = || type_line(&fleet.hosts[0], "curl -fsS -m 2 https://shop.example/");
    assert_eq!(await_within(REBUILD_TIME, "the page is back", ask), rows);
    println!("the rows were back after {:.1?}, with\n{certificate}", began.elapsed());
    assert_eq!(read_certificate(&fleet.hosts[0]), certificate);
    fleet.await_nodes();
    await_some("the new cluster needs no operator", || {
        let alerts = fleet.list(0, "alerts")?;
        if alerts.is_empty() { Ok(()) } else { Err(format!("{alerts:?}")) }
    });
    assert_eq!(authority.count_orders(), orders);

    provoke_port_conflict(&fleet);
}
