//! Keeps the settings with which a database's first data were made or last served. They lie in the data directory, so every
//! clone has them, and the service file overrides them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use quorate_model::database::{DatabaseKind, FirstData};

use super::files::quote_setting;
use super::settings::{DEFAULTS, INHERITED, parse_setting};
use crate::marks::Marks;
use crate::member::log;

/// What `initdb` derives from the locale and the host. The results of queries depend on these.
const OF_LOCALE: &str =
    "datestyle default_text_search_config lc_monetary lc_numeric lc_time log_timezone timezone";
/// The beginnings of the names that belong to the old host, its archive and its replicas, or could weaken a commit.
const NOT_ADOPTED: &str = "archive_ restore_command recovery_end_command ssl krb_ ident_file unix_socket_ lc_messages \
    logging_collector log_destination log_directory wal_keep_size max_slot_wal_keep_size fsync full_page_writes \
    synchronous_commit";
/// PostgreSQL's own limit.
const MAX_INCLUDE_DEPTH: u32 = 10;

type SettingValues = BTreeMap<String, String>;

/// Reads a configuration file with all that it includes. The last value of a name wins.
fn read_file(path: &Path, depth: u32, values: &mut SettingValues) -> anyhow::Result<()> {
    ensure!(depth <= MAX_INCLUDE_DEPTH, "{} includes itself", path.display());
    let bytes =
        std::fs::read(path).with_context(|| format!("cannot read the settings in {}", path.display()))?;
    for (name, value) in String::from_utf8_lossy(&bytes).lines().filter_map(parse_setting) {
        let named = path.parent().unwrap_or(path).join(&value);
        match name.as_str() {
            "include_if_exists" if !named.exists() => {}
            "include" | "include_if_exists" => read_file(&named, depth + 1, values)?,
            "include_dir" => {
                for file in Marks::for_one_run(named.clone()).list()? {
                    if file.ends_with(".conf") && !file.starts_with('.') {
                        read_file(&named.join(file), depth + 1, values)?;
                    }
                }
            }
            _ => drop(values.insert(name, value)),
        }
    }
    Ok(())
}

/// The settings in `postmaster.opts`. Debian names its configuration file there, and Patroni sets the limits.
fn parse_command_line(text: &str) -> SettingValues {
    let words = text.split('"').skip(1).step_by(2);
    // pg_upgrade has run the server last, with settings of its own.
    if words.clone().any(|word| word == "-b") {
        return SettingValues::new();
    }
    let pairs = words.filter_map(|word| {
        word.strip_prefix("--").or(word.strip_prefix("-c")).unwrap_or(word).split_once('=')
    });
    let named = pairs.filter(|(name, _)| !name.contains('/'));
    named.map(|(name, value)| (name.trim().replace('-', "_").to_lowercase(), value.to_owned())).collect()
}

fn read_effective(data: &Marks, values: &mut SettingValues) -> anyhow::Result<()> {
    let options = parse_command_line(&data.read_text("postmaster.opts")?.unwrap_or_default());
    let named = options.get("config_file").map(PathBuf::from);
    match named.into_iter().chain([data.path("postgresql.conf")]).find(|path| path.exists()) {
        Some(file) => read_file(&file, 0, values)?,
        None => log(format_args!("the data have no postgresql.conf; set timezone in database.parameters")),
    }
    values.extend(options);
    Ok(())
}

fn is_adopted(name: &str, value: &str) -> bool {
    let is_ours =
        DatabaseKind::Postgres.owns_parameter(name) || DEFAULTS.iter().any(|(ours, _)| *ours == name);
    let prevents_replicas = name == "wal_level" && value.eq_ignore_ascii_case("minimal");
    !(is_ours || prevents_replicas || NOT_ADOPTED.split(' ').any(|prefix| name.starts_with(prefix)))
}

pub fn inherit_settings(source: &FirstData, new: &Marks) -> anyhow::Result<()> {
    if new.has(INHERITED) {
        return Ok(());
    }
    let mut values = SettingValues::new();
    if let FirstData::Adopted(_, path) = source {
        read_effective(&Marks::for_one_run(path.into()), &mut values).context("database.adopt")?;
        let dropped;
        (values, dropped) = values.into_iter().partition(|(name, value)| is_adopted(name, value));
        // A value may hold a password.
        log(format_args!(
            "these settings are not taken over: {}",
            Vec::from_iter(dropped.into_keys()).join(", ")
        ));
    } else {
        // A backup may name files of a host that no longer exists.
        if let Err(error) = read_effective(new, &mut values) {
            log(format_args!("{error:#}; check the time zone and the locale"));
        }
        values.retain(|name, _| OF_LOCALE.split(' ').any(|listed| listed == name));
    }
    let lines: String =
        values.iter().map(|(name, value)| format!("{name} = {}\n", quote_setting(value))).collect();
    new.write_text(INHERITED, &lines).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_adoption_follows_includes_and_the_command_line() {
        let folder = tempfile::tempdir().unwrap();
        let data = Marks::for_one_run(folder.path().to_owned());
        data.below("more").clear().unwrap();
        for (name, text) in [
            (
                "postgresql.conf",
                "include 'base.conf'\nwork_mem = 2MB\ninclude_dir 'more'\ninclude_if_exists 'none'\n",
            ),
            (
                "base.conf",
                "TimeZone = 'Asia/Tokyo'\nwork_mem = 1MB\nmax_connections = 10\nssl = on\nfsync = off\n",
            ),
            ("more/a.conf", "search_path = 'a, b'\n"),
            ("more/a.conf.old", "search_path = c\n"),
            ("postmaster.opts", r#"/bin/postgres "-D" "/a=b" "--max_connections=300" "-c" "port=1""#),
        ] {
            data.write_text(name, text).unwrap();
        }
        inherit_settings(
            &FirstData::Adopted("n1".parse().unwrap(), folder.path().display().to_string()),
            &data,
        )
        .unwrap();
        let wanted =
            "max_connections = '300'\nsearch_path = 'a, b'\ntimezone = 'Asia/Tokyo'\nwork_mem = '2MB'\n";
        assert_eq!(data.read_text(INHERITED).unwrap().unwrap(), wanted);
    }
}
