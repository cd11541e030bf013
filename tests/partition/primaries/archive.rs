//! A repository of pgBackRest that all hosts share, and whose speed and health a test controls.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use serde_json::{Value, json};

use super::replica_set::{ReplicaSet, describe_postgres, share_folder};
use crate::partition::floating::site::Site;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArchiveHealth {
    Sound,
    Slow,
    Failing,
}

pub struct Archive {
    folder: PathBuf,
}

impl Archive {
    pub fn create(site: &Site) -> Self {
        require("pgbackrest", fs::exists("/usr/bin/pgbackrest").unwrap());
        let archive = Self { folder: share_folder(site, "archive") };
        let folder = archive.folder.display();
        let settings = format!(
            "[global]\nrepo1-path={folder}/repo\nlock-path={folder}/lock\nlog-level-file=off\ncompress-type=lz4\n\
             start-fast=y\nrepo1-retention-full=2\n"
        );
        fs::write(archive.folder.join("pgbackrest.conf"), settings).unwrap();
        archive.set_health(ArchiveHealth::Sound);
        archive
    }

    pub fn set_health(&self, health: ArchiveHealth) {
        let script = match health {
            ArchiveHealth::Sound => "true",
            ArchiveHealth::Slow => "sleep 5",
            ArchiveHealth::Failing => "false",
        };
        fs::write(self.folder.join("gate.new"), script).unwrap();
        fs::rename(self.folder.join("gate.new"), self.folder.join("gate")).unwrap();
    }

    /// The file of a database that archives here, with the manual's parameters.
    pub fn describe_database(&self) -> Value {
        let mut file = describe_postgres();
        let call = format!("sh {}/gate && pgbackrest --stanza=db", self.folder.display());
        file["spec"] = json!({"environment": {"PGBACKREST_CONFIG": self.folder.join("pgbackrest.conf")}});
        let parameters = &mut file["database"]["parameters"];
        parameters["archive_mode"] = "on".into();
        parameters["archive_command"] = format!("{call} archive-push %p").into();
        parameters["restore_command"] = format!("{call} archive-get %f %p").into();
        file
    }

    /// The same file for a database that begins with a backup, restored with these options.
    pub fn describe_restore(&self, options: &[&str]) -> Value {
        let mut file = self.describe_database();
        file["database"].as_object_mut().unwrap().remove("initdb");
        file["database"]["restore"] = [&["pgbackrest", "--stanza=db"], options, &["restore"]].concat().into();
        file
    }
}

impl ReplicaSet {
    pub fn take_first_backup(&self) {
        self.exec("db", &["pgbackrest", "--stanza=db", "stanza-create"]);
        self.exec("db", &["pgbackrest", "--stanza=db", "backup"]);
    }

    /// Waits until the archive has all WAL that was written before this call.
    #[track_caller]
    pub fn await_archived(&self, primary: usize) {
        let is_due = || self.find_folder(primary).join("data/pg/quorate.unarchived").exists();
        await_some("the primary has looked for what its predecessor left", || {
            self.execute(primary, "select pg_switch_wal()");
            if is_due() { Err(String::new()) } else { Ok(()) }
        });
        // After a failure, the archiver tries again only for the next file.
        let waiting = "select count(*) from pg_switch_wal(), pg_ls_archive_statusdir() \
                       where name like '%.ready' and modification < now() - interval '0.3 s';";
        self.await_answer(primary, waiting, "0");
        self.exec("db", &["pgbackrest", "--stanza=db", "check"]);
    }

    /// Restores the newest backup with all WAL since, as a second service, and looks for every confirmed write in it.
    pub fn check_archive(&self, archive: &Archive, primary: usize) {
        let confirmed = self.clients.confirmed_numbers();
        self.await_archived(primary);
        let mut copy = archive.describe_restore(&[]);
        copy.as_object_mut().unwrap().remove("address");
        (copy["name"], copy["replicas"], copy["primary"]) = ("copy".into(), 1.into(), json!({"sync": 0}));
        copy["spec"]["port"] = 5433.into();
        copy["database"]["password"] = "db-password".into();
        copy["database"]["parameters"]["archive_mode"] = "off".into();
        self.deploy(&copy);
        let missing = confirmed.difference(&self.read_numbers_of("copy")).count();
        let log = || self.site.0.run(0, &["logs", "copy/0", "--tail", "80"]).stdout;
        assert_eq!(missing, 0, "the archive lacks writes:\n{}", String::from_utf8_lossy(&log()));
    }

    pub fn find_folder(&self, host: usize) -> PathBuf {
        let slot = self.find_member(host)["slot"].as_str().unwrap().replace('/', ".");
        self.site.0.data(host).join("instances").join(slot)
    }

    /// The numbers in the primary of a service.
    pub fn read_numbers_of(&self, service: &str) -> BTreeSet<u64> {
        let numbers = self.exec(service, &["psql", "-XAtc", "select n from numbers"]);
        numbers.lines().map(|number| number.parse().unwrap()).collect()
    }
}
