//! Generates the password of a new PostgreSQL whose secret does not exist.

use std::sync::Arc;

use quorate_host::cluster_time::cluster_now;
use quorate_model::asset::{ConfigBody, Digest};
use quorate_model::database::{DatabaseKind, FirstData};
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::{AssetName, Revision};
use quorate_proto::error::ApiError;
use quorate_state::State;
use quorate_state::command::{Actor, AssetChange, Command, Proposal};
use rand::distr::{Alphanumeric, SampleString};

use crate::artifacts::rejected_error;
use crate::ports::NodeApi;
use crate::write;

const PASSWORD_CHARS: usize = 40;
/// A plan has this in place of each password, so that its digest is the same every time.
const STAND_IN: &[u8] = b"generated";

/// The secrets that a deploy has to store first.
pub(super) struct MissingPasswords(Vec<AssetName>);

fn build_put(name: &AssetName, body: ConfigBody) -> Command {
    Command::ChangeAsset(
        name.clone(),
        AssetChange::PutConfig { body: body.into(), replaces: Some(0), is_held: false },
    )
}

/// The command that a plan has in place of [`store_new_secret`].
pub(super) fn build_stand_in(name: &AssetName, sealed_by: Option<Digest>) -> Command {
    let env_syntax = EnvSyntax::choose(STAND_IN, false);
    build_put(name, ConfigBody { bytes: STAND_IN.to_vec(), sealed_by, env_syntax })
}

pub(super) async fn store_new_secret(
    node_api: &dyn NodeApi,
    name: &AssetName,
    text: String,
) -> Result<(), ApiError> {
    let env_syntax = EnvSyntax::choose(text.as_bytes(), false);
    let (key, bytes) =
        node_api.assets().seal_config(name.clone(), text.into()).await.map_err(rejected_error)?;
    let command = build_put(name, ConfigBody { bytes, sealed_by: Some(key), env_syntax });
    write::submit_command(node_api, None, command).await.map(drop)
}

impl MissingPasswords {
    /// A name that the file has chosen may be mistyped, and data from elsewhere have clients that know their password. Both
    /// need the user's secret. A file with mistakes needs nothing, since the deploy refuses it.
    pub(super) fn find(node_api: &dyn NodeApi, state: &State, text: &str) -> Self {
        // Most files need not be parsed twice.
        if !text.contains(DatabaseKind::Postgres.name()) {
            return Self(Vec::new());
        }
        let specs = state.parse_service_file(text, &node_api.spec_defaults()).unwrap_or_default();
        let names = specs.iter().filter_map(|spec| {
            let database = spec.database.as_ref()?;
            let is_missing = database.kind == DatabaseKind::Postgres
                && matches!(database.first_data, FirstData::New(_))
                && database.password.as_str() == format!("{}-password", spec.name)
                && state.configs.find_version(&database.password, 0).is_none();
            is_missing.then(|| database.password.clone())
        });
        Self(names.collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The commands that precede the deploy in a plan.
    pub(super) fn list_stand_ins(&self) -> Vec<Command> {
        self.0.iter().map(|name| build_stand_in(name, None)).collect()
    }

    /// The State from which the deploy will be planned.
    pub(super) fn assume_stored(&self, mut state: Arc<State>) -> Arc<State> {
        for command in self.list_stand_ins() {
            let state = Arc::make_mut(&mut state);
            state.apply(
                Revision(state.revision.0 + 1),
                &[Proposal::new(Actor::Planner, cluster_now(), command)],
            );
        }
        state
    }

    pub(super) fn note_on_plan(&self) -> Vec<String> {
        self.0
            .iter()
            .map(|name| format!("the deploy generates a password, and stores it as the secret {name}"))
            .collect()
    }

    /// Returns a note for each secret.
    pub(super) async fn store(&self, node_api: &dyn NodeApi) -> Result<Vec<String>, ApiError> {
        let mut notes = Vec::new();
        for name in &self.0 {
            let password = Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_CHARS);
            store_new_secret(node_api, name, password).await?;
            notes.push(format!(
                "generated a password for the user postgres, and stored it as the secret {name}"
            ));
        }
        Ok(notes)
    }
}
