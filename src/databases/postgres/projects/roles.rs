//! A project's three roles: the owner of its database, and two logins that act as the owner.

use quorate_model::project_database::DatabaseLogin;
use quorate_model::project_database::orders::{DatabaseFault, DatabasePassword};
use quorate_model::project_database::roles::name_login_role;

use super::sql::{
    DEPENDENT_OBJECTS_EXIST, has_code, quote_name, quote_text, quote_texts, run_together, select_role,
};
use super::{Project, fail};

impl Project<'_> {
    pub fn list_logins(&self) -> [String; 2] {
        [DatabaseLogin::A, DatabaseLogin::B].map(|login| name_login_role(self.project, login))
    }

    fn has_role(&mut self, role: &str) -> anyhow::Result<bool> {
        self.session.select(&format!("{} is not null", select_role(role)))
    }

    /// Leaves alone what an administrator has changed about a role, such as its connection limit.
    pub fn create_roles(&mut self) -> anyhow::Result<()> {
        let owner = self.owner.clone();
        let mut statements = vec![format!(
            "insert into quorate.projects values ({}, {}) on conflict do nothing",
            quote_text(self.project.as_str()),
            quote_text(&owner)
        )];
        if !self.has_role(&owner)? {
            statements.push(format!("create role {}", quote_name(&owner)));
        }
        for login in self.list_logins() {
            let quoted = quote_name(&login);
            if !self.has_role(&login)? {
                statements.push(format!("create role {quoted}"));
            }
            statements.push(format!("grant {} to {quoted}", quote_name(&owner)));
            // Whatever one login creates thus belongs to the owner, and the other login can use it.
            statements.push(format!("alter role {quoted} set role = {}", quote_text(&owner)));
        }
        run_together(&mut self.session, &statements)
    }

    pub fn open_login(&mut self, login: DatabaseLogin, password: &DatabasePassword) -> anyhow::Result<()> {
        let password = password.expose();
        if password.is_empty() || password.contains(char::is_control) {
            return fail(DatabaseFault::Refused(
                "the password is empty or has a control character".to_owned(),
            ));
        }
        self.create_roles()?;
        let role = name_login_role(self.project, login);
        self.session.set_password(&role, password)?;
        self.session.execute(&format!("alter role {} login valid until 'infinity'", quote_name(&role)))
    }

    pub fn close_login(&mut self, login: DatabaseLogin) -> anyhow::Result<()> {
        let role = name_login_role(self.project, login);
        if self.has_role(&role)? {
            self.session.execute(&format!("alter role {} nologin password null", quote_name(&role)))?;
        }
        Ok(())
    }

    /// Renames the owner's role. The objects keep their owner, and the roles from before an adoption keep their rights.
    pub fn disown(&mut self) -> anyhow::Result<()> {
        let number: Option<String> = self.session.select(&format!("{}::text", select_role(&self.owner)))?;
        if let Some(number) = number {
            let former = format!("former_project_{number}");
            let mut statements: Vec<String> = self.session.select(&format!(
                "array(select format('alter role %I in database %I set role = %L', rolname, datname, {})
                    from pg_db_role_setting join pg_roles r on r.oid = setrole join pg_database d on d.oid = setdatabase
                    where {} = any (setconfig))",
                quote_text(&former),
                quote_text(&format!("role={}", self.owner))
            ))?;
            statements.insert(0, format!("alter role {} rename to {former}", quote_name(&self.owner)));
            for login in self.list_logins() {
                if self.has_role(&login)? {
                    statements.push(format!("revoke {former} from {}", quote_name(&login)));
                }
            }
            // A later owner needs the reserved names for its own versions. An administrator can open or drop these.
            statements.extend(self.session.select::<Vec<String>>(&format!(
                "array(select format('alter database %I allow_connections true; alter database %1$I rename to %I',
                    datname, 'former_database_' || oid)
                    from pg_database where datname in (select database from quorate.versions where {}))",
                self.has_key()
            ))?);
            for table in ["versions", "databases"] {
                statements.push(format!("delete from quorate.{table} where {}", self.has_key()));
            }
            run_together(&mut self.session, &statements)?;
        }
        self.drop_roles()
    }

    pub fn drop_roles(&mut self) -> anyhow::Result<()> {
        self.close_login(DatabaseLogin::A)?;
        self.close_login(DatabaseLogin::B)?;
        let logins = self.list_logins();
        self.session.execute(&format!(
            "select pg_terminate_backend(pid, 5000) from pg_stat_activity where usename = any ({})",
            quote_texts(&logins)
        ))?;
        let roles = [&logins[0], &logins[1], &self.owner].map(|role| quote_name(role)).join(", ");
        let statements = [
            format!("drop role if exists {roles}"),
            format!("delete from quorate.projects where project = {}", quote_text(self.project.as_str())),
        ];
        match run_together(&mut self.session, &statements) {
            // The roles have objects or rights in a database that is not ours to change. Nobody can log in as them.
            Err(error) if has_code(&error, DEPENDENT_OBJECTS_EXIST) => Ok(()),
            outcome => outcome,
        }
    }
}
