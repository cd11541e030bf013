//! Answers what an engine has besides its images, for the checks that a node makes before a container comes to it.

use std::collections::BTreeMap;

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_host::lock::lock;
use quorate_host::ports::{ContainerNetwork, EngineHoldings, RunId};
use quorate_model::host_room::DiskContent;
use quorate_model::ids::SlotId;
use quorate_model::image::WantedImage;
use quorate_model::mounts::ImagePaths;
use quorate_model::names::HostNames;
use quorate_model::spec::{ServiceSpec, Transport};
use serde::Deserialize;

use super::ContainerShared;
use super::image_volumes::read_image_paths;
use super::labels::SLOT_LABEL;
use super::networks::{ensure_network, name_group_network};
use super::preflight::{has_network, has_volume};
use super::raw_api::{RawApiError, escape_query, get_json};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PublishingContainer {
    ports: Option<Vec<ListedPort>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedPort {
    public_port: Option<u16>,
    #[serde(rename = "Type")]
    transport: Option<String>,
}

impl EngineHoldings for ContainerShared {
    fn set_host_names(&self, names: &HostNames) {
        lock(&self.host_names).clone_from(names);
    }

    fn inspect_network<'a>(
        &'a self,
        owner: &'a str,
        run: &'a RunId,
    ) -> BoxFuture<'a, Result<Option<ContainerNetwork>, String>> {
        async move { super::host_names::inspect_network(&*self.reachable_engine().await?, owner, run).await }
            .boxed()
    }

    fn list_image_paths<'a>(
        &'a self,
        image: &'a WantedImage,
    ) -> BoxFuture<'a, Result<Option<ImagePaths>, String>> {
        async move {
            let engine = self.reachable_engine().await?;
            let Some((reference, _)) = self.locate_image(&engine, image).await? else { return Ok(None) };
            read_image_paths(&engine, &reference).await.map(Some)
        }
        .boxed()
    }

    fn find_data_root(&self) -> Option<std::path::PathBuf> {
        self.last_reachable().map(|reached| reached.data_root.clone()).filter(|root| root.is_absolute())
    }

    fn measure_contents(&self) -> BoxFuture<'_, Result<Vec<(DiskContent, u64)>, String>> {
        async move { super::disk_use::measure_contents(&*self.reachable_engine().await?).await }.boxed()
    }

    fn has_volume<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool, String>> {
        async move { has_volume(&*self.reachable_engine().await?, name).await }.boxed()
    }

    fn has_network<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool, String>> {
        async move { has_network(&*self.reachable_engine().await?, name).await }.boxed()
    }

    fn reserve_networks<'a>(
        &'a self,
        owner: &'a str,
        users: &'a [(SlotId, &'a ServiceSpec)],
    ) -> BoxFuture<'a, BTreeMap<SlotId, String>> {
        let mut wanted = BTreeMap::<String, Vec<SlotId>>::new();
        // A clone never fails over, and its network may only be made behind the seal.
        for (slot, spec) in users.iter().filter(|(_, spec)| !spec.is_of_clone()) {
            if let Some(name) = name_group_network(owner, spec) {
                wanted.entry(name).or_default().push(slot.clone());
            }
        }
        let names = wanted.keys().cloned().collect();
        async move {
            let mut failures = BTreeMap::new();
            let Some(reached) = self.last_reachable() else { return failures };
            let is_reserved = self.sweeper.reserve(names).await;
            self.sweeper.spawn_if_due(reached.clone(), owner);
            for (name, slots) in wanted {
                let outcome = if is_reserved {
                    ensure_network(&reached, owner, name, None).await
                } else {
                    Err("its network was given up for a container that could not get one".to_owned())
                };
                if let Err(why) = outcome {
                    for slot in slots {
                        failures.insert(slot, why.clone());
                    }
                }
            }
            failures
        }
        .boxed()
    }

    fn is_published_by_instance(
        &self,
        port: u16,
        transport: Transport,
    ) -> BoxFuture<'_, Result<bool, String>> {
        async move {
            let reached = self.reachable_engine().await?;
            let filters = serde_json::json!({"label": [SLOT_LABEL]}).to_string();
            let path = format!("/containers/json?filters={}", escape_query(&filters));
            let running: Vec<PublishingContainer> =
                get_json(&reached.socket, &path).await.map_err(RawApiError::into_message)?;
            let transport = Some(transport.to_string());
            let mut published = running.iter().flat_map(|container| container.ports.iter().flatten());
            Ok(published.any(|it| it.public_port == Some(port) && it.transport == transport))
        }
        .boxed()
    }

    fn count_processors(&self) -> BoxFuture<'_, Result<Option<u32>, String>> {
        async move { Ok(self.reachable_engine().await?.processors) }.boxed()
    }
}
