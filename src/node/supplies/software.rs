//! Looks for the programs and accounts that a process needs on this host, and knows the commands that install them.

use std::path::{Path, PathBuf};

use quorate_host::account_names::{IdKind, find_id};
use quorate_host::layout::DEFAULT_PATH;
use quorate_model::database::DatabaseKind;
use quorate_model::probes::ProcessNeed;
use quorate_model::spec::{ServiceSpec, Workload};

#[derive(Debug)]
pub struct MissingSoftware {
    pub need: ProcessNeed,
    /// The command for Debian and Ubuntu, if one is known.
    pub command: Option<String>,
}

/// The package starts a server of its own, which would take the service's port.
fn lack_server(package: &str, unit: &str) -> MissingSoftware {
    MissingSoftware {
        need: ProcessNeed::Program(package.to_owned()),
        command: Some(format!("sudo apt install {package} && sudo systemctl disable --now {unit}")),
    }
}

/// Blocks, because it asks file systems and the name service. `server_version` is that of the service's primary.
pub fn find_missing_software(spec: &ServiceSpec, server_version: Option<u32>) -> Option<MissingSoftware> {
    let Workload::Process(process) = &spec.workload else { return None };
    let search_path = process.environment.get("PATH").map_or(DEFAULT_PATH, String::as_str);
    let is_missing = |program: &str| {
        if program.contains('/') {
            is_absent(Path::new(program))
        } else {
            search_path.split(':').all(|folder| is_absent(&Path::new(folder).join(program)))
        }
    };
    let account = process.user.as_deref().and_then(|user| user.split(':').next());
    // A server comes first, because its package also creates its account.
    match spec.database.as_ref().map(|database| database.kind) {
        Some(DatabaseKind::Postgres)
            if is_missing("postgres") && !has_packaged_postgres(Path::new("/usr"), server_version) =>
        {
            let package =
                server_version.map_or_else(|| "postgresql".to_owned(), |it| format!("postgresql-{it}"));
            return Some(lack_server(&package, "postgresql"));
        }
        Some(DatabaseKind::Redis) if is_missing("redis-server") && is_missing("valkey-server") => {
            let package = if account == Some("valkey") { "valkey-server" } else { "redis-server" };
            return Some(lack_server(package, package));
        }
        None if spec.front.is_some() && is_missing("caddy") => return Some(lack_server("caddy", "caddy")),
        _ => {}
    }
    if let Some(name) = account.filter(|name| name.parse::<u32>().is_err())
        && matches!(find_id(IdKind::User, name), Ok(None))
    {
        let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
        let command = is_plain.then(|| format!("sudo useradd --system -- {name}"));
        return Some(MissingSoftware { need: ProcessNeed::Account(name.to_owned()), command });
    }
    // An artifact or another service may bring the programs, and a hook may bring the main one.
    if spec.assets.artifact.is_some() || spec.relations().with.is_some() {
        return None;
    }
    let main = process.command.first().filter(|_| spec.hooks.before_start.is_empty());
    let checks = spec.assets.configs.iter().filter_map(|config| config.check.first());
    let program = main.into_iter().chain(checks).find(|program| is_missing(program.as_str()))?;
    Some(MissingSoftware { need: ProcessNeed::Program(program.clone()), command: None })
}

fn is_absent(path: &Path) -> bool {
    path.is_absolute() && matches!(path.try_exists(), Ok(false))
}

/// Looks in the folders of Debian's and Red Hat's packages.
fn has_packaged_postgres(usr: &Path, version: Option<u32>) -> bool {
    [(usr.join("lib/postgresql"), ""), (usr.to_owned(), "pgsql-")].into_iter().any(|(parent, prefix)| {
        let folders: Vec<PathBuf> = match version {
            Some(version) => vec![parent.join(format!("{prefix}{version}"))],
            None => parent.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()).collect(),
        };
        folders.iter().any(|folder| folder.join("bin/postgres").is_file())
    })
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_service};

    use super::*;

    #[test]
    fn a_missing_server_is_named_with_the_package_of_its_version() {
        for (keys, package) in [
            ("database: postgres", "postgresql-999"),
            ("database: valkey", "valkey-server"),
            ("front: {role: single}", "caddy"),
        ] {
            let mut spec = parse_service(&format!("name: a\n{keys}"), &SpecDefaults::default()).unwrap();
            if let Workload::Process(process) = &mut spec.workload {
                process.environment.insert("PATH".to_owned(), "/nonexistent".to_owned());
            }
            let command = find_missing_software(&spec, Some(999)).unwrap().command.unwrap();
            assert!(command.contains(&format!("apt install {package} ")), "{command}");
        }
    }
}
