//! A staging copy must not write to anything of its original.

use super::database::on_cluster;
use super::{assert_has, try_import};
use crate::{ImportOptions, Imported};

const FROM: &str = "backup: {repository: /mnt/backups, from: shop}";

struct Project<'a> {
    web: &'a str,
    keys: &'a str,
    env: &'a str,
}

impl Project<'_> {
    fn translate(&self, name: &str, more: &str, deployed: &[&Imported]) -> Result<Imported, String> {
        let Self { web, keys, env } = self;
        let text = format!(
            "services:\n  web: {{image: web, restart: always, {web}}}\n\
             volumes: {{outer: {{external: true}}}}\nx-quorate: {{{keys} {more}}}"
        );
        let deployed = Vec::from_iter(deployed.iter().flat_map(|it| it.services.clone()));
        let options = ImportOptions { name: Some(name.into()), ..on_cluster(&deployed) };
        try_import(&[("compose.yaml", &text), (".env", env)], &options)
    }
}

#[test]
fn a_new_copy_is_refused_until_its_file_accepts_what_it_shares() {
    for (web, keys, env, name, words) in [
        ("", "after: [db],", "", "db", "share the database server db"),
        (
            "command: 'psql postgres://a:b@DB.quorate.internal/c'",
            "",
            "",
            "db",
            "share the database server db",
        ),
        ("env_file: .env", "", "PGHOST=db.quorate.internal", "db", "probably the database server db"),
        ("environment: {A: '${B}.quorate.internal'}", "", "B=cache", "cache", "the database server cache"),
        ("env_file: .env", "database: db,", "PGHOST=db.quorate.internal", "db", "the database server db"),
        (
            "environment: [DSN]",
            "",
            "DSN=mysql://a:hush-hush@rds.example:3306/c",
            "rds.example",
            "at rds.example",
        ),
        ("environment: [DB_HOST]", "", "DB_HOST=rds.example", "rds.example", "at rds.example"),
        ("volumes: ['outer:/a']", "", "", "outer", "the external volume outer"),
        ("volumes: ['/srv/files:/a']", "", "", "/srv/files", "the path /srv/files"),
    ] {
        let project = Project { web, keys, env };
        let original = project.translate("shop", "", &[]).unwrap();
        let refusal = project.translate("staging", FROM, &[&original]).map(drop).unwrap_err();
        let accepting = format!("copy_may_share: [{name}]");
        assert_has(&refusal, &["line 4: x-quorate.backup.from", words, &accepting]);
        assert!(!refusal.contains("hush"), "{refusal}");
        let copy = project.translate("staging", &format!("{FROM}, {accepting}"), &[&original]).unwrap();
        assert!(project.translate("staging", FROM, &[&original, &copy]).is_ok(), "it is deployed already");
    }
}

#[test]
fn a_copy_with_its_own_data_needs_no_key() {
    let shared = "env_file: .env, volumes: ['/srv/fonts:/a:ro', '/etc/localtime:/b']";
    for ((old_keys, old_env), (keys, env)) in [
        (
            ("database: db, after: [db],", "A=https://mail.example"),
            ("database: db, after: [db],", "A=https://mail.example"),
        ),
        (
            ("after: [db],", "PGHOST=db.quorate.internal"),
            ("after: [spare],", "PGHOST=spare.quorate.internal"),
        ),
        (("", "DB_HOST=web\nB=redis://localhost"), ("", "DB_HOST=web\nB=redis://localhost")),
    ] {
        let original =
            Project { web: shared, keys: old_keys, env: old_env }.translate("shop", "", &[]).unwrap();
        let copy = Project { web: shared, keys, env }.translate("staging", FROM, &[&original]);
        assert_eq!(copy.map(drop), Ok(()));
    }
}
