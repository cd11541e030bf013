//! Debian's Pebble as the certificate authority of a lab, with a name server that leads every name to the front.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use serde_json::json;

use crate::partition::lab::{Lab, address};

/// The address of the front.
pub const ADDRESS: &str = "10.61.1.50";
/// The host of the authority and the clients.
pub const OUTSIDE: usize = 3;
/// The only name that the authority cannot look up.
pub const UNKNOWN_SITE: &str = "typo.example";

/// Pebble and its name server.
pub struct Authority {
    pebble: Child,
    names: Child,
    log: PathBuf,
    /// The root of the certificates that Pebble issues, as PEM.
    pub root: String,
}

impl Authority {
    /// How many certificates have been ordered, whether or not they were issued.
    pub fn count_orders(&self) -> usize {
        fs::read_to_string(&self.log).unwrap().matches("Added order").count()
    }

    pub fn count_accounts(&self) -> usize {
        fs::read_to_string(&self.log).unwrap().matches("accounts in memory").count()
    }
}

impl Drop for Authority {
    fn drop(&mut self) {
        for child in [&mut self.pebble, &mut self.names] {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn build_command(folder: &Path, line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("exec {line}")]).current_dir(folder);
    command
}

pub fn run_outside(lab: &Lab, folder: &Path, line: &str) -> Result<String, String> {
    let mut command = build_command(folder, line);
    let output = lab.within(OUTSIDE, || command.output()).unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() { Ok(text) } else { Err(format!("{output:?}")) }
}

pub fn directory_url() -> String {
    format!("https://{}:14000/dir", address(OUTSIDE, 0))
}

/// Starts Pebble, and writes the certificate of its own server to `pebble.pem` in the folder.
pub fn start_authority(lab: &Lab, folder: &Path, lifetime: Duration) -> Authority {
    require("caddy", ["/usr/bin/caddy", "/usr/bin/pebble"].iter().all(|path| fs::exists(path).unwrap()));
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout pebble.key";
    let name = format!("-subj /CN=pebble -addext subjectAltName=IP:{}", address(OUTSIDE, 0));
    run_outside(lab, folder, &format!("openssl req -x509 {key} {name} -out pebble.pem")).unwrap();
    let config = json!({"pebble": {
        "listenAddress": "0.0.0.0:14000", "managementListenAddress": "0.0.0.0:15000",
        "certificate": "pebble.pem", "privateKey": "pebble.key",
        "httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": lifetime.as_secs(),
    }});
    fs::write(folder.join("pebble.json"), config.to_string()).unwrap();
    let spawn = |line: &str, output: Stdio| {
        let mut command = build_command(folder, line);
        // By default, Pebble delays validations and refuses some requests at random.
        command.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")]);
        command.stdout(output).stderr(Stdio::null());
        lab.within(OUTSIDE, || command.spawn()).unwrap()
    };
    let only_dns = "-defaultIPv6 '' -http01 '' -https01 '' -tlsalpn01 ''";
    let names = spawn(&format!("pebble-challtestsrv -defaultIPv4 {ADDRESS} {only_dns}"), Stdio::null());
    let log = folder.join("pebble.log");
    let pebble =
        spawn("pebble -config pebble.json -dnsserver 127.0.0.1:8053", File::create(&log).unwrap().into());
    let curl = "curl -sSf --noproxy '*'";
    let break_name = format!(r#"{curl} -d '{{"host": "{UNKNOWN_SITE}"}}' 127.0.0.1:8055/set-servfail"#);
    await_some("the name server answers", || run_outside(lab, folder, &break_name));
    let get_root = format!("{curl} --cacert pebble.pem https://{}:15000/roots/0", address(OUTSIDE, 0));
    let root = await_some("Pebble answers", || run_outside(lab, folder, &get_root));
    Authority { pebble, names, log, root }
}
