//! Encrypts and decrypts the passwords of projects' databases, and says how a client connects with them.

use std::sync::Arc;

use anyhow::{Context, bail};
use quorate_api::ports::AssetApi;
use quorate_assets::sealing::open_config;
use quorate_model::ids::{AssetName, GroupName};
use quorate_model::project_database::access::{DatabaseAccess, ProjectLogin};
use quorate_model::project_database::orders::DatabasePassword;
use quorate_model::project_database::roles::name_login_role;
use quorate_state::SealedPassword;
use rand::distr::{Alphanumeric, SampleString};

use crate::assets::load_key;
use crate::context::NodeContext;
use crate::handle::NodeHandle;

/// The name from which the key for all these passwords is derived.
const SEAL_NAME: &str = "quorate.database-password";
const PASSWORD_CHARS: usize = 40;

/// The password has only letters and digits, so it needs no quoting in a URL or a shell.
pub(super) async fn generate_password(context: &Arc<NodeContext>) -> anyhow::Result<SealedPassword> {
    let password = Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_CHARS);
    let (key, bytes) = NodeHandle(context.clone()).seal_config(SEAL_NAME.parse()?, password.into()).await?;
    Ok(SealedPassword { key, bytes })
}

pub(super) async fn open_password(
    context: &NodeContext,
    project: &GroupName,
    sealed: &SealedPassword,
) -> anyhow::Result<DatabasePassword> {
    let key = load_key(context, sealed.key).await.with_context(|| {
        format!(
            "the key of the database's password cannot be fetched (if it is lost, run `quorate restart {project} \
             --new-password`)"
        )
    })?;
    let name: AssetName = SEAL_NAME.parse()?;
    Ok(DatabasePassword::new(String::from_utf8(open_config(&key, &name, &sealed.bytes)?)?))
}

impl NodeContext {
    /// The login for the start of an instance. It is known also while the server has no primary.
    pub(crate) async fn find_database_login(&self, project: &GroupName) -> anyhow::Result<ProjectLogin> {
        let state = self.applied_state();
        let record =
            state.project_databases.get(project).with_context(|| format!("{project} has no database"))?;
        let Some(login) = &record.login else { bail!("{}", state.explain_unready_database(project, record)) };
        let server = record.wanted.server.clone();
        let port = state.services.get(&server).and_then(|service| service.spec.workload.listen_port());
        Ok(ProjectLogin {
            port: port.with_context(|| format!("the port of {server} is not known"))?,
            server,
            user: name_login_role(project, login.login),
            password: open_password(self, project, &login.password).await?,
            database: record.wanted.name.clone(),
        })
    }

    /// How a client on this node connects now. The login is open also while the database is missing.
    pub(crate) async fn find_database_access(&self, project: &GroupName) -> anyhow::Result<DatabaseAccess> {
        let ProjectLogin { server, user, password, database, .. } = self.find_database_login(project).await?;
        let state = self.applied_state();
        let record =
            state.project_databases.get(project).with_context(|| format!("{project} has no database"))?;
        let Some(primary) = state.find_writable_primary(&server).filter(|_| record.has_open_login()) else {
            bail!("{}", state.explain_unready_database(project, record));
        };
        let (host, port) = primary.address.clone();
        Ok(DatabaseAccess { host, port, user, password, database })
    }
}
