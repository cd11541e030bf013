//! Turns the paths that an image declares as `VOLUME` into volumes, for a service with `spec.keep_image_volumes`.

use std::path::{Path, PathBuf};

use bollard::query_parameters::InspectImageOptions;
use quorate_formats::report::write_note;
use quorate_model::mounts::ImagePaths;
use quorate_model::observation::InstanceNote;
use quorate_model::spec::{ContainerWorkload, ServiceSpec, Volume};

use crate::container::engine_access::ReachableEngine;
use crate::container::errors::describe_error;

/// Returns a volume for each `VOLUME` of the image at which the service mounts nothing else.
pub(super) async fn list_image_volumes(
    engine: &ReachableEngine,
    spec: &ServiceSpec,
    container: &ContainerWorkload,
) -> Result<Vec<Volume>, String> {
    let options = spec.container_options();
    if !options.keep_image_volumes {
        return Ok(Vec::new());
    }
    let paths = read_image_paths(engine, &container.image).await?;
    Ok(paths
        .iter()
        .filter(|path| spec.may_get_image_volume(path))
        .map(|path| spec.build_image_volume(path))
        .collect())
}

pub(super) async fn read_image_paths(
    engine: &ReachableEngine,
    reference: &str,
) -> Result<ImagePaths, String> {
    let image = engine
        .docker
        .inspect_image(reference, None::<InspectImageOptions>)
        .await
        .map_err(|error| describe_error(&error))?;
    let declared = image.config.and_then(|config| config.volumes).unwrap_or_default();
    let paths = declared.iter().map(|path| PathBuf::from_iter(Path::new("/").join(path).components()));
    Ok(paths.map(|path| path.display().to_string()).collect())
}

/// The note for an instance without a state folder, whose data do not follow it. It has no comma, since commas separate
/// the notes in a container's label.
pub(super) fn describe_local_volume(volume: &Volume) -> String {
    let target =
        volume.target.as_deref().unwrap_or_default().replace(|c: char| c == ',' || c.is_control(), "?");
    let what = format!(
        "{target} stays on this node if the instance moves; to take it along add the volume {}:{target}",
        volume.name
    );
    write_note(&InstanceNote::ImageVolume(what)).into_owned()
}

#[cfg(test)]
mod tests {
    #[test]
    fn similar_paths_get_different_plain_names() {
        assert_eq!(
            ["/a/b", "/a-b", "/a_2db", "/../é"].map(|path| super::Volume::of_image(path).name),
            ["image-a-b", "image-a_2db", "image-a_5f2db", "image-_2e_2e-_c3_a9"]
        );
    }
}
