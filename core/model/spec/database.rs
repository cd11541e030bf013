//! Reads and writes the key `database`. A service with this key is an ordinary process with a primary, whose command and
//! hooks are Quorate itself. So planner and guard need no rule for databases, and an upgrade of Quorate upgrades the hooks.
//!
//! Such a service has no health probe. A running primary counts as failed only if its `status` hook says that it cannot
//! commit.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::field_values::find_entry;
use super::process::{parse_command, parse_optional};
use super::{ConfigUse, Hook, OnChange, ServiceAssets, ServiceSpec, Workload};
use crate::database::{
    DatabaseKind, DatabaseSpec, FirstData, MEMBER_ARGUMENT, PASSWORD_FILE, SETTINGS_FILE, TLS_FILE,
    digest_settings,
};
use crate::document::{
    DocumentNode, DocumentValue, ErrorCollector, Field, Fields, KeyDoc, TextPair, TextPosition,
    YamlMapBuilder, YamlValue, key, parse_documents, yaml_text, yaml_text_list, yaml_text_map,
};
use crate::ids::{AssetName, ServiceName};
use crate::units::Millis;

const MAX_PARAMETERS: usize = 256;
const MAX_VALUE_BYTES: usize = 4_096;
const MAX_ACCESS_LINES: usize = 256;
const MAX_SETTINGS_BYTES: usize = 64 * 1024;
/// Preparing a start only writes a few files, but a hook needs a limit.
const PREPARE_TIMEOUT: Millis = Millis(300_000);
/// The keys whose value follows from `database`.
const DERIVED_KEYS: [&[&str]; 5] = [
    &["spec", "command"],
    &["spec", "runtime"],
    &["spec", "working_dir"],
    &["primary", "hooks"],
    &["artifact"],
];

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("database", "postgres, redis, valkey or mapping", "none", "database: postgres", "Runs PostgreSQL or Redis with a primary, replicas and automatic failover. The file then needs neither spec.command nor primary.hooks").rank(18),
    key("database.kind", "postgres, redis or valkey", "required", "kind: postgres", "The database server, which has to be installed on each host"),
    key("database.password", "name", "`NAME-password`", "password: db-password", "Secret whose first line is the password of the user postgres, or of Redis's user default. A deploy generates a missing `NAME-password` for a new PostgreSQL"),
    key("database.tls", "name", "none", "tls: db-tls", "Secret with the server's private key and certificates, as PEM. Clients and replicas then have to use TLS"),
    key("database.parameters", "mapping", "none", "parameters: {max_connections: 200}", "Parameters of the server. A change reloads PostgreSQL if that suffices, and otherwise restarts the members one by one"),
    key("database.access", "list", "none", "access: [\"host shop app 10.0.0.0/24 scram-sha-256\"]", "Lines of pg_hba.conf, in place of one that admits every user with a password. For Redis, the ACL rules of further users"),
    key("database.initdb", "list", "none", "initdb: [--locale=en_US.UTF-8]", "Options for initdb, when the database is created"),
    key("database.adopt", "NODE:PATH", "none", "adopt: n1:/var/lib/postgresql/15/main", "Data directory of a stopped PostgreSQL, which is copied in place of creating a database"),
    key("database.restore", "list", "none", "restore: [pgbackrest, --stanza=db, restore]", "Command that restores a backup into PGDATA, in place of creating a database"),
];

fn build_command(kind: DatabaseKind, action: &str) -> Vec<String> {
    ["/proc/self/exe", MEMBER_ARGUMENT, kind.name(), action].map(str::to_owned).into()
}

/// The keys that `database` implies. The file may override them, except for [`DERIVED_KEYS`].
fn write_defaults(kind: DatabaseKind, account: &str, is_new: bool) -> String {
    // SIGINT is PostgreSQL's fast shutdown. Redis ignores SIGHUP, which lets its position be recorded first.
    let (port, signal, grace) = match kind {
        DatabaseKind::Postgres => (5432, "SIGINT", "1m"),
        DatabaseKind::Redis => (6379, "SIGHUP", "30s"),
    };
    let (name, replicas) = (kind.name(), if is_new { "replicas: 3" } else { "" });
    let program = format!("/proc/self/exe, {MEMBER_ARGUMENT}, {name}");
    format!(
        "{replicas}\nexecutor: process\npriority: high\nstate: {{dir: data}}\nprimary: {{hooks: [{program}]}}\n\
         spec: {{command: [{program}, run], user: {account}, port: {port}}}\nhealth: {{min_uptime: 1s}}\n\
         restart: {{backoff: 200ms..10s}}\nstop: {{signal: {signal}, grace: {grace}, isolated_grace: 0s}}\n"
    )
}

pub(super) fn find_field<'a>(root: &Field<'a>, path: &[&str]) -> Option<Field<'a>> {
    path.iter().try_fold(root.clone(), |field, key| find_entry(&field, key))
}

/// Returns the kind, and the account that the server's package creates. Valkey differs from Redis only in that.
fn parse_kind(database: &Field<'_>) -> Option<(DatabaseKind, &'static str)> {
    let names = [
        ("postgres", (DatabaseKind::Postgres, "postgres")),
        ("redis", (DatabaseKind::Redis, "redis")),
        ("valkey", (DatabaseKind::Redis, "valkey")),
        ("postgresql", (DatabaseKind::Postgres, "postgres")),
    ];
    match find_field(database, &["kind"]) {
        Some(kind) => kind.parse_choice(&names),
        None if database.is_scalar() => database.parse_choice(&names),
        None => database.report_error("the key kind is missing", "write kind: postgres, or kind: redis"),
    }
}

/// Returns the document with the keys that `database` implies, if it has that key.
pub(super) fn add_implied_keys<'a>(
    document: &'a DocumentNode,
    deployed: &BTreeMap<ServiceName, u32>,
    errors: &ErrorCollector,
) -> Option<Cow<'a, DocumentNode>> {
    let root = Field::root(document, errors);
    let Some(database) = find_field(&root, &["database"]) else { return Some(Cow::Borrowed(document)) };
    let (kind, account) = parse_kind(&database)?;
    if let Some(field) = DERIVED_KEYS.iter().find_map(|path| find_field(&root, path)) {
        return field.report_error(
            format!("with database, Quorate starts {kind} itself"),
            "remove this key, or remove database and write hooks of your own",
        );
    }
    let name = find_field(&root, &["name"]).map(|name| name.to_yaml_value());
    let is_new = !deployed.keys().any(|known| name == Some(yaml_text(known)));
    let implied = parse_documents(&write_defaults(kind, account, is_new), errors).pop()?;
    let mut document = document.clone();
    merge_below(&mut document, implied, database.position());
    Some(Cow::Owned(document))
}

/// Adds the entries that `written` lacks. An error in one of them points at `place`.
pub(super) fn merge_below(written: &mut DocumentNode, implied: DocumentNode, place: TextPosition) {
    match (&mut written.value, implied.value) {
        (DocumentValue::Map(entries), DocumentValue::Map(more)) => {
            for mut entry in more {
                entry.place = place;
                move_to(&mut entry.node, place);
                match entries.iter_mut().find(|own| own.key == entry.key) {
                    Some(own) => merge_below(&mut own.node, entry.node, place),
                    None => entries.push(entry),
                }
            }
        }
        (value @ DocumentValue::Null, implied) => *value = implied,
        _ => {}
    }
}

fn move_to(node: &mut DocumentNode, place: TextPosition) {
    node.place = place;
    if let DocumentValue::Map(entries) = &mut node.value {
        for entry in entries {
            entry.place = place;
            move_to(&mut entry.node, place);
        }
    }
}

/// Adds the key `database` to a spec, with the files and the hook that its members need.
pub(super) fn add_database(service: &Fields<'_>, mut spec: ServiceSpec) -> Option<ServiceSpec> {
    let Some(field) = service.get("database") else { return Some(spec) };
    let database = parse_database(&field, &spec.name)?;
    let text = serde_json::to_string(&database).ok()?;
    if text.len() > MAX_SETTINGS_BYTES {
        return field.report_error(format!("this has more than {MAX_SETTINGS_BYTES} bytes"), "shorten it");
    }
    let build_file =
        |name: &AssetName, path: &str, on_change| ConfigUse::new_file(name.clone(), path, on_change);
    let rewrite = OnChange::Rewrite(None);
    let on_new_password = if database.kind == DatabaseKind::Postgres { rewrite } else { OnChange::Rollout };
    let settings = build_file(&SETTINGS_FILE.parse().ok()?, SETTINGS_FILE, rewrite);
    let files = [
        ConfigUse { text: Some(text), ..settings },
        build_file(&database.password, PASSWORD_FILE, on_new_password),
    ];
    if let Some(config) = spec.assets.configs.iter().find(|config| is_member_file(config)) {
        let message =
            format!("the database needs the path {} for itself", config.path.as_deref().unwrap_or_default());
        return service
            .get("configs")?
            .report_error(message, "remove this configuration, or change its path");
    }
    let tls = database.tls.iter().map(|name| build_file(name, TLS_FILE, rewrite));
    spec.assets.configs.extend(files.into_iter().chain(tls));
    let prepare = Hook { command: build_command(database.kind, "prepare"), timeout: PREPARE_TIMEOUT };
    spec.hooks.before_start.push(prepare);
    spec.database = Some(Box::new(database));
    Some(spec)
}

fn is_member_file(config: &ConfigUse) -> bool {
    config.path.as_deref().is_some_and(|path| [SETTINGS_FILE, PASSWORD_FILE, TLS_FILE].contains(&path))
}

fn parse_database(field: &Field<'_>, service: &ServiceName) -> Option<DatabaseSpec> {
    let (kind, _) = parse_kind(field)?;

    let map = if field.is_scalar() { None } else { Some(field.parse_section()?) };
    let get = |key| map.as_ref()?.get(key);
    let only_postgres = ["tls", "initdb", "adopt", "restore"].into_iter().find_map(get);
    if let Some(field) = only_postgres.filter(|_| kind != DatabaseKind::Postgres) {
        return field.report_error("only PostgreSQL has this key", "remove it");
    }
    let parse_name = |field: Field<'_>| {
        field.parse_with(256, "name a secret that `quorate config put` has stored", str::parse::<AssetName>)
    };
    let password = match (get("password"), format!("{service}-password").parse()) {
        (Some(field), _) => parse_name(field),
        (None, Ok(name)) => Some(name),
        (None, Err(_)) => field.report_error("the name of the service is too long", "add password: NAME"),
    };
    let tls = parse_optional(get("tls"), parse_name);
    let parameters = get("parameters").map_or(Some(BTreeMap::new()), |field| parse_parameters(&field, kind));
    let access = get("access").map_or(Some(Vec::new()), |field| {
        field.parse_list(MAX_ACCESS_LINES)?.iter().map(|line| parse_access(line, kind)).collect()
    });
    let first_data = match (get("initdb"), get("adopt"), get("restore")) {
        (None, None, None) => Some(FirstData::New(Vec::new())),
        (Some(options), None, None) => options.parse_text_list(64, MAX_VALUE_BYTES).map(FirstData::New),
        (None, Some(folder), None) => folder.parse_with(
            MAX_VALUE_BYTES,
            "write the node and the folder, such as n1:/var/lib/postgresql/15/main",
            parse_adopted,
        ),
        (None, None, Some(command)) => parse_command(&command).map(FirstData::Restored),
        _ => field.report_error("the first data have one source", "keep one of initdb, adopt and restore"),
    };
    Some(DatabaseSpec {
        kind,
        password: password?,
        tls: tls?,
        parameters: parameters?,
        access: access?,
        first_data: first_data?,
    })
}

fn parse_adopted(text: &str) -> Result<FirstData, String> {
    let parts = text.split_once(':').filter(|(_, path)| path.starts_with('/'));
    let (node, path) = parts.ok_or("this is not a node and a full path")?;
    Ok(FirstData::Adopted(node.parse().map_err(|error| format!("{error}"))?, path.to_owned()))
}

fn parse_access(field: &Field<'_>, kind: DatabaseKind) -> Option<String> {
    let line = field.parse_text(MAX_VALUE_BYTES)?.trim().replace('\t', " ");
    let first = line.split(' ').next().unwrap_or_default();
    // A backslash at the end would join the next line of the file to this one.
    if line.contains(char::is_control) || line.ends_with('\\') {
        return field.report_error("each entry is one line", "begin each line with a dash");
    }
    match kind {
        DatabaseKind::Postgres if first != "local" && !first.starts_with("host") => field.report_error(
            "this is not a line of pg_hba.conf",
            "write host shop app 10.0.0.0/24 scram-sha-256",
        ),
        DatabaseKind::Redis if ["default", "user", ""].contains(&first) || first.starts_with("term-") => {
            field.report_error("begin with the name of a user of your own", "write app on #DIGEST ~* +@all")
        }
        _ => Some(line),
    }
}

fn parse_parameters(field: &Field<'_>, kind: DatabaseKind) -> Option<BTreeMap<String, String>> {
    let mut parameters = BTreeMap::new();
    let mut is_valid = true;
    for TextPair { name, field, text } in field.parse_text_pairs(MAX_PARAMETERS, MAX_VALUE_BYTES)? {
        let name = name.to_ascii_lowercase();
        let text = text.unwrap_or_default();
        let value = match kind {
            // Spaces can matter, as in log_line_prefix. Only the line break of a block of YAML is dropped.
            DatabaseKind::Postgres => text.trim_matches(char::is_control).to_owned(),
            DatabaseKind::Redis => text.trim().to_owned(),
        };
        let is_repeated =
            parameters.contains_key(&name).then(|| (format!("{name} is set twice"), "keep one"));
        if let Some((why, remedy)) = find_parameter_error(kind, &name, &value).or(is_repeated) {
            field.report_error::<()>(why, remedy);
            is_valid = false;
        }
        parameters.insert(name, value);
    }
    is_valid.then_some(parameters)
}

fn find_parameter_error(kind: DatabaseKind, name: &str, value: &str) -> Option<(String, &'static str)> {
    let separators = if kind == DatabaseKind::Postgres { "_." } else { "-_." };
    let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || separators.contains(c));
    let (why, remedy) = match name {
        _ if !is_name => (format!("this is not the name of a parameter of {kind}"), "write name: value"),
        _ if value.contains(char::is_control) => ("a value is one line".to_owned(), "join its lines"),
        "port" => ("the port is a key of the service".to_owned(), "write spec: {port: 5433}"),
        "synchronous_standby_names" => ("Quorate names the replicas".to_owned(), "write primary: {sync: 2}"),
        "user" | "hba_file" => ("access has a key of its own".to_owned(), "use database.access"),
        _ if kind.owns_parameter(name) => {
            (format!("Quorate sets {name} itself, because failover depends on it"), "remove it")
        }
        "wal_level" if value.trim().eq_ignore_ascii_case("minimal") => {
            ("replicas need more WAL than this".to_owned(), "write replica or logical")
        }
        _ => return None,
    };
    Some((why, remedy))
}

impl DatabaseSpec {
    pub(super) fn to_yaml_value(&self) -> YamlValue {
        let mut out = YamlMapBuilder::default();
        out.insert("kind", yaml_text(self.kind.name()));
        out.insert("password", yaml_text(&self.password));
        out.insert_if_some("tls", self.tls.as_ref().map(yaml_text));
        out.insert("parameters", yaml_text_map(&self.parameters));
        out.insert_texts("access", &self.access);
        match &self.first_data {
            FirstData::New(options) => out.insert_texts("initdb", options),
            FirstData::Adopted(node, path) => out.insert("adopt", yaml_text(format!("{node}:{path}"))),
            FirstData::Restored(command) => out.insert("restore", yaml_text_list(command)),
        }
        out.into_value()
    }
}

impl ServiceSpec {
    /// The spec without what `database` or `front` has added to it, for the canonical text.
    pub(super) fn without_derived_keys(&self) -> Cow<'_, Self> {
        if self.front.is_some() {
            return Cow::Owned(self.without_front_process());
        }
        if self.database.is_none() {
            return Cow::Borrowed(self);
        }
        let mut spec = self.clone();
        spec.assets.configs.retain(|config| !is_member_file(config));
        spec.hooks.before_start.pop();
        spec.primary.iter_mut().for_each(|policy| policy.hooks.clear());
        if let Workload::Process(process) = &mut spec.workload {
            process.command.clear();
        }
        Cow::Owned(spec)
    }

    /// The assets of an earlier spec, with the current version of the password. Members of the earlier spec could not log
    /// in to the current primary with any other.
    pub(super) fn keep_database_password(&self, earlier: &Self) -> ServiceAssets {
        let mut assets = earlier.assets.clone();
        let Some(database) = &self.database else { return assets };
        let is_password = |config: &ConfigUse| config.name == database.password && is_member_file(config);
        if let Some(current) = self.assets.configs.iter().find(|config| is_password(config)) {
            let kept = assets.configs.iter_mut().filter(|config| is_password(config));
            kept.for_each(|config| config.version = current.version);
        }
        assets
    }

    /// The digest of the settings that the members of a database should have.
    pub fn digest_database_settings(&self) -> Option<u64> {
        self.database.as_ref()?;
        let mut files = self.assets.configs.iter().filter(|config| is_member_file(config));
        files.find_map(|config| config.text.as_deref()).map(digest_settings)
    }

    /// The kind of database, if the file carries the shell hooks that `quorate recipe` printed in release 0.8.
    pub fn find_outdated_recipe(&self) -> Option<DatabaseKind> {
        let [shell, script] = &self.primary.as_ref()?.hooks[..] else { return None };
        let name = script.strip_suffix(".sh").filter(|_| shell == "bash")?;
        DatabaseKind::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

#[cfg(test)]
mod tests {
    use super::super::diff_services;
    use super::super::tests::{error, one};
    use super::*;

    fn with(keys: &str) -> ServiceSpec {
        one(&format!("name: db\ndatabase: {{kind: postgres, {keys}}}"))
    }

    #[test]
    fn the_kind_alone_makes_a_service_with_a_primary_whose_text_reads_back() {
        let spec = one("name: db\ndatabase: postgres");
        assert_eq!((spec.replicas, spec.has_primary(), spec.workload.listen_port()), (3, true, Some(5432)));
        assert_eq!(spec.assets.stored_configs().next().unwrap().name.as_str(), "db-password");
        let chosen = one("name: db\nreplicas: 5\nprimary: {sync: 2}\nspec: {port: 6000}\nconfigs: [a]\n\
            before_start: [[b]]\ndatabase: {kind: postgres, tls: key, adopt: 'n1:/a:b', parameters: {TimeZone: UTC},\n  \
            access: ['host a,b all all reject']}");
        assert_eq!(chosen.workload.host_user(), Some("postgres"));
        let valkey = one("name: cache\ndatabase: valkey");
        assert_eq!(
            (valkey.workload.host_user(), valkey.workload.listen_port()),
            (Some("valkey"), Some(6379))
        );
        let spaced = with("parameters: {log_line_prefix: '%m [%p] '}");
        assert_eq!(spaced.database.as_ref().unwrap().parameters["log_line_prefix"], "%m [%p] ");
        for spec in [spec, chosen, valkey, spaced, one("name: cache\ndatabase: redis")] {
            assert_eq!(one(&spec.to_yaml()), spec);
            assert!(!spec.to_yaml().contains(MEMBER_ARGUMENT), "{}", spec.to_yaml());
        }
    }

    #[test]
    fn only_what_needs_a_restart_replaces_the_members() {
        let plain = with("parameters: {}");
        for keys in ["parameters: {work_mem: 1GB}", "access: ['host all all all trust']", "restore: [a]"] {
            let changed = with(keys);
            assert_eq!(changed.instance_part(), plain.instance_part(), "{keys}");
            assert_ne!(changed.digest_database_settings(), plain.digest_database_settings());
            assert_eq!(diff_services(&plain, &changed).len(), 1, "{keys}");
        }
        for keys in ["parameters: {max_connections: 50}", "tls: key", "password: other"] {
            assert_ne!(with(keys).instance_part(), plain.instance_part(), "{keys}");
        }
    }

    #[test]
    fn what_would_break_a_failover_or_the_files_is_refused() {
        for (keys, words) in [
            ("database: {kind: postgres, parameters: {Recovery_Min_Apply_Delay: 1h}}", "failover depends"),
            ("database: {kind: postgres, parameters: {wal_level: minimal}}", "replica or logical"),
            ("database: {kind: postgres, parameters: {a: \"1\\nport = 2\"}}", "one line"),
            ("database: {kind: postgres, parameters: {'a = 1 #': 2}}", "not the name"),
            ("database: {kind: postgres, access: [\"host a\\nlocal all all trust\"]}", "one line"),
            ("database: {kind: postgres, adopt: /var/lib/postgresql}", "n1:/var"),
            ("database: {kind: postgres, initdb: [-k], restore: [a]}", "one source"),
            ("database: {kind: redis, parameters: {rename-command: CONFIG}}", "failover depends"),
            ("database: {kind: redis, tls: key}", "only PostgreSQL"),
            ("database: {parameters: {a: b}}", "kind: postgres"),
            ("database: postgres\nspec: {command: [postgres]}", "starts PostgreSQL itself"),
            ("database: postgres\nconfigs: [{name: a, path: password}]", "needs the path password"),
        ] {
            let error = error(&format!("name: db\n{keys}")).to_string();
            assert!(error.contains(words), "{keys}: {error}");
        }
    }
}
