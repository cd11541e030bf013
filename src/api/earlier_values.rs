//! Encrypts the values that releases before 0.14 have stored in the versions of a project. The models come from the stored
//! files of its releases when the upgrade is finished, or else from the first deploy with references.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use quorate_model::asset::{ConfigBody, MAX_CONFIG_BYTES};
use quorate_model::env_file::{EnvSyntax, write_assignment};
use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::spec::{
    ConfigUse, OpenedSecret, SecretValues, SeparatedValues, ServiceSpec, SpecDefaults, ValueModel,
    parse_services,
};
use quorate_proto::error::ApiError;
use quorate_proto::{ProjectTranslation, SeparateValuesRequest, WriteResponse};
use quorate_state::command::{Command, SeparatedVersion};
use quorate_state::{FormSecret, ReferringForm, State, name_earlier_secret};
use tokio::time::timeout;

use crate::ports::NodeApi;
use crate::{read, write};

/// The keys of secrets may have to come from another node.
const TIMEOUT: Duration = Duration::from_secs(10);

async fn open_variables(
    node_api: &dyn NodeApi,
    state: &State,
    config: &ConfigUse,
) -> anyhow::Result<SecretValues> {
    let name = &config.name;
    let (_, found) =
        state.configs.find_version(name, config.version).with_context(|| format!("{name} is gone"))?;
    let text = node_api.assets().open_config(name.clone(), found.content.clone()).await?;
    let mut values = SecretValues::default();
    values.extend(found.content.env_syntax.parse(&text).map_err(anyhow::Error::msg)?);
    Ok(values)
}

async fn seal_form(
    node_api: &dyn NodeApi,
    service: &ServiceName,
    separated: SeparatedValues,
) -> anyhow::Result<ReferringForm<Arc<ConfigBody>>> {
    let SeparatedValues { texts, values, sources, contents } = separated;
    let lines = String::from_iter(values.expose().iter().map(|(name, value)| write_assignment(name, value)));
    let files = contents.into_iter().map(|it| (it.name.to_string(), it.path, it.text.unwrap_or_default()));
    let mut secrets = Vec::new();
    for (stem, path, text) in
        files.chain((!values.is_empty()).then(|| (format!("{service}-variables"), None, lines)))
    {
        anyhow::ensure!(text.len() <= MAX_CONFIG_BYTES, "they have more than {} KiB", MAX_CONFIG_BYTES >> 10);
        let name = name_earlier_secret(&stem).context("their secret has no valid name")?;
        let env_syntax = EnvSyntax::choose(text.as_bytes(), true);
        let is_exact =
            path.is_some() || env_syntax.parse(text.as_bytes()).is_ok_and(|read| read == *values.expose());
        anyhow::ensure!(is_exact, "a file of variables cannot hold them");
        let (key, bytes) = node_api.assets().seal_config(name.clone(), text.into()).await?;
        let content = Arc::new(ConfigBody { bytes, sealed_by: Some(key), env_syntax });
        secrets.push(FormSecret { name, path, content });
    }
    let emptied =
        sources.iter().filter(|(_, is_empty)| *is_empty).map(|(config, _)| config.name.clone()).collect();
    let sources = sources.into_iter().map(|(config, _)| (config.name, config.version)).collect();
    Ok(ReferringForm { texts, sources, emptied, secrets })
}

async fn separate_service(
    node_api: &dyn NodeApi,
    state: &State,
    name: &ServiceName,
    models: &[ValueModel],
) -> anyhow::Result<()> {
    let mut versions: Vec<SeparatedVersion> = Vec::new();
    for (at, spec) in
        state.list_remembered_specs(name).into_iter().filter(|(_, it)| state.has_unknown_origins(it))
    {
        let mut secrets = Vec::new();
        for config in
            spec.assets.configs.iter().filter(|it| it.path.is_none() && state.is_kept_by_rollback(it))
        {
            let variables = open_variables(node_api, state, config).await?;
            secrets.push(OpenedSecret { config: config.clone(), variables });
        }
        let Some(separated) = spec.separate_values(&secrets, models) else { continue };
        let form = seal_form(node_api, name, separated).await?;
        let (_, digest) = State::key_plain_texts(spec);
        if versions.iter().all(|known| known.digest != digest || known.form.sources != form.sources) {
            versions.push(SeparatedVersion { digest, at, form });
        }
    }
    if !versions.is_empty() {
        let command = Command::SeparateValues(name.clone(), versions);
        write::submit_command(node_api, None, command)
            .await
            .map_err(|error| anyhow::anyhow!(error.message))?;
    }
    Ok(())
}

async fn note_on_failure(
    name: &ServiceName,
    work: impl Future<Output = anyhow::Result<()>>,
) -> Option<String> {
    let error = timeout(TIMEOUT, work).await.unwrap_or_else(|elapsed| Err(elapsed.into())).err()?;
    Some(format!(
        "the earlier versions of {name} still have the values of its variables ({error:#}); to try again, run \
         `quorate version --finish-upgrade`"
    ))
}

/// Takes the deployed services as models. Returns a note for each failure, which does not concern the deploy itself.
pub(super) async fn separate_after_deploy(
    node_api: &dyn NodeApi,
    state: &State,
    specs: &[Arc<ServiceSpec>],
) -> Vec<String> {
    let mut notes = Vec::new();
    for spec in specs.iter().filter(|_| !state.plain_texts.is_empty()) {
        let has_secrets = spec.assets.configs.iter().any(|config| state.is_kept_by_rollback(config));
        let remembered = state.list_remembered_specs(&spec.name);
        // A service that runs already keeps its plain texts, so it shows nothing about their origin.
        if !has_secrets
            || state.may_have_plain_values(spec)
            || !remembered.iter().any(|(_, it)| state.has_unknown_origins(it))
        {
            continue;
        }
        let work = async {
            let mut values = SecretValues::default();
            for config in spec.list_value_configs() {
                values.extend(open_variables(node_api, state, config).await?.expose().clone());
            }
            separate_service(
                node_api,
                state,
                &spec.name,
                &[ValueModel { spec: ServiceSpec::clone(spec), values }],
            )
            .await
        };
        notes.extend(note_on_failure(&spec.name, work).await);
    }
    notes
}

fn read_models(translation: &ProjectTranslation) -> Result<Vec<ValueModel>, ApiError> {
    let specs = parse_services(&translation.spec, &SpecDefaults::default());
    let read = |spec: ServiceSpec| {
        let mut values = SecretValues::default();
        for text in
            spec.list_value_configs().filter_map(|config| translation.values.get(config.name.as_str()))
        {
            values.extend(EnvSyntax::Dotenv.parse(text.as_bytes()).map_err(|why| ApiError::usage(why, ""))?);
        }
        Ok(ValueModel { spec, values })
    };
    specs.map_err(|errors| ApiError::usage(errors.to_string(), ""))?.into_iter().map(read).collect()
}

pub(super) async fn separate_project(
    node_api: &dyn NodeApi,
    request: SeparateValuesRequest,
) -> Result<WriteResponse, ApiError> {
    let project: GroupName = request.project.parse()?;
    let mut models = Vec::new();
    for translation in &request.translations {
        models.extend(read_models(translation)?);
    }
    models.retain(|model| model.spec.group.as_ref() == Some(&project));
    let state = node_api.read_linearizable(read::READ_TIMEOUT).await?;
    let mut notes = Vec::new();
    for name in BTreeSet::from_iter(models.iter().map(|model| model.spec.name.clone())) {
        let own = Vec::from_iter(models.extract_if(.., |model| model.spec.name == name));
        notes.extend(note_on_failure(&name, separate_service(node_api, &state, &name, &own)).await);
    }
    let state = node_api.read_linearizable(read::READ_TIMEOUT).await?;
    notes.extend(describe_remaining(&state, &project));
    Ok(WriteResponse { revision: state.revision.0, notes, ..WriteResponse::default() })
}

/// Names the services of a project whose definitions still have values, or may have some.
fn describe_remaining(state: &State, project: &GroupName) -> Vec<String> {
    let list = |is_named: &dyn Fn(&ServiceName, &ServiceSpec) -> bool| {
        let members = state.services.iter().filter(|(name, service)| {
            state.find_owning_project(name) == Some(project) && is_named(name, &service.spec)
        });
        Some(Vec::from_iter(members.map(|(name, _)| name.as_str())).join(", "))
            .filter(|names| !names.is_empty())
    };
    let running = list(&|_, spec| state.has_plain_values(spec)).map(|names| {
        format!(
            "the values of variables stay as plain text in the running definition of {names}, so that nothing restarts; \
             a release with a new image or a new value removes them"
        )
    });
    let unknown = list(&|name, _| {
        state.list_remembered_specs(name).iter().any(|(_, it)| state.has_unknown_origins(it))
    });
    let unknown = unknown.map(|names| {
        format!(
            "no stored Compose file shows whether the versions of {names} have values of variables; if they do, a \
             release with a new image or a new value removes them"
        )
    });
    running.into_iter().chain(unknown).collect()
}
