//! Tests which images a node gives up.

use std::sync::Arc;

use quorate_model::ids::{Revision, ServiceName};
use quorate_model::image::{ImagePin, ImageRemoval, StoredImage, TagOrigin, WantedImage};
use quorate_model::spec::{ContainerEngine, PullPolicy, SpecDefaults, parse_service};
use quorate_model::units::{Millis, WallMs};
use quorate_state::State;

use super::{Case, NOW, service_record};
use crate::unused_images::{UnusedImages, list_needed_images};

const DAY: u64 = 24 * 3_600_000;

fn built() -> TagOrigin {
    TagOrigin::Built { repository: "shop/web".to_owned() }
}

fn store(id: &str, tagged_at: u64, origins: &[TagOrigin]) -> StoredImage {
    let tags =
        origins.iter().enumerate().map(|(at, origin)| (format!("hub/{id}:{at}"), origin.clone())).collect();
    StoredImage {
        id: id.to_owned(),
        hashes: vec![id.to_owned()],
        tags,
        tagged_at: WallMs(tagged_at),
        has_container: false,
    }
}

/// Sweeps an engine with this image and the current one, which was built at 100. A job needs the tag `job:0`.
fn sweep(image: StoredImage, wall: u64) -> Option<ImageRemoval> {
    let job = WantedImage {
        engine: ContainerEngine::Docker,
        name: "job:0".to_owned(),
        pull: PullPolicy::Missing,
        pin: None,
    };
    let pin = ImagePin { id: Some("current".to_owned()), ..ImagePin::default() };
    let needed = [WantedImage { pin: Some(pin), ..job.clone() }, job];
    let stored = [image, store("current", 100, &[TagOrigin::Kept, built()])];
    let mut unused = UnusedImages::default();
    let first = unused.plan_sweep(&needed, &stored, NOW, WallMs(wall));
    assert!(first.to_remove.is_empty());
    unused.plan_sweep(&needed, &stored, first.next_at?, WallMs(wall)).to_remove.pop()
}

#[test]
fn a_node_removes_only_its_own_tags_from_unused_images() {
    let remove = |origins: &[TagOrigin]| {
        sweep(store("old", 1, origins), 200).map(|it| (it.tags.len(), it.includes_digest))
    };
    assert_eq!(remove(&[TagOrigin::Kept, built()]), Some((2, false)));
    assert_eq!(remove(&[TagOrigin::Kept, built(), TagOrigin::OtherNode]), Some((1, false)));
    assert_eq!(remove(&[TagOrigin::Kept, TagOrigin::Pulled]), Some((2, true)));
    assert_eq!(remove(&[TagOrigin::Kept, TagOrigin::Pulled, TagOrigin::User]), Some((2, false)));
    assert_eq!(remove(&[TagOrigin::User, TagOrigin::OtherNode]), None);
    assert_eq!(remove(&[]), None);
    assert_eq!(sweep(store("job", 1, &[TagOrigin::Pulled]), 200), None);
    assert_eq!(sweep(StoredImage { has_container: true, ..store("old", 1, &[TagOrigin::Kept]) }, 200), None);
}

#[test]
fn a_build_waits_a_day_for_its_deploy() {
    for image in [store("overtaken", 50, &[built()]), store("cached", 150, &[TagOrigin::Kept, built()])] {
        assert_eq!(sweep(image.clone(), 200), None);
        assert!(sweep(image, 2 * DAY).is_some());
    }
    let of_stranger = TagOrigin::Built { repository: "wiki/web".to_owned() };
    assert_eq!(sweep(store("other", 1, &[of_stranger]), 2 * DAY), None);
}

#[test]
fn only_a_current_state_says_which_images_are_needed() {
    let Case { mut state, lease, .. } = Case::new("");
    let parse = |image: &str| {
        let text = format!("name: web\nexecutor: docker\nspec: {{image: {image}}}");
        Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap())
    };
    let mut service = service_record(parse("earlier"));
    service.spec = parse("newest");
    state.services.insert(ServiceName::new("web").unwrap(), service);
    let needed = list_needed_images(&state, lease.as_ref(), NOW).unwrap();
    assert_eq!(Vec::from_iter(needed.iter().map(WantedImage::repository)), ["earlier", "newest"]);
    assert_eq!(list_needed_images(&state, lease.as_ref(), NOW + Millis(5_000)), None);
    let mut empty = State::empty();
    empty.revision = state.revision;
    assert_eq!(list_needed_images(&empty, lease.as_ref(), NOW), None);
    state.revision = Revision(1);
    assert_eq!(list_needed_images(&state, lease.as_ref(), NOW), None);
}

#[test]
fn a_cached_rebuild_saves_a_forgotten_image() {
    let mut unused = UnusedImages::default();
    let mut is_removed = |origins: &[TagOrigin], minute: u64| {
        let stored = [store("old", 1, origins)];
        !unused.plan_sweep(&[], &stored, NOW + Millis(minute * 60_000), WallMs(2 * DAY)).to_remove.is_empty()
    };
    assert!(!is_removed(&[TagOrigin::Kept], 0));
    assert!(!is_removed(&[TagOrigin::Kept, TagOrigin::Draft], 1));
    assert!(!is_removed(&[TagOrigin::Kept, TagOrigin::Draft], 30));
    assert!(!is_removed(&[TagOrigin::Kept, built()], 31));
    assert!(is_removed(&[TagOrigin::Kept, built()], 32));
}
