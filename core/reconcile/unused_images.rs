//! Decides which images this node gives up. It takes away only its own tags, so an image stays while anybody else has one.

use std::collections::BTreeMap;

use quorate_model::image::{ImageRemoval, StoredImage, TagOrigin, WantedImage};
use quorate_model::lease::Lease;
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_state::State;

/// Another node may ask for an image whose deploy this node has not applied yet.
const UNUSED_GRACE: Millis = Millis(10_000);
/// Podman pulls an image to resolve its tag, before the deploy is committed.
const PULL_GRACE: Millis = Millis(3_600_000);
/// After a build, its deploy may still build other images, and then wait for its turn.
const BUILD_GRACE: Millis = Millis(24 * 3_600_000);

/// The images of all remembered versions and releases. `None` if this State cannot tell, because it is an agent's part,
/// may be out of date, or has no services.
pub fn list_needed_images(state: &State, lease: Option<&Lease>, now: BootMs) -> Option<Vec<WantedImage>> {
    let is_current = lease.is_some_and(|lease| lease.is_live(now) && state.revision >= lease.revision);
    if !is_current || state.scope.is_some() || state.services.is_empty() {
        return None;
    }
    let newest = state.services.values().map(|service| &service.spec);
    let versions = state.services.values().flat_map(|service| &service.versions).map(|it| &it.spec);
    let released = state.releases.values().flat_map(|release| release.members.values());
    let earlier = state.candidates.values().flat_map(|candidate| candidate.earlier.values());
    let specs = newest.chain(versions).chain(released.chain(earlier).map(|member| &member.spec));
    let mut images: Vec<WantedImage> = specs.filter_map(|spec| WantedImage::of_service(spec)).collect();
    images.sort_by(|one, other| {
        (&one.name, one.digest(), one.id()).cmp(&(&other.name, other.digest(), other.id()))
    });
    images.dedup();
    Some(images)
}

/// What to do in one engine.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ImageSweep {
    /// Needed images that lack this node's tag.
    pub to_tag: Vec<WantedImage>,
    pub to_remove: Vec<ImageRemoval>,
    /// When the next unused image has waited long enough.
    pub next_at: Option<BootMs>,
}

/// Remembers since when each image of one engine has been unused.
#[derive(Debug, Default)]
pub struct UnusedImages {
    since: BTreeMap<String, (StoredImage, BootMs)>,
}

impl UnusedImages {
    pub fn plan_sweep(
        &mut self,
        needed: &[WantedImage],
        stored: &[StoredImage],
        now: BootMs,
        wall: WallMs,
    ) -> ImageSweep {
        let mut sweep = ImageSweep::default();
        let (used, unused): (Vec<&StoredImage>, Vec<&StoredImage>) =
            stored.iter().partition(|image| needed.iter().any(|wanted| may_mean(wanted, image)));
        for image in used.iter().filter(|image| !has_tag(image, &TagOrigin::Kept)) {
            sweep.to_tag.extend(needed.iter().find(|it| it.pin.is_some() && may_mean(it, image)).cloned());
        }
        let earlier = std::mem::take(&mut self.since);
        for image in unused {
            let Some(removal) = plan_removal(image, &used, wall) else { continue };
            // A new tag may come from a cached build, whose deploy is about to need the image again.
            let since = earlier
                .get(&image.id)
                .filter(|(seen, _)| has_same_tags(seen, image))
                .map_or(now, |(_, at)| *at);
            self.since.insert(image.id.clone(), (image.clone(), since));
            let is_only_pulled = has_tag(image, &TagOrigin::Pulled) && !has_tag(image, &TagOrigin::Kept);
            let grace = if is_only_pulled { PULL_GRACE } else { UNUSED_GRACE };
            let due = since + if has_tag(image, &TagOrigin::Draft) { BUILD_GRACE } else { grace };
            if now >= due {
                sweep.to_remove.push(removal);
            } else {
                sweep.next_at = Some(sweep.next_at.map_or(due, |other| other.min(due)));
            }
        }
        sweep
    }
}

/// Engines list tags in any order, and those of other nodes say nothing about a build.
fn has_same_tags(one: &StoredImage, other: &StoredImage) -> bool {
    let covers = |all: &StoredImage, some: &StoredImage| {
        some.tags.iter().all(|tag| tag.1 == TagOrigin::OtherNode || all.tags.contains(tag))
    };
    one.tagged_at == other.tagged_at && covers(one, other) && covers(other, one)
}

fn has_tag(image: &StoredImage, wanted: &TagOrigin) -> bool {
    image.tags.iter().any(|(_, origin)| origin == wanted)
}

fn may_mean(wanted: &WantedImage, image: &StoredImage) -> bool {
    let recorded = [wanted.digest(), wanted.id()];
    if recorded.iter().any(Option::is_some) {
        return image.hashes.iter().any(|hash| recorded.contains(&Some(hash.as_str())));
    }
    image.id.trim_start_matches("sha256:").starts_with(wanted.name.trim_start_matches("sha256:"))
        || image.tags.iter().any(|(tag, _)| shorten_name(tag) == shorten_name(&wanted.name))
}

/// Engines complete a short name in different ways. Comparing only its end may keep too much, but never too little.
fn shorten_name(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name).trim_end_matches(":latest")
}

fn plan_removal(image: &StoredImage, used: &[&StoredImage], wall: WallMs) -> Option<ImageRemoval> {
    let is_kept = has_tag(image, &TagOrigin::Kept);
    let is_old = wall.0.saturating_sub(image.tagged_at.0) >= BUILD_GRACE.0;
    let mut tags = Vec::new();
    for (tag, origin) in &image.tags {
        match origin {
            TagOrigin::Kept | TagOrigin::Pulled | TagOrigin::Draft => tags.push(tag.clone()),
            // The last node that gives the image up takes this tag along.
            TagOrigin::Built { .. } if !has_tag(image, &TagOrigin::OtherNode) => {
                // A build from the cache yields an old image again, but with a new time on its tag.
                let is_superseded =
                    used.iter().any(|it| has_tag(it, origin) && it.tagged_at > image.tagged_at);
                let is_given_up = if is_kept { is_superseded || is_old } else { is_superseded && is_old };
                if !is_given_up {
                    return None;
                }
                tags.push(tag.clone());
            }
            TagOrigin::Built { .. } | TagOrigin::OtherNode | TagOrigin::User => {}
        }
    }
    if image.has_container || tags.is_empty() {
        return None;
    }
    let includes_digest = has_tag(image, &TagOrigin::Pulled) && tags.len() == image.tags.len();
    Some(ImageRemoval { id: image.id.clone(), tags, includes_digest })
}
