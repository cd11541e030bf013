//! Asks an engine what it keeps on its disk, as `docker system df` does.

use quorate_model::host_room::DiskContent;
use quorate_model::spec::ContainerEngine;
use serde_json::Value;

use super::engine_access::ReachableEngine;
use super::raw_api::{RawApiError, get_json};

pub(super) async fn measure_contents(reached: &ReachableEngine) -> Result<Vec<(DiskContent, u64)>, String> {
    let answer: Value = get_json(&reached.socket, "/system/df").await.map_err(RawApiError::into_message)?;
    Ok(read_contents(reached.engine, &answer))
}

fn read_contents(engine: ContainerEngine, answer: &Value) -> Vec<(DiskContent, u64)> {
    // Newer engines send totals, and older ones lists, in which an unknown size is -1.
    let total = |section: &str| answer[section]["TotalSize"].as_u64();
    let sum = |list: &str, size: &str| {
        // A shared record of the build cache is a layer of an image.
        let items = answer[list]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|item| item["Shared"].as_bool() != Some(true));
        items.filter_map(|item| item.pointer(size)?.as_u64()).fold(0, u64::saturating_add)
    };
    let layers = answer["LayersSize"].as_u64().filter(|bytes| *bytes > 0);
    let images = total("ImageUsage").or(layers).unwrap_or_else(|| sum("Images", "/Size"));
    let cache = total("BuildCacheUsage").unwrap_or_else(|| sum("BuildCache", "/Size"));
    let written = total("ContainerUsage").unwrap_or_else(|| sum("Containers", "/SizeRw"));
    let volumes = total("VolumeUsage").unwrap_or_else(|| sum("Volumes", "/UsageData/Size"));
    vec![
        (DiskContent::Images(engine), images),
        (DiskContent::BuildCache, cache),
        (DiskContent::Containers(engine), written.saturating_add(volumes)),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sizes_are_read_from_lists_and_from_totals() {
        let read = |answer: Value| -> Vec<u64> {
            read_contents(ContainerEngine::Docker, &answer).into_iter().map(|(_, bytes)| bytes).collect()
        };
        let lists = json!({
            "LayersSize": 70,
            "Images": [{"Size": 60}, {"Size": 60}],
            "BuildCache": [{"Size": 5, "Shared": false}, {"Size": 50, "Shared": true}],
            "Containers": [{"SizeRw": 1}, {}],
            "Volumes": [{"UsageData": {"Size": -1}}, {"UsageData": {"Size": 2}}],
        });
        assert_eq!(read(lists), [70, 5, 3]);
        assert_eq!(read(json!({"ImageUsage": {"TotalSize": 9}, "BuildCache": null})), [9, 0, 0]);
    }
}
