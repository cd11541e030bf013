//! Translates `build` into requests, and decides which services run their images. A built image has a name of ours, even
//! if the file gives it one: that tag could be moved by another build, or be in use by another project.

use std::collections::BTreeMap;

use quorate_model::document::Field;
use quorate_model::env_file::is_storable_name;
use quorate_model::image::WantedImage;
use quorate_model::spec::SecretValues;

use super::keys::{ComposeKeys, read_items, read_pairs, read_text};
use super::project::ComposeProject;
use crate::build_request::{
    BUILD_REPOSITORY, BuildChoice, BuildNetwork, BuildRecipe, BuildRequest, Dockerfile,
};
use crate::configs::MAX_VARIABLES;
use crate::context::SourceKey;
use crate::names::join_path;

const NETWORKS: [(&str, BuildNetwork); 3] =
    [("default", BuildNetwork::Default), ("none", BuildNetwork::Isolated), ("host", BuildNetwork::Host)];

fn find_key<'a>(service: &Field<'a>, key: &str) -> Option<Field<'a>> {
    service
        .entries()
        .into_iter()
        .find(|(name, field)| *name == key && !field.is_null())
        .map(|(_, field)| field)
}

fn strip_default_tag(image: &str) -> &str {
    image.strip_suffix(":latest").unwrap_or(image)
}

fn find_written_image(service: &Field<'_>) -> Option<String> {
    let image = read_text(&find_key(service, "image")?).filter(|image| !image.is_empty())?;
    Some(strip_default_tag(&image).to_owned())
}

/// An engine allows fewer names for a repository than Compose does for a service.
fn name_component(name: &str) -> String {
    let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    Vec::from_iter(words).join("-").to_ascii_lowercase()
}

/// Records the requests, and returns the image of each service that runs a built one.
pub(super) fn request_builds<'a>(
    project: &ComposeProject<'a>,
    services: &[(&'a str, Field<'a>)],
) -> BTreeMap<String, String> {
    let context = project.context;
    let options = context.options;
    let mut images: BTreeMap<String, String> = BTreeMap::new();
    if options.builds == BuildChoice::Never {
        return images;
    }
    let mut requests: Vec<BuildRequest> = Vec::new();
    // By the name that Compose would give to the image.
    let mut aliases: BTreeMap<String, String> = BTreeMap::new();
    let mut bases: Vec<(String, SourceKey)> = Vec::new();
    for &(name, ref service) in services {
        let Some(build) = find_key(service, "build") else { continue };
        let written = find_written_image(service);
        let deployed = project.find_deployed(name).and_then(WantedImage::of_service);
        let deployed = deployed.filter(|image| image.name.starts_with(BUILD_REPOSITORY));
        if options.builds == BuildChoice::Needed && written.is_some() && deployed.is_none() {
            continue;
        }
        let Some(recipe) = read_recipe(project, &build) else { continue };
        let at = requests.iter().position(|request| request.recipe == recipe).unwrap_or(requests.len());
        let alias = written.unwrap_or_else(|| format!("{}-{name}", project.name));
        if at == requests.len() {
            let origin = SourceKey::from(&build);
            let others =
                list_base_images(project, &recipe, &origin).into_iter().filter(|base| *base != alias);
            bases.extend(others.map(|base| (base, origin.clone())));
            let mut secret_values = SecretValues::default();
            project.sources.collect_values(&build, &mut secret_values);
            let secrets = recipe.secrets.iter().map(|(id, bytes)| (id, String::from_utf8_lossy(bytes)));
            secret_values.extend(secrets.map(|(id, text)| (id.clone(), text.trim().to_owned())));
            requests.push(BuildRequest {
                service: name.to_owned(),
                repository: format!(
                    "{BUILD_REPOSITORY}/{}/{}",
                    name_component(&project.name),
                    name_component(name)
                ),
                recipe,
                secret_values,
                deployed_image: deployed.as_ref().map(|image| image.name.clone()),
                deployed_id: deployed.and_then(|image| image.pin?.id),
                origin,
            });
        }
        let request = &requests[at];
        let image = options
            .built_images
            .get(&request.service)
            .cloned()
            .unwrap_or_else(|| request.provisional_image());
        aliases.insert(alias, image.clone());
        images.insert(name.to_owned(), image);
    }
    for (base, origin) in bases.iter().filter(|(base, _)| aliases.contains_key(base)) {
        let message = format!("the Dockerfile starts from {base}, which another service builds");
        context.refuse(origin, message, "make both stages of one Dockerfile, and choose them with target");
    }
    for &(name, ref service) in services {
        if let Some(image) = find_written_image(service).and_then(|written| aliases.get(&written)) {
            images.entry(name.to_owned()).or_insert_with(|| image.clone());
        }
    }
    context.builds.replace(requests);
    images
}

/// The images after `FROM`, without the Dockerfile's own stages. A missing Dockerfile is refused.
fn list_base_images(project: &ComposeProject<'_>, recipe: &BuildRecipe, at: &SourceKey) -> Vec<String> {
    let bytes = match &recipe.dockerfile {
        Dockerfile::Inline(text) => text.clone().into_bytes(),
        Dockerfile::Path(path) => project.context.read_dockerfile(at, path),
    };
    let text = String::from_utf8_lossy(&bytes);
    let mut stages: Vec<&str> = Vec::new();
    let mut bases = Vec::new();
    for line in text.lines() {
        let words = Vec::from_iter(line.split_whitespace().filter(|word| !word.starts_with("--")));
        let (keyword, base, stage) = match words[..] {
            [keyword, base] => (keyword, base, None),
            [keyword, base, word, stage] if word.eq_ignore_ascii_case("as") => (keyword, base, Some(stage)),
            _ => continue,
        };
        if keyword.eq_ignore_ascii_case("from") {
            bases.extend((!stages.contains(&base)).then(|| strip_default_tag(base).to_owned()));
            stages.extend(stage);
        }
    }
    bases
}

fn read_recipe<'a>(project: &ComposeProject<'a>, build: &Field<'a>) -> Option<BuildRecipe> {
    let context = project.context;
    let mut keys = ComposeKeys::of_item(context, build, "context");
    let (folder, field) = keys.take_word("context").unwrap_or_else(|| (".".to_owned(), build.clone()));
    let file = keys.take_text("dockerfile");
    let inline = keys.take_text("dockerfile_inline");
    let args = read_assignments(keys.take("args"), |name| project.variables.get(name).cloned());
    let labels = read_assignments(keys.take("labels"), |_| Some(String::new()));
    let target = keys.take_text("target");
    let network =
        keys.take("network").and_then(|field| field.parse_choice(&NETWORKS)).unwrap_or(BuildNetwork::Default);
    let secrets =
        read_items(keys.take("secrets")).iter().filter_map(|item| read_secret(project, item)).collect();
    let no_cache = keys.take_bool("no_cache") == Some(true);
    let pull = keys.take_bool("pull") == Some(true);
    for key in ["cache_from", "cache_to", "tags", "platforms", "provenance", "sbom"] {
        if let Some(unused) = keys.take(key) {
            context.note(
                &unused,
                "dropped: the image is built for this host, with its cache, and is not pushed",
            );
        }
    }
    if folder.contains("://") || folder.starts_with("git@") {
        return context.fail(
            &field,
            "only a folder can be built",
            "add the sources to the project, or name an image",
        );
    }
    let folder = context.resolve_path(&SourceKey::from(&field), &folder)?;
    context.confine_path(&SourceKey::from(&field), &folder)?;
    let dockerfile = match (inline, file) {
        (Some(_), Some(_)) => {
            return context.fail(
                build,
                "there are two Dockerfiles",
                "remove dockerfile or dockerfile_inline",
            );
        }
        (Some(text), None) => Dockerfile::Inline(text),
        (None, file) => Dockerfile::Path(join_path(&folder, file.as_deref().unwrap_or("Dockerfile"))),
    };
    Some(BuildRecipe { context: folder, dockerfile, args, labels, target, network, secrets, no_cache, pull })
}

fn read_assignments(
    field: Option<Field<'_>>,
    find_default: impl Fn(&str) -> Option<String>,
) -> BTreeMap<String, String> {
    let pairs = read_pairs(field, MAX_VARIABLES).into_iter().filter_map(|(name, field)| {
        let value = if field.is_null() { find_default(name) } else { read_text(&field) };
        Some((name.to_owned(), value?))
    });
    pairs.collect()
}

fn read_secret<'a>(project: &ComposeProject<'a>, item: &Field<'a>) -> Option<(String, Vec<u8>)> {
    let context = project.context;
    let mut keys = ComposeKeys::of_item(context, item, "source");
    let source = keys.take_text("source").unwrap_or_default();
    let id = keys.take_text("target").unwrap_or_else(|| source.clone());
    // The builder reads the ID from a list of options, where a comma would begin the next one.
    if !is_storable_name(&id) {
        return context.fail(item, "this is not the name of a secret", "use letters, digits, - and _");
    }
    let mut declared = project.open_declaration("secrets", &source, item)?;
    if let Some((variable, field)) = declared.take_word("environment") {
        return match project.sources.declared_values.get(&field.position()) {
            Some(value) => Some((id, value.clone().into_bytes())),
            None => context.fail(&field, format!("${variable} is not set"), &context.advise_on_variable()),
        };
    }
    let Some((path, field)) = declared.take_word("file") else {
        return context.fail(
            item,
            format!("a build cannot read {source}"),
            "declare it with file or environment",
        );
    };
    let at = SourceKey::from(&field);
    Some((id, context.read_file(&at, &context.resolve_path(&at, &path)?, true)?.bytes))
}
