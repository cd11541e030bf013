//! Writes the server's configuration files, and keeps a wrong setting from reaching them.
//!
//! A setting that a running server merely ignores would keep it from starting again, weeks later and perhaps on every member
//! at once. So new settings are checked first, and a member keeps the last ones that worked.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail, ensure};
use quorate_model::database::{DatabaseKind, DatabaseSpec, TLS_FILE};
use quorate_model::primary::{MemberCondition, MemberProblemKind};
use serde::{Deserialize, Serialize};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{self, InconsistentKeys};

use super::files::{LOCKED_OUT, Postgres, quote_setting};
use super::limits::Limits;
use super::programs::Programs;
use super::room::{ROOM_FILE, write_wal_limits};
use super::session::PsqlSession;
use crate::marks::Marks;
use crate::member::{DatabaseMember, log, problem};

/// The file that `ALTER SYSTEM` writes.
pub const ALTERED: &str = "postgresql.auto.conf";
/// The file in the data directory with the defaults that the database was created with.
pub const INHERITED: &str = "inherited.conf";
/// The settings of this run.
const ACTIVE: &str = "settings";
/// In the state folder: the last settings with which the server has run.
const ACCEPTED: &str = "settings";
/// Settings that this run has rejected, with the reason.
const REJECTED: &str = "rejected";
/// The key and the certificate that a member makes for itself.
const OWN_TLS_FILE: &str = "own-tls.pem";
const PRIVATE_SOURCES: &[&str] =
    &["127.0.0.0/8", "::1/128", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"];

pub const DEFAULTS: [(&str, &str); 7] = [
    ("listen_addresses", "*"),
    ("max_replication_slots", "32"),
    ("max_wal_senders", "32"),
    // A shutdown may wait this long for a client that connected and then fell silent, as when the address moves.
    ("authentication_timeout", "5s"),
    ("wal_sender_timeout", "15s"),
    ("wal_receiver_timeout", "15s"),
    ("wal_retrieve_retry_interval", "1s"),
];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub spec: DatabaseSpec,
    /// The key and the certificates.
    tls: Option<String>,
}

impl Settings {
    /// The newest settings that the node has delivered, and their digest.
    pub fn read_wanted(member: &DatabaseMember) -> anyhow::Result<(Self, u64)> {
        let (spec, digest) = member.read_spec()?;
        let tls = member.home.read_text(TLS_FILE)?.filter(|_| spec.tls.is_some());
        Ok((Self { spec, tls: tls.map(|text| text.replace('\u{feff}', "")) }, digest))
    }

    pub fn restore_command(&self) -> Option<&str> {
        self.spec.parameters.get("restore_command").map(String::as_str).filter(|command| !command.is_empty())
    }

    /// True if the member makes its own certificate, because the service file says nothing about TLS.
    fn has_own_certificate(&self, member: &DatabaseMember) -> bool {
        let is_set = |name: &&str| self.spec.parameters.contains_key(*name);
        member.listen.is_some()
            && self.tls.is_none()
            && !["ssl", "ssl_cert_file", "ssl_key_file"].iter().any(is_set)
    }

    /// These settings with the defaults of a database that was first deployed by release 0.12 or later.
    fn with_network_defaults(&self, member: &DatabaseMember) -> Self {
        let mut settings = self.clone();
        let parameters = &mut settings.spec.parameters;
        if let Some(mut addresses) = member.list_private_addresses() {
            addresses.extend(member.other_hosts.iter().map(String::as_str));
            parameters.entry("listen_addresses".to_owned()).or_insert(addresses.join(","));
        }
        if self.has_own_certificate(member) {
            let path = member.run.path(OWN_TLS_FILE).display().to_string();
            parameters.insert("ssl".to_owned(), "on".to_owned());
            parameters.extend(["ssl_cert_file", "ssl_key_file"].map(|name| (name.to_owned(), path.clone())));
        }
        settings
    }

    fn render_parameters(&self, own_host: &str, tls_path: &str) -> String {
        let mut all: BTreeMap<&str, String> = DEFAULTS.map(|(name, value)| (name, value.to_owned())).into();
        if self.tls.is_some() {
            let tls = [("ssl", "on"), ("ssl_cert_file", tls_path), ("ssl_key_file", tls_path)];
            all.extend(tls.map(|(name, value)| (name, value.to_owned())));
        }
        all.extend(self.spec.parameters.iter().map(|(name, value)| (name.as_str(), value.clone())));
        all.remove("restore_command");
        // Otherwise the member would look fine until it is promoted and no replica can reach it.
        all.entry("listen_addresses").and_modify(|addresses| {
            let is_covered = |address: &str| [own_host, "*", "0.0.0.0", "::"].contains(&address.trim());
            if !addresses.split(',').any(is_covered) {
                *addresses = format!("{own_host},{addresses}").trim_end_matches(',').to_owned();
            }
        });
        all.iter().map(|(name, value)| format!("{name} = {}\n", quote_setting(value))).collect()
    }

    fn render_access(&self, account: &str, sources: &[&str]) -> String {
        let admit = |user: &str| {
            let lines =
                sources.iter().map(|source| format!("host all,replication {user} {source} scram-sha-256"));
            Vec::from_iter(lines).join("\n")
        };
        let own = [
            Some(format!("local all,replication \"{account}\" peer")),
            self.tls.as_ref().map(|_| "hostnossl all,replication all all reject".to_owned()),
            // Only a primary whose promotion is complete lets replicas in.
            Some(format!("host all,replication @{LOCKED_OUT} all reject")),
            Some(admit("quorate")),
            self.spec.access.is_empty().then(|| admit("all")),
        ];
        own.iter().flatten().chain(&self.spec.access).map(|line| format!("{line}\n")).collect()
    }

    fn render_file(&self, pg: &Postgres, data: &Marks) -> String {
        let inherited = quote_setting(&data.path(INHERITED).to_string_lossy());
        let parameters = self
            .with_network_defaults(&pg.member)
            .render_parameters(pg.member.local_host(), &pg.member.run.path(TLS_FILE).to_string_lossy());
        format!("include '{ROOM_FILE}'\ninclude_if_exists {inherited}\n{parameters}include 'role.conf'\n")
    }

    /// Writes the files for a server on these data.
    pub fn write_files(&self, pg: &Postgres, data: &Marks) -> anyhow::Result<()> {
        let run = &pg.member.run;
        if let Some(tls) = &self.tls {
            run.write_text(TLS_FILE, tls)?;
        }
        write_wal_limits(pg, data)?;
        let sources: &[&str] = if pg.member.has_only_private_clients { PRIVATE_SOURCES } else { &["all"] };
        let mut access = self.render_access(&pg.member.account, sources);
        if self.has_own_certificate(&pg.member) {
            write_own_certificate(&pg.member)?;
            access.insert_str(0, "hostnossl all,replication quorate all reject\n");
        }
        run.write_text("pg_hba.conf", &access)?;
        run.write_text("postgresql.conf", &self.render_file(pg, data)).map(drop)
    }

    /// A reload merely logs that one of these files is missing, but a start fails.
    fn check_tls_files(&self, data: &Marks) -> anyhow::Result<()> {
        let find = |name: &str| self.spec.parameters.get(name).map(String::as_str);
        if find("ssl").map_or(self.tls.is_none(), is_off) {
            return Ok(());
        }
        let default = |file| self.tls.is_none().then_some(file);
        let files = [
            ("ssl_cert_file", default("server.crt")),
            ("ssl_key_file", default("server.key")),
            ("ssl_ca_file", None),
            ("ssl_crl_file", None),
        ];
        for (name, default) in files {
            if let Some(file) = find(name).or(default).filter(|file| !file.is_empty()) {
                File::open(data.path(file))
                    .with_context(|| format!("database.parameters: {name}: cannot read {file}"))?;
            }
        }
        Ok(())
    }

    /// Checks what can be checked without a running server.
    pub fn check(&self, pg: &Postgres) -> anyhow::Result<()> {
        self.tls.as_deref().map_or(Ok(()), check_tls).context("database.tls")?;
        self.check_tls_files(&pg.data)?;
        let run = &pg.member.run;
        run.write_text("candidate.conf", &self.render_parameters(&pg.member.host, ""))?;
        // Without this file, the first message would be that it is missing.
        run.write_text(ALTERED, "")?;
        let mut command = pg.programs()?.command(pg, "postgres");
        command.args(["-C", "port", "-D"]).arg(run.folder());
        let output =
            command.arg(format!("--config_file={}", run.path("candidate.conf").display())).output()?;
        let messages = String::from_utf8_lossy(&output.stderr);
        // The first line has the cause after a prefix, and the last only says that the file has errors.
        let first = messages.lines().next().unwrap_or_default();
        let cause = first.split_once(":  ").map_or(first, |(_, cause)| cause);
        ensure!(
            output.status.success(),
            "database.parameters: {}",
            cause.split(" in file ").next().unwrap_or(cause)
        );
        Ok(())
    }
}

/// Replicas verify no certificate, so one from the cluster's authority would add nothing for them.
fn write_own_certificate(member: &DatabaseMember) -> anyhow::Result<()> {
    if !member.run.has(OWN_TLS_FILE) {
        let made = rcgen::generate_simple_self_signed([member.host.clone()])?;
        member.run.write_text(OWN_TLS_FILE, &(made.signing_key.serialize_pem() + &made.cert.pem()))?;
    }
    Ok(())
}

fn is_off(value: &str) -> bool {
    ["off", "false", "no", "0"].contains(&&*value.to_lowercase())
}

fn check_tls(pem: &str) -> anyhow::Result<()> {
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok();
    let key = key.context(
        "the secret has no private key without a passphrase; store key and certificate in one file",
    )?;
    let chain: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
    ensure!(!chain.is_empty(), "the secret has no certificate; store key and certificate in one file");
    // OpenSSL accepts more kinds of keys and certificates than this library, so only a proven mismatch is an error.
    #[expect(deprecated, reason = "ring only lacks post-quantum key exchange, and this exchanges no key")]
    let pair = CertifiedKey::from_der(chain, key, &rustls::crypto::ring::default_provider());
    if let Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) = pair {
        bail!("the key does not belong to the first certificate");
    }
    Ok(())
}

/// Parses a line of a configuration file into a name in lower case and a value.
pub fn parse_setting(line: &str) -> Option<(String, String)> {
    let line = line.trim_start();
    let (name, rest) = line.split_at(line.find(|c: char| !(c.is_alphanumeric() || "_.$".contains(c)))?);
    let rest = rest.trim_start().trim_start_matches('=').trim_start();
    let Some(quoted) = rest.strip_prefix('\'') else {
        let value = rest.split(['#', ' ', '\t']).next()?;
        return (!name.is_empty()).then(|| (name.to_lowercase(), value.to_owned()));
    };
    let mut value = String::new();
    let mut letters = quoted.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '\'' if letters.next_if_eq(&'\'').is_none() => break,
            '\\' => value.extend(letters.next()),
            _ => value.push(letter),
        }
    }
    (!name.is_empty()).then(|| (name.to_lowercase(), value))
}

/// Splits the file of `ALTER SYSTEM` into the text that may stay, and the names of the parameters that may not.
fn filter_altered(text: &str) -> (String, Vec<String>) {
    let mut removed = Vec::new();
    let mut kept = String::new();
    for line in text.lines() {
        let forbidden = parse_setting(line).filter(|(name, value)| {
            DatabaseKind::Postgres.owns_parameter(name)
                || ["restore_command", "listen_addresses"].contains(&name.as_str())
                || (name == "ssl" && is_off(value))
                || (name == "wal_level" && value.eq_ignore_ascii_case("minimal"))
        });
        match forbidden {
            Some((name, _)) => removed.push(name),
            None => kept += &format!("{line}\n"),
        }
    }
    (kept, removed)
}

/// Stores what `ALTER SYSTEM` has set, here or on the primary, without what would break a failover. Returns true if the
/// file has changed.
pub fn store_altered(data: &Marks, text: &str) -> anyhow::Result<bool> {
    data.write_text(ALTERED, &filter_altered(text).0)
}

/// Undoes each `ALTER SYSTEM` that would break a failover. Returns true if there was one.
pub fn clean_altered(data: &Marks) -> anyhow::Result<bool> {
    let (kept, removed) = filter_altered(&data.read_text(ALTERED)?.unwrap_or_default());
    if removed.is_empty() {
        return Ok(false);
    }
    log(format_args!("removing {} from {ALTERED}, because failover depends on it", removed.join(", ")));
    data.write_text(ALTERED, &kept)
}

/// The parameters of the first data, of the service file and of `ALTER SYSTEM`. Each overrides those before it.
pub struct Parameters {
    pub inherited: BTreeMap<String, String>,
    pub written: BTreeMap<String, String>,
    pub altered: BTreeMap<String, String>,
}

impl Parameters {
    pub fn read(settings: &Settings, data: &Marks) -> anyhow::Result<Self> {
        let read = |name| {
            anyhow::Ok(data.read_text(name)?.unwrap_or_default().lines().filter_map(parse_setting).collect())
        };
        Ok(Self {
            inherited: read(INHERITED)?,
            written: settings.spec.parameters.clone(),
            altered: read(ALTERED)?,
        })
    }

    pub fn find(&self, name: &str) -> Option<&str> {
        [&self.altered, &self.written, &self.inherited]
            .into_iter()
            .find_map(|values| values.get(name))
            .map(String::as_str)
    }

    /// True if a primary sends its WAL somewhere. A command that merely succeeds is a common placeholder.
    pub fn archives(&self) -> bool {
        let is_set =
            |name| self.find(name).is_some_and(|it| !["", ":", "true", "/bin/true"].contains(&it.trim()));
        self.find("archive_mode").is_some_and(|mode| !is_off(mode))
            && (is_set("archive_command") || is_set("archive_library"))
    }

    pub fn limits(&self) -> Limits {
        Limits::wanted(|name| self.find(name))
    }
}

impl Programs {
    /// The server's command line, with the settings that no file can override.
    pub fn build_server_command(&self, pg: &Postgres, sockets: &Path, limits: Limits) -> Command {
        let member = &pg.member;
        let fixed = [
            ("config_file", member.run.path("postgresql.conf").display().to_string()),
            ("hba_file", member.run.path("pg_hba.conf").display().to_string()),
            (
                "unix_socket_directories",
                format!("\"{}\"", sockets.display().to_string().replace('"', "\"\"")),
            ),
            ("port", member.port.to_string()),
            ("cluster_name", member.slot()),
            // After a crash the server has to exit. It would otherwise continue as a primary without an election.
            ("restart_after_crash", "off".to_owned()),
            // pg_rewind needs this where the data have no checksums.
            ("wal_log_hints", "on".to_owned()),
        ];
        let mut command = self.server_command(pg, "postgres");
        command.args(
            fixed.into_iter().chain(limits.to_settings()).map(|(name, value)| format!("--{name}={value}")),
        );
        command
    }
}

impl Postgres {
    pub fn settings(&self) -> anyhow::Result<Settings> {
        self.member.run.read(ACTIVE)?.context("the start was not prepared")
    }

    pub fn parameters(&self) -> anyhow::Result<Parameters> {
        Parameters::read(&self.settings()?, &self.data)
    }

    /// Chooses the settings for a start. If the newest ones need no restart, the server starts with the last that worked,
    /// and then takes the newest like a running server.
    pub fn choose_settings(&self) -> anyhow::Result<Settings> {
        let (wanted, _) = Settings::read_wanted(&self.member)?;
        let accepted = self.member.state.read::<Settings>(ACCEPTED).unwrap_or_default();
        let accepted =
            accepted.filter(|it| self.has_data() && it.spec.instance_part() == wanted.spec.instance_part());
        let settings = accepted.map_or_else(|| wanted.check(self).map(|()| wanted), Ok)?;
        self.member.run.write(ACTIVE, &settings)?;
        Ok(settings)
    }

    /// After a start that has failed: gives up the last settings that worked if there are newer ones, which may be the
    /// correction. Returns true if the settings have changed.
    pub fn choose_newer_settings(&self) -> anyhow::Result<bool> {
        let (wanted, _) = Settings::read_wanted(&self.member)?;
        if wanted == self.settings()? || wanted.check(self).is_err() {
            return Ok(false);
        }
        self.member.run.write(ACTIVE, &wanted).map(|()| true)
    }

    /// Brings the running server up to date with the service file, and notes the outcome in `condition`.
    pub fn update_settings(
        &self,
        session: &mut PsqlSession,
        condition: &mut MemberCondition,
    ) -> anyhow::Result<()> {
        let (wanted, digest) = Settings::read_wanted(&self.member)?;
        let active = self.settings()?;
        let run = &self.member.run;
        condition.settings = Some(digest);
        let mut rejection =
            run.read::<(Settings, String)>(REJECTED)?.filter(|(rejected, _)| *rejected == wanted);
        if wanted != active && rejection.is_none() {
            match self.try_settings(session, &wanted) {
                Ok(()) => {
                    self.reload()?;
                    run.write(ACTIVE, &wanted)?;
                }
                Err(error) => {
                    active.write_files(self, &self.data)?;
                    // A session that has broken says nothing about the settings.
                    session.execute("select")?;
                    run.write(REJECTED, rejection.insert((wanted, format!("{error:#}"))))?;
                }
            }
        }
        if let Some((_, why)) = rejection {
            condition
                .problems
                .push(problem(MemberProblemKind::Settings, format!("keeps its earlier settings: {why}")));
        }
        let has_new_limits = write_wal_limits(self, &self.data)?;
        if clean_altered(&self.data)? || has_new_limits {
            self.reload()?;
        }
        self.member.state.write(ACCEPTED, &self.settings()?)
    }

    fn try_settings(&self, session: &mut PsqlSession, settings: &Settings) -> anyhow::Result<()> {
        settings.check(self)?;
        settings.write_files(self, &self.data)?;
        // This view reads the file on disk, and not the rules in use.
        let error: Option<String> =
            session.select("(select error from pg_hba_file_rules where type is null limit 1)")?;
        error.map_or(Ok(()), |error| bail!("database.access: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_service};

    use super::*;

    fn settings(keys: &str) -> Settings {
        let spec = parse_service(
            &format!("name: db\ndatabase: {{kind: postgres, {keys}}}"),
            &SpecDefaults::default(),
        );
        Settings { spec: *spec.unwrap().database.unwrap(), tls: None }
    }

    #[test]
    fn a_value_stays_text_and_the_member_stays_reachable() {
        let value = r"echo 'a\b' # %p";
        let keys = format!(
            "parameters: {{archive_command: {value:?}, restore_command: a, listen_addresses: localhost}}"
        );
        let text = settings(&keys).render_parameters("10.0.0.1", "");
        let read: BTreeMap<_, _> = text.lines().filter_map(parse_setting).collect();
        assert_eq!(
            (read["archive_command"].as_str(), read["listen_addresses"].as_str()),
            (value, "10.0.0.1,localhost")
        );
        assert_eq!(read.get("restore_command"), None);
    }

    #[test]
    fn no_line_of_a_user_comes_before_those_of_the_replicas() {
        let text = settings("access: ['host all all all reject']").render_access("postgres", &["all"]);
        let last: Vec<_> = text.lines().rev().take(2).collect();
        assert_eq!(last, ["host all all all reject", "host all,replication quorate all scram-sha-256"]);
    }

    #[test]
    fn alter_system_cannot_take_over_what_a_failover_depends_on() {
        let kept = "# Do not edit\nwork_mem = '8MB'\nwal_level = 'logical'\n";
        let more = "Synchronous_Standby_Names = ''\nrecovery_min_apply_delay='1h'\nwal_level minimal # a\n";
        let (text, removed) = filter_altered(&format!("{more}{kept}"));
        assert_eq!(text, kept);
        assert_eq!(removed, ["synchronous_standby_names", "recovery_min_apply_delay", "wal_level"]);
    }

    #[test]
    fn tls_is_not_switched_on_without_its_files() {
        let data = Marks::durable("/nonexistent".into());
        let error = settings("parameters: {ssl: 'on'}").check_tls_files(&data).unwrap_err();
        assert!(error.to_string().contains("cannot read server.crt"), "{error}");
        settings("parameters: {ssl: 'off', ssl_ca_file: a}").check_tls_files(&data).unwrap();
    }

    #[test]
    fn a_secret_without_a_key_is_no_tls_setting() {
        let error = check_tls("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n").unwrap_err();
        assert!(error.to_string().contains("no private key"), "{error}");
    }
}
