//! Creates, closes and drops the versions of a database.

use std::collections::BTreeSet;

use quorate_model::project_database::DatabaseVersion;
use quorate_model::project_database::orders::{DatabaseFacts, DatabaseFault, StoredVersion};

use super::records::{NameHolder, quote_version};
use super::sql::{quote_name, quote_text, quote_texts, run_together, select_role};
use super::{Project, checks, extensions, fail, grants};

/// The options that give a new database the encoding and the locale of the row `d`. Its columns differ between releases.
const SELECT_LOCALE: &str =
    "format('encoding %L lc_collate %L lc_ctype %L ', pg_encoding_to_char(encoding), datcollate, datctype)
    || case datlocprovider
        when 'i' then format('locale_provider icu icu_locale %L',
                coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale'))
            || coalesce(' icu_rules ' || quote_literal(to_jsonb(d) ->> 'daticurules'), '')
        when 'b' then format('locale_provider builtin builtin_locale %L', to_jsonb(d) ->> 'datlocale')
        else 'locale_provider libc' end";

pub fn is_live(facts: &DatabaseFacts, version: DatabaseVersion) -> bool {
    facts.live.as_ref().is_some_and(|live| live.version == version)
}

pub fn find_beside(facts: &DatabaseFacts, version: DatabaseVersion) -> Option<&StoredVersion> {
    facts.beside.iter().find(|stored| stored.version == version)
}

impl Project<'_> {
    pub fn check_load(
        &mut self,
        extensions: &BTreeSet<String>,
        bytes: u64,
        freed: u64,
        has_records: bool,
    ) -> anyhow::Result<()> {
        self.check_name(has_records)?;
        self.check_extensions(extensions)?;
        checks::check_room(self.pg, bytes, freed)
    }

    /// Makes an empty database beside the live one, and returns its name.
    pub fn create_version(
        &mut self,
        version: DatabaseVersion,
        extensions: &BTreeSet<String>,
    ) -> anyhow::Result<String> {
        self.drop_version(version)?;
        let database = self.name_beside(version);
        self.session.execute(&format!(
            "insert into quorate.versions values ({}, {}, {}, false, {})",
            self.key(),
            quote_version(version)?,
            quote_text(&database),
            quote_texts(extensions)
        ))?;
        let locale: Option<String> = self.session.select(&format!(
            "(select {SELECT_LOCALE} from pg_database d where datname = {})",
            quote_text(self.name.as_str())
        ))?;
        let quoted = quote_name(&database);
        self.session.execute(&format!(
            "create database {quoted} owner {} template template0 allow_connections false {}",
            quote_name(&self.owner),
            locale.unwrap_or_default()
        ))?;
        let opening = [
            format!("revoke connect on database {quoted} from public"),
            format!("alter database {quoted} allow_connections true"),
        ];
        run_together(&mut self.session, &opening).map(|()| database)
    }

    pub fn begin_load(
        &mut self,
        version: DatabaseVersion,
        extensions: &BTreeSet<String>,
        bytes: u64,
    ) -> anyhow::Result<()> {
        let facts = self.read_facts(true)?;
        let earlier = find_beside(&facts, version);
        if is_live(&facts, version) || earlier.is_some_and(|earlier| earlier.is_whole) {
            return Ok(());
        }
        self.check_load(extensions, bytes, earlier.map_or(0, |earlier| earlier.bytes), true)?;
        self.create_roles()?;
        let mut allowed = extensions.clone();
        if facts.live.is_some() {
            allowed.extend(extensions::list_installed(&mut self.pg.connect_as_client(self.name.as_str())?)?);
        }
        let database = self.create_version(version, extensions)?;
        extensions::allow_during_load(&mut self.pg.connect_as_client(&database)?, &allowed, &self.owner)
    }

    pub fn finish_load(&mut self, version: DatabaseVersion) -> anyhow::Result<()> {
        let facts = self.read_facts(true)?;
        if is_live(&facts, version) {
            return Ok(());
        }
        let Some(stored) = find_beside(&facts, version) else { return fail(DatabaseFault::Missing) };
        let row = format!("{} and version = {}", self.has_key(), quote_version(version)?);
        if !stored.is_whole {
            let wanted =
                self.session.select(&format!("(select extensions from quorate.versions where {row})"))?;
            extensions::end_load(&mut self.pg.connect_as_client(&stored.database)?)?;
            self.create_extensions(&stored.database, &wanted)?;
            if facts.live.is_some() {
                let given = grants::list_object_grants(&mut self.pg.connect_as_client(self.name.as_str())?)?;
                grants::repeat_grants(&mut self.pg.connect_as_client(&stored.database)?, &given)?;
            }
            let closing = [
                format!("alter database {} allow_connections false", quote_name(&stored.database)),
                format!("update quorate.versions set is_whole = true where {row}"),
            ];
            run_together(&mut self.session, &closing)?;
        }
        self.session.execute(&format!(
            "select pg_terminate_backend(pid) from pg_stat_activity where datname = {}",
            quote_text(&stored.database)
        ))
    }

    pub fn erase(&mut self, version: DatabaseVersion) -> anyhow::Result<()> {
        if is_live(&self.read_facts(true)?, version) {
            return fail(DatabaseFault::Refused("that version of the database is in use".to_owned()));
        }
        self.drop_version(version)
    }

    fn drop_version(&mut self, version: DatabaseVersion) -> anyhow::Result<()> {
        self.drop_own_database(&self.name_beside(version))?;
        self.session.execute(&format!(
            "delete from quorate.versions where {} and version = {}",
            self.has_key(),
            quote_version(version)?
        ))
    }

    fn drop_own_database(&mut self, database: &str) -> anyhow::Result<()> {
        let is_template: Option<bool> = self.session.select(&format!(
            "(select datistemplate from pg_database where datname = {} and datdba = {})",
            quote_text(database),
            select_role(&self.owner)
        ))?;
        let Some(is_template) = is_template else { return Ok(()) };
        if is_template {
            self.session.execute(&format!("alter database {} is_template false", quote_name(database)))?;
        }
        self.session.execute(&format!("drop database {} with (force)", quote_name(database)))
    }

    pub fn purge(&mut self) -> anyhow::Result<()> {
        let has_key = self.has_key();
        let versions: Vec<DatabaseVersion> =
            self.session.select(&format!("array(select version from quorate.versions where {has_key})"))?;
        versions.into_iter().try_for_each(|version| self.drop_version(version))?;
        if self.find_name_holder(true)? == NameHolder::This {
            self.drop_own_database(self.name.as_str())?;
        }
        self.session.execute(&format!("delete from quorate.databases where {has_key}"))?;
        // The project may have a database under another name.
        let has_other: bool = self.session.select(&format!(
            "exists (select from pg_database where datdba = {})",
            select_role(&self.owner)
        ))?;
        if has_other { Ok(()) } else { self.drop_roles() }
    }
}
