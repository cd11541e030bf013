//! Translates the stored files of a project's releases again, so that the cluster learns which texts of its earlier
//! versions came from variables. Only a client has the importer.

use std::collections::BTreeSet;

use quorate_cockpit::project_source::ProjectSource;
use quorate_cockpit::released_source::fetch_sources;
use quorate_import::{ForeignFormat, ImportOptions, import_files};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::{ProjectTranslation, SeparateValuesRequest};

use super::edits::{list_compose_files, recall_options};
use super::source_host::SourceHost;
use crate::client::{ApiClient, write_call};
use crate::fetch::fetch_view;

/// Files that can no longer be translated show nothing, and the cluster's answer says so.
fn translate_source(
    source: &ProjectSource,
    node: &str,
    deployed: &[ServiceSpec],
) -> Option<ProjectTranslation> {
    let others = ImportOptions {
        level: Some(FeatureLevel::V0_14),
        local_node: node.to_owned(),
        deployed: deployed.to_vec(),
        ..ImportOptions::default()
    };
    let options = ImportOptions { refers_always: true, ..recall_options(source, others) };
    let host = SourceHost::new(source, None);
    let imported =
        import_files(ForeignFormat::Compose, &list_compose_files(source), &options, Some(&host)).ok()?;
    let uses = imported.services.iter().flat_map(ServiceSpec::list_value_configs);
    let names = BTreeSet::from_iter(uses.map(|config| config.name.as_str()));
    let secrets = imported.configs.iter().filter(|config| names.contains(config.name.as_str()));
    let values =
        secrets.map(|it| (it.name.clone(), String::from_utf8_lossy(&it.bytes).into_owned())).collect();
    Some(ProjectTranslation { spec: imported.text, values })
}

/// Has the cluster encrypt the values in the earlier versions of all projects. Returns notes on what remains.
pub(crate) async fn separate_earlier_values(client: &mut ApiClient) -> Result<Vec<String>, ApiError> {
    let fetched = fetch_view(client, false).await?;
    if fetched.view.cluster.level < FeatureLevel::V0_14 {
        return Ok(Vec::new());
    }
    let node = fetched.asked_node().to_string();
    let specs = fetched.view.list_specs().filter(|spec| spec.group.is_some() || spec.database.is_some());
    let deployed = Vec::from_iter(specs.cloned());
    let containers = deployed.iter().filter(|spec| matches!(spec.workload, Workload::Container(_)));
    let mut notes = Vec::new();
    for project in BTreeSet::from_iter(containers.filter_map(|spec| spec.group.as_ref())) {
        let sources = fetch_sources(client, project, None).await?;
        let translations =
            sources.iter().filter_map(|(_, source)| translate_source(source, &node, &deployed));
        let request =
            SeparateValuesRequest { project: project.to_string(), translations: translations.collect() };
        notes.extend(write_call!(client, ClusterServiceClient::separate_values, request)?.notes);
    }
    Ok(notes)
}
