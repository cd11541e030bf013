//! Reads from an engine's tags which images are this node's, and removes them. Each node has a repository of its own, so
//! the engine itself counts who still wants an image, and the record cannot get out of step with the images.

use bollard::query_parameters::{InspectImageOptions, RemoveImageOptions};
use quorate_model::image::{ImageRemoval, StoredImage, TagOrigin};
use quorate_model::units::WallMs;
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64;

use super::engine_access::ReachableEngine;
use super::errors::{describe_error, http_status};
use super::image_layers::{ListedImage, list_images};
use super::raw_api::{RawApiError, get_json};

/// Each recorded image gets a tag below this repository that spells its digest or ID. An image without a tag is removed by
/// `docker system prune`, and on the containerd store by the next build. The tag also finds a copy again, which has lost
/// its digest, and has another ID if it came from Docker's other store. Releases before 0.13 used the repository itself.
pub(super) const COPIES_REPOSITORY: &str = "localhost/quorate-copy";
const BUILDS_PREFIX: &str = "localhost/quorate-build/";
const PULL_PREFIX: &str = "pulled-";

pub(super) fn name_own_repository(owner: &str) -> String {
    format!("{COPIES_REPOSITORY}/{:016x}", xxh3_64(owner.as_bytes()))
}

/// The tag that records that this node has pulled the image under this reference.
pub(super) fn name_pull_mark(own: &str, id: &str, reference: &str) -> String {
    format!("{own}:{PULL_PREFIX}{:016x}", xxh3_64(format!("{id} {reference}").as_bytes()))
}

#[derive(Deserialize)]
struct ImageUser {
    #[serde(rename = "ImageID")]
    image: String,
}

pub(super) async fn list_stored(reached: &ReachableEngine, own: &str) -> Result<Vec<StoredImage>, String> {
    let users: Vec<ImageUser> =
        get_json(&reached.socket, "/containers/json?all=1").await.map_err(RawApiError::into_message)?;
    let mut stored = Vec::new();
    for listed in list_images(reached).await? {
        let mut image = classify_image(listed, own);
        let digits = image.id.trim_start_matches("sha256:");
        image.has_container = users.iter().any(|user| user.image.ends_with(digits));
        if image.tags.iter().any(|(_, origin)| matches!(origin, TagOrigin::Built { .. })) {
            let path = format!("/images/{}/json", image.id);
            let details: serde_json::Value =
                get_json(&reached.socket, &path).await.map_err(RawApiError::into_message)?;
            let time =
                details["Metadata"]["LastTagTime"].as_str().and_then(|at| at.parse::<jiff::Timestamp>().ok());
            image.tagged_at =
                image.tagged_at.max(convert_seconds(time.map_or(0, jiff::Timestamp::as_second)));
        }
        stored.push(image);
    }
    Ok(stored)
}

fn convert_seconds(seconds: i64) -> WallMs {
    WallMs(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000))
}

fn classify_image(listed: ListedImage, own: &str) -> StoredImage {
    let id = listed.id;
    let names = listed.repo_tags.unwrap_or_default();
    let digests = listed.repo_digests.iter().flatten().filter_map(|name| name.split_once('@'));
    let mut hashes: Vec<String> = digests.map(|(_, digest)| digest.to_owned()).collect();
    hashes.push(id.clone());
    let mut tags = Vec::new();
    // The containerd store also lists references by digest as tags.
    for name in names.iter().filter(|name| !name.contains('@')) {
        let (repository, tag) = name.rsplit_once(':').unwrap_or_default();
        let origin = if (repository == own && tag.starts_with(PULL_PREFIX))
            || names.contains(&name_pull_mark(own, &id, name))
        {
            TagOrigin::Pulled
        } else if repository.starts_with(COPIES_REPOSITORY) {
            hashes.push(tag.replacen('-', ":", 1));
            if repository == own { TagOrigin::Kept } else { TagOrigin::OtherNode }
        } else if repository.starts_with(BUILDS_PREFIX) && tag.starts_with("building-") {
            TagOrigin::Draft
        } else if repository.starts_with(BUILDS_PREFIX) {
            TagOrigin::Built { repository: repository.to_owned() }
        } else {
            TagOrigin::User
        };
        tags.push((name.clone(), origin));
    }
    // The tags that prove the image to be ours are removed last, so that an interrupted removal is taken up again.
    tags.sort_by_key(|(name, _)| name.starts_with(own));
    StoredImage { id, hashes, tags, tagged_at: convert_seconds(listed.created), has_container: false }
}

/// Never forces, so the engine refuses to delete what a container uses. It also deletes the parents that only this image
/// had, which are the steps of the classic builder.
pub(super) async fn remove_tags(reached: &ReachableEngine, removal: &ImageRemoval) -> Result<(), String> {
    let mut references = removal.tags.clone();
    references.extend(removal.includes_digest.then(|| removal.id.clone()));
    for reference in references {
        // A build or a pull may have moved the tag since the images were listed.
        match reached.docker.inspect_image(&reference, None::<InspectImageOptions>).await {
            Ok(found) if found.id.as_ref() == Some(&removal.id) => {}
            Err(error) if http_status(&error) != Some(404) => return Err(describe_error(&error)),
            Ok(_) | Err(_) => continue,
        }
        let outcome = reached.docker.remove_image(&reference, None::<RemoveImageOptions>, None).await;
        outcome.map_err(|error| describe_error(&error))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_ours_only_in_our_repository_or_with_the_mark_of_our_pull() {
        let own = name_own_repository("one");
        let tags = vec![
            ("nginx:1".to_owned(), TagOrigin::Pulled),
            ("nginx:mine".to_owned(), TagOrigin::User),
            (format!("{COPIES_REPOSITORY}:sha256-b"), TagOrigin::OtherNode),
            (format!("{}:sha256-b", name_own_repository("two")), TagOrigin::OtherNode),
            (format!("{own}:sha256-c"), TagOrigin::Kept),
            (name_pull_mark(&own, "sha256:a", "nginx:1"), TagOrigin::Pulled),
        ];
        let repo_tags = Some(tags.iter().map(|(name, _)| name.clone()).collect());
        let image = classify_image(
            ListedImage { id: "sha256:a".to_owned(), repo_tags, ..ListedImage::default() },
            &own,
        );
        assert_eq!(image.tags, tags);
        assert_eq!(image.hashes, ["sha256:a", "sha256:b", "sha256:b", "sha256:c"]);
    }
}
