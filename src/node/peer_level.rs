//! Exchanges feature levels in the headers of a heartbeat stream. Release 0.1 sends no header, and is sent nothing that
//! it cannot read.

use quorate_model::level::FeatureLevel;
use tonic::metadata::MetadataMap;

const LEVEL_HEADER: &str = "quorate-level";
/// This capability has no feature level, because nothing stored depends on it.
const OMITS_USAGE_HEADER: &str = "quorate-omits-usage";

/// Writes this node's level.
pub(super) fn write_level(metadata: &mut MetadataMap) {
    metadata.insert(LEVEL_HEADER, i32::from(FeatureLevel::NEWEST.0).into());
    metadata.insert(OMITS_USAGE_HEADER, 1.into());
}

/// True if the other end understands `Watched` messages.
pub(super) fn can_omit_usage(metadata: &MetadataMap) -> bool {
    metadata.contains_key(OMITS_USAGE_HEADER)
}

/// Returns the other end's level, capped at the newest level of this release.
pub(super) fn read_level(metadata: &MetadataMap) -> FeatureLevel {
    let level = metadata.get(LEVEL_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    level.map_or(FeatureLevel::FIRST, |level| FeatureLevel(level).min(FeatureLevel::NEWEST))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_says_nothing_is_of_the_first_release() {
        let mut metadata = MetadataMap::new();
        assert_eq!(read_level(&metadata), FeatureLevel::FIRST);
        write_level(&mut metadata);
        assert_eq!(read_level(&metadata), FeatureLevel::NEWEST);
        metadata.insert(LEVEL_HEADER, 200.into());
        assert_eq!(read_level(&metadata), FeatureLevel::NEWEST);
    }
}
