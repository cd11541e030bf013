//! Makes a project the owner of a database that is in use, without moving data.
//!
//! The roles that have owned something in it become members of the project's role, so the release that uses them goes on
//! working. `REASSIGN OWNED` would take their other databases along, and refuses the superuser, so each object is altered.

use anyhow::Context;
use quorate_model::project_database::{DatabaseVersion, RESERVED_PREFIX};

use super::sql::{
    quote_name, quote_text, quote_texts, retry_on_locks, run_together, select_database, select_role,
};
use super::{Project, extensions, grants};
use crate::postgres::session::PsqlSession;

/// The users' objects that have an owner of their own. Those with `is_late` run with their owner's rights, and may use one
/// another. Functions in an untrusted language stay the superuser's.
const OBJECTS: &str = "(select rank, rank = 4 as is_late, kind, owner, (pg_identify_object(class, id, 0)).identity from (
        select 1, 'schema', tableoid, oid, nspowner from pg_namespace
            where nspname !~ '^pg_' and nspname <> 'information_schema' and nspowner <> 'pg_database_owner'::regrole
        union all select case when relkind in ('v', 'm') then 4 else 2 end, 'table', tableoid, oid, relowner from pg_class c
            where relkind in ('r', 'p', 'f', 'S', 'v', 'm') and relpersistence <> 't' and not (relkind = 'S' and exists (
                select from pg_depend where (classid, objid, refclassid, deptype) = (c.tableoid, c.oid, c.tableoid, 'a')))
        union all select 3, 'type', tableoid, oid, typowner from pg_type
        union all select 4, 'routine', tableoid, oid, proowner from pg_proc
            where prokind = 'a' or prolang in (select oid from pg_language where lanpltrusted)
        union all select 3, 'operator', tableoid, oid, oprowner from pg_operator
        union all select 3, 'operator class', tableoid, oid, opcowner from pg_opclass
        union all select 3, 'operator family', tableoid, oid, opfowner from pg_opfamily
        union all select 3, 'collation', tableoid, oid, collowner from pg_collation
        union all select 3, 'conversion', tableoid, oid, conowner from pg_conversion
        union all select 3, 'text search configuration', tableoid, oid, cfgowner from pg_ts_config
        union all select 3, 'text search dictionary', tableoid, oid, dictowner from pg_ts_dict
        union all select 3, 'statistics', tableoid, oid, stxowner from pg_statistic_ext
        union all select 3, 'server', tableoid, oid, srvowner from pg_foreign_server
        union all select 3, 'publication', tableoid, oid, pubowner from pg_publication where not puballtables
        union all select 3, 'large object', 'pg_largeobject'::regclass, oid, lomowner from pg_largeobject_metadata
    ) found (rank, kind, class, id, owner)
    where (id >= 16384 or kind in ('schema', 'large object'))
        and coalesce((pg_identify_object(class, id, 0)).schema !~ '^(pg_(toast_)?temp|information_schema$)', true)
        and not exists (select from pg_depend where (classid, objid, objsubid) = (class, id, 0) and deptype in ('e', 'i'))
    ) objects";

/// The application's statements queue behind one that waits for a lock. This is also less than `deadlock_timeout`.
const BRIEF_WAITS: &str = "set lock_timeout = '300ms'";

impl Project<'_> {
    pub fn adopt(&mut self) -> anyhow::Result<()> {
        let mut inside = self.pg.connect_as_client(self.name.as_str())?;
        inside.execute(BRIEF_WAITS)?;
        self.admit_present_users(&mut inside)?;
        self.take_objects(&mut inside)?;
        let name = quote_name(self.name.as_str());
        let statements = [
            format!("alter database {name} owner to {}", quote_name(&self.owner)),
            format!("revoke connect on database {name} from public"),
            format!("grant all on database {name} to {}", quote_name(&self.owner)),
            self.record_live(DatabaseVersion::First, None)?,
        ];
        run_together(&mut self.session, &statements)
    }

    /// Keeps what the roles that use the database can do now, also with the tables of later migrations.
    fn admit_present_users(&self, inside: &mut PsqlSession) -> anyhow::Result<()> {
        let name = quote_name(self.name.as_str());
        let database = select_database(self.name.as_str());
        let owner = quote_name(&self.owner);
        let is_ordinary = format!("not rolsuper and rolname !~ '^(pg_|{RESERVED_PREFIX})'");
        let owners = format!(
            "select owner from {OBJECTS} union all select datdba from pg_database where oid = {database}"
        );
        // The role with the most objects is the application's.
        let former: Vec<String> = inside.select(&format!(
            "array(select rolname from ({owners}) owners join pg_roles on oid = owner where {is_ordinary}
                group by rolname order by count(*) desc, rolname)"
        ))?;
        let mut statements: Vec<String> = inside.select(&format!(
            "array(select format('grant connect on database %I to %I', current_database(), rolname) from pg_roles
                where {is_ordinary} and has_database_privilege(oid, {database}, 'connect') and oid in (
                    select refobjid from pg_shdepend
                        where dbid = {database} or (classid, objid) = ('pg_database'::regclass, {database})
                    union select usesysid from pg_stat_activity where datid = {database}
                    union select member from pg_auth_members
                        where roleid in ('pg_read_all_data'::regrole, 'pg_write_all_data'::regrole))
            union all {})",
            grants::select_default_grants(&quote_text(&owner), &format!("defaclrole in ({owners})"))
        ))?;
        if let Some(main) = former.first() {
            for login in self.list_logins() {
                statements.extend(self.plan_settings(inside, main, &login)?);
            }
        }
        for role in &former {
            statements.extend(self.plan_settings(inside, role, role)?);
            statements.push(format!("grant {owner} to {}", quote_name(role)));
            // What this role creates from now on has to be in the project's dump.
            statements.push(format!(
                "alter role {} in database {name} set role = {}",
                quote_name(role),
                quote_text(&self.owner)
            ));
        }
        retry_on_locks(|| run_together(inside, &statements))
    }

    /// The statements that give `role` the settings that `model` has in this database. Both will act as the project's role,
    /// so `$user` in the search path is replaced by the name that it has stood for.
    fn plan_settings(
        &self,
        inside: &mut PsqlSession,
        model: &str,
        role: &str,
    ) -> anyhow::Result<Vec<String>> {
        let database = select_database(self.name.as_str());
        let mut settings: Vec<String> = inside.select(&format!(
            "array(select distinct on (split_part(setting, '=', 1)) setting from pg_db_role_setting, unnest(setconfig) setting
                where setdatabase in (0, {database}) and setting !~ '^role='
                    and (setrole = {} or setrole = 0 and setting ~ '^search_path=')
                order by split_part(setting, '=', 1), setrole desc, setdatabase desc)",
            select_role(model)
        ))?;
        if inside
            .select(&format!("exists (select from pg_namespace where nspname = {})", quote_text(model)))?
        {
            if !settings.iter().any(|setting| setting.starts_with("search_path=")) {
                settings.push("search_path=\"$user\", public".to_owned());
            }
            for setting in settings.iter_mut().filter(|setting| setting.starts_with("search_path=")) {
                *setting = setting.replace("\"$user\"", &quote_name(model));
            }
        }
        if settings.is_empty() {
            return Ok(Vec::new());
        }
        let role = select_role(role);
        Ok(vec![
            format!("delete from pg_db_role_setting where (setdatabase, setrole) = ({database}, {role})"),
            format!("insert into pg_db_role_setting values ({database}, {role}, {})", quote_texts(&settings)),
        ])
    }

    /// Each table has a transaction of its own, because the application locks them in any order.
    fn take_objects(&self, inside: &mut PsqlSession) -> anyhow::Result<()> {
        let list = |inside: &mut PsqlSession, is_late: bool| {
            inside.select::<Vec<String>>(&format!(
                "array(select format('alter %s %s owner to %I', kind, identity, {}) from {OBJECTS}
                    where owner <> {} and is_late = {is_late} order by rank)",
                quote_text(&self.owner),
                select_role(&self.owner)
            ))
        };
        for statement in list(inside, false)? {
            retry_on_locks(|| inside.execute(&statement)).context(statement)?;
        }
        let mut rest = list(inside, true)?;
        rest.extend(extensions::plan_handover(&self.owner));
        retry_on_locks(|| run_together(inside, &rest))
    }
}
