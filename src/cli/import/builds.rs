//! Builds the images of a project, and names them.
//!
//! A tag ends with its image's ID, so it never moves, and two deploys cannot swap their images. For an archive it begins
//! with a digest of the sources, by which a host without the builder's cache recognizes the deployed image.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, anyhow};
use quorate_import::{BuildRecipe, BuildRequest, Dockerfile};
use quorate_proto::error::ApiError;

use super::archive::ProjectArchive;
use super::builder::ImageBuilder;
use crate::output_format::print_note;

/// What the command line says about builds.
#[derive(Clone, Copy)]
pub(crate) struct BuildFlags {
    /// Runs the builder even for unchanged sources.
    pub(crate) is_forced: bool,
    /// Takes newer base images.
    pub(crate) pull: bool,
    /// False for a restricted deploy.
    pub(crate) is_trusted: bool,
}

struct PendingBuild {
    request: BuildRequest,
    /// The request's recipe, with the paths of this host.
    recipe: BuildRecipe,
    /// The image's name up to its ID.
    prefix: String,
}

impl PendingBuild {
    fn locate(request: &BuildRequest, archive: Option<&ProjectArchive>) -> anyhow::Result<Self> {
        let mut recipe = request.recipe.clone();
        let mut prefix = format!("{}:", request.repository);
        if let Some(archive) = archive {
            let locate = |path: &str| -> anyhow::Result<String> {
                let found = archive.locate(path).map_err(|why| anyhow!("{path} cannot be read: {why}"))?;
                found.with_context(|| format!("{path} does not exist"))
            };
            recipe.context = locate(&recipe.context)?;
            let mut sources = vec![PathBuf::from(&recipe.context)];
            if let Dockerfile::Path(path) = &mut recipe.dockerfile {
                *path = locate(path.as_str())?;
                sources.extend([path.clone(), format!("{path}.dockerignore")].map(PathBuf::from));
            }
            // As in the builder's cache, a new secret is no reason to build.
            let settings = BuildRecipe { secrets: BTreeMap::new(), ..request.recipe.clone() };
            let digest = archive.tree.digest(&format!("{settings:?}"), &sources);
            prefix = format!("{prefix}{:012x}-", digest >> 80);
        }
        Ok(Self { request: request.clone(), recipe, prefix })
    }

    /// True if the deployed image was built from the same sources, and is not lost.
    async fn is_deployed(&self, builder: &ImageBuilder) -> bool {
        let BuildRequest { deployed_image: Some(image), deployed_id: Some(id), .. } = &self.request else {
            return false;
        };
        image.starts_with(&self.prefix) && builder.find_id(id).await.is_ok()
    }

    /// An unchanged image keeps its name, since another name would replace the containers.
    fn name_image(&self, id: &str) -> String {
        let ending = format!("{id:.16}");
        let deployed = self.request.deployed_image.clone().filter(|image| image.ends_with(&ending));
        deployed.unwrap_or_else(|| format!("{}{ending}", self.prefix))
    }
}

/// True if the deployed image was built from the sources that this archive has.
pub(super) fn has_deployed_sources(request: &BuildRequest, archive: Option<&ProjectArchive>) -> bool {
    let (Ok(build), Some(image)) = (PendingBuild::locate(request, archive), &request.deployed_image) else {
        return false;
    };
    archive.is_some() && image.starts_with(&build.prefix)
}

/// The builds of one deploy.
pub(super) struct ProjectBuilds {
    builder: ImageBuilder,
    is_trusted: bool,
    pending: Vec<PendingBuild>,
    /// The images that are ready, by the service of their request.
    images: BTreeMap<String, String>,
}

fn build_error(error: anyhow::Error) -> ApiError {
    ApiError::failed(format!("{error:#}; nothing was deployed"), "")
}

impl ProjectBuilds {
    /// Finds out what has to be built, and changes nothing.
    pub(super) async fn survey(
        requests: &[BuildRequest],
        archive: Option<&ProjectArchive>,
        flags: BuildFlags,
    ) -> Result<Self, ApiError> {
        let builder = ImageBuilder::find().await.context("no image can be built").map_err(build_error)?;
        let mut builds =
            Self { builder, is_trusted: flags.is_trusted, pending: Vec::new(), images: BTreeMap::new() };
        for request in requests {
            let mut build = PendingBuild::locate(request, archive).map_err(build_error)?;
            build.recipe.pull |= flags.pull;
            let must_run = archive.is_none() || flags.is_forced || build.recipe.pull || build.recipe.no_cache;
            if !must_run && build.is_deployed(&builds.builder).await {
                builds.images.insert(request.service.clone(), request.provisional_image());
            } else {
                builds.pending.push(build);
            }
        }
        Ok(builds)
    }

    /// Describes the builds, as steps of a plan.
    pub(super) fn list_steps(&self) -> Vec<String> {
        let services = self.pending.iter().map(|build| &build.request.service);
        services
            .map(|service| format!("build the image of {service}, and roll it out if it is new"))
            .collect()
    }

    /// Returns the image of each request. No image gets a lasting tag unless all builds succeed.
    pub(super) async fn run(mut self) -> Result<BTreeMap<String, String>, ApiError> {
        for service in self.images.keys() {
            print_note(&format!(
                "the image of {service} is already built from these sources; --build builds it again"
            ));
        }
        let name_draft = |build: &PendingBuild| {
            format!("{}:building-{:016x}", build.request.repository, rand::random::<u64>())
        };
        let drafts = Vec::from_iter(self.pending.iter().map(name_draft));
        let outcome = self.build_and_tag(&drafts).await;
        for draft in &drafts {
            self.builder.remove_tag(draft).await;
        }
        outcome.map(|()| self.images).map_err(build_error)
    }

    async fn build_and_tag(&mut self, drafts: &[String]) -> anyhow::Result<()> {
        for (build, draft) in self.pending.iter().zip(drafts) {
            let service = &build.request.service;
            print_note(&format!("building the image of {service}"));
            self.builder
                .build(&build.recipe, &build.request.secret_values, draft, self.is_trusted)
                .await
                .with_context(|| format!("the build of {service} failed"))?;
        }
        for (build, draft) in self.pending.iter().zip(drafts) {
            let image = build.name_image(&self.builder.find_id(draft).await?);
            self.builder.add_tag(draft, &image).await?;
            self.images.insert(build.request.service.clone(), image);
        }
        Ok(())
    }
}
