//! Which images the project may use. The host has the images and registry logins of all projects, and only the name of an
//! official image of Docker Hub shows that it is public.

use quorate_model::image::WantedImage;

use super::scope::ProjectScope;
use crate::build_request::BUILD_REPOSITORY;
use crate::names::is_within;

/// Before a colon, these name an ID, or one of the places that Podman reads images from.
const RESERVED_NAMES: &str = "atomic containers-storage dir docker-archive docker-daemon localhost oci oci-archive ostree \
                              sha256 sha384 sha512 sif tarball";

/// The name without its tag, its digest, and what an engine adds by default.
fn name_repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    let last_part = name.rfind('/').unwrap_or(0);
    let name = name[last_part..].find(':').map_or(name, |colon| &name[..last_part + colon]);
    ["index.docker.io/", "docker.io/", "library/"]
        .into_iter()
        .fold(name, |rest, prefix| rest.strip_prefix(prefix).unwrap_or(rest))
}

fn is_official(scope: &ProjectScope<'_>, name: &str) -> bool {
    // Podman finds `localhost/blog` by its short name.
    let is_same = |image: &str| name_repository(image).trim_start_matches("localhost/") == name;
    let is_foreign = scope.foreign.iter().any(|spec| {
        WantedImage::of_service(spec).is_some_and(|image| image.id().is_some() && image.digest().is_none() && is_same(&image.name))
            // Compose names the images that it builds in this way.
            || (name.contains(['-', '_']) && name.replace('_', "-") == spec.name.as_str())
    });
    !(is_foreign
        || name.contains('/')
        || name.chars().all(|c| c.is_ascii_hexdigit())
        || RESERVED_NAMES.split(' ').any(|reserved| reserved == name)
        || scope.restriction.local_images.iter().any(|image| is_same(image)))
}

/// True if a build may read the image. Its tag may have variables. The name of a stage passes as that of an official image.
pub(super) fn may_read(scope: &ProjectScope<'_>, image: &str) -> bool {
    let name = name_repository(image);
    // A variable could turn `host:$TAG` into `host:5000/blog`.
    let is_registry =
        |other: WantedImage| other.name.contains('/') && other.name.split([':', '/']).next() == Some(name);
    let may_be_host = image.contains('$')
        && !name.contains('/')
        && (name.contains('.')
            || name == "docker"
            || scope.foreign.iter().copied().filter_map(WantedImage::of_service).any(is_registry));
    let is_literal = name.chars().all(|c| c.is_ascii_alphanumeric() || "._-/:".contains(c));
    let is_allowed =
        scope.restriction.allowed_images.iter().any(|prefix| is_within(name, name_repository(prefix)));
    is_literal && !may_be_host && (is_allowed || is_official(scope, name))
}

/// A service may also run another tag of a repository that only this project uses.
pub(super) fn may_run(scope: &ProjectScope<'_>, image: &str) -> bool {
    let name = name_repository(image);
    let mut foreign = scope.foreign.iter().copied().filter_map(WantedImage::of_service);
    let is_shared = is_within(name, BUILD_REPOSITORY)
        || RESERVED_NAMES.split(' ').any(|reserved| reserved == name)
        || foreign.any(|other| name_repository(&other.name) == name);
    let mut own = scope.own.iter().copied().filter_map(WantedImage::of_service);
    may_read(scope, image)
        || own.any(|old| old.name == image || (!is_shared && name_repository(&old.name) == name))
}
