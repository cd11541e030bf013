//! Decides what a deploy may do that is restricted to one project. It judges the translated specs and builds, so it does
//! not matter which of Compose's forms has led to them. Whatever these rules do not allow has to stay as it is deployed.

mod dockerfile;
mod host_access;
mod images;
mod keys;
mod scope;

use quorate_model::spec::{ServiceSpec, Workload};

use self::host_access::{find_host_access, is_same_program};
use self::scope::ProjectScope;
use crate::build_request::{BuildNetwork, BuildRecipe, BuildRequest, Dockerfile};
use crate::compose::terms::name_key;
use crate::context::ImportContext;
use crate::draft::ServiceDraft;
use crate::input::DeployRestriction;

const REMEDY: &str = "an admin has to deploy this change";

/// Refuses every key that goes too far. Each of the services was read from the draft of its name.
pub(crate) fn check_restriction(
    context: &ImportContext<'_>,
    restriction: &DeployRestriction,
    services: &[ServiceSpec],
    drafts: &[ServiceDraft],
) {
    let scope = ProjectScope::new(context, restriction, services);
    for new in services {
        let Some(draft) = drafts.iter().find(|draft| draft.is_named(new.name.as_str())).or(drafts.first())
        else {
            continue;
        };
        for key in keys::list_forbidden_keys(&scope, new, draft) {
            let message = format!(
                "a restricted deploy may not add, change or remove {} of {}",
                name_key(key),
                new.name
            );
            context.refuse(draft.find_origin(key), message, REMEDY);
        }
        check_names(&scope, new, draft);
        check_program(&scope, new, draft);
    }
    // A file that no service uses would be stored unchecked.
    let used = Vec::from_iter(
        services.iter().flat_map(|spec| spec.assets.stored_configs()).map(|config| config.name.as_str()),
    );
    context.configs.borrow_mut().retain(|file| used.contains(&file.name.as_str()));
    for build in context.builds.borrow().iter() {
        check_build(&scope, build);
    }
}

fn check_names(scope: &ProjectScope<'_>, new: &ServiceSpec, draft: &ServiceDraft) {
    let refuse = |key: &str, name: &str| {
        let message = format!("a restricted deploy may not use the name {name}");
        scope.context.refuse(draft.find_origin(key), message, format!("rename it, or else {REMEDY}"));
    };
    if !scope.is_own(new) || !scope.may_name_service(&new.name) {
        refuse("name", new.name.as_str());
    }
    let old = scope.find_deployed(&new.name);
    // A stack takes the data of the services that it lists, also of those in inactive profiles.
    for name in new.stack.iter().flat_map(|stack| &stack.services) {
        let is_listed =
            old.and_then(|old| old.stack.as_ref()).is_some_and(|stack| stack.services.contains(name));
        if !is_listed && scope.services.iter().all(|spec| spec.name != *name) && !scope.may_name_service(name)
        {
            refuse("name", name.as_str());
        }
    }
    let written = scope.context.configs.borrow();
    for config in new.assets.stored_configs() {
        let is_written = written.iter().any(|file| file.name == config.name.as_str());
        let is_used = old.is_some_and(|old| old.assets.stored_configs().any(|used| used.name == config.name));
        let is_allowed = if is_written { scope.may_store_config(&config.name) } else { is_used };
        if !is_allowed && is_used {
            let message = format!("a restricted deploy may not change the content of {}", config.name);
            scope.context.refuse(draft.find_origin("configs"), message, REMEDY);
        } else if !is_allowed {
            refuse("configs", config.name.as_str());
        }
    }
}

fn check_program(scope: &ProjectScope<'_>, new: &ServiceSpec, draft: &ServiceDraft) {
    let Workload::Container(container) = &new.workload else { return };
    let context = scope.context;
    let builds = context.builds.borrow();
    let build = builds.iter().find(|build| {
        context.options.built_images.get(&build.service).cloned().unwrap_or_else(|| build.provisional_image())
            == container.image
    });
    if build.is_none() && !images::may_run(scope, &container.image) {
        let message = format!("a restricted deploy may not use the image {}", container.image);
        context.refuse(draft.find_origin("spec.image"), message, REMEDY);
    }
    let Some(old) = scope.find_deployed(&new.name) else { return };
    let Some(key) = find_host_access(&scope.restriction.deployed, old) else { return };
    let has_new_sources =
        build.is_some_and(|build| !scope.restriction.unchanged_builds.contains(&build.service));
    if has_new_sources || !is_same_program(old, new) {
        let message = format!(
            "with this key, {} can reach the host, so a restricted deploy may not change what it runs",
            new.name
        );
        context.refuse(draft.find_origin(key), message, REMEDY);
    }
}

fn check_build(scope: &ProjectScope<'_>, build: &BuildRequest) {
    let context = scope.context;
    let refuse =
        |what: &str| context.refuse(&build.origin, format!("a restricted build may not use {what}"), "");
    // Without `..`, so that a new key does not compile until it is considered here. The archive confines the paths.
    let BuildRecipe {
        dockerfile,
        args,
        network,
        context: _,
        labels: _,
        target: _,
        secrets: _,
        no_cache: _,
        pull: _,
    } = &build.recipe;
    match network {
        BuildNetwork::Default | BuildNetwork::Isolated => {}
        BuildNetwork::Host => refuse("the host's network"),
    }
    for name in args.keys() {
        let is_setting = name.starts_with("BUILDKIT_") && name != "BUILDKIT_INLINE_CACHE";
        if is_setting || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            refuse(&format!("the argument {name}"));
        }
    }
    let bytes = match dockerfile {
        Dockerfile::Inline(text) => text.clone().into_bytes(),
        // The stored variables hide that file from this check, but not from the builder.
        Dockerfile::Path(path) if path.ends_with("/.env") => return refuse(".env as its Dockerfile"),
        Dockerfile::Path(path) => context.read_dockerfile(&build.origin, path),
    };
    if let Some((line, what)) = dockerfile::find_breach(scope, &String::from_utf8_lossy(&bytes)) {
        refuse(&format!("{what} (line {line} of its Dockerfile)"));
    }
}
