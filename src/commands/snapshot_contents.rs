//! `quorate snapshot verify`, and what both it and `restore` say about a snapshot's artifacts, keys and tokens.

use std::path::Path;

use quorate_cli::output_format::{OutputFormat, print, print_json};
use quorate_cli::snapshots::{SnapshotInput, list_missing};
use quorate_cli::table::format_time;
use quorate_history::snapshot_file::Snapshot;
use quorate_host::standard_streams::describe_input;
use quorate_model::text::clean_line;
use quorate_node::recovery::restored_access::{AccessChoice, RestoredAccess};
use quorate_node::recovery::restored_assets::{AssetSources, FoundAssets, check_assets};
use quorate_node::recovery::trial_restore::try_restore;
use quorate_proto::error::ApiError;
use quorate_view::{OutsideNeedKind, group_outside_needs};
use serde_json::json;

pub(super) fn asset_sources<'a>(input: &'a SnapshotInput, data_dir: Option<&'a Path>) -> AssetSources<'a> {
    AssetSources { skips_artifacts: input.no_artifacts, folder: input.artifacts.as_deref(), data_dir }
}

/// Names everything that a restore does not bring back.
pub(super) fn join_missing(assets: &FoundAssets, access: &RestoredAccess) -> Vec<String> {
    [&assets.missing[..], &access.missing[..]].concat()
}

/// Says how to get the missing artifacts and secrets back.
pub(super) fn advise_on_assets(assets: &FoundAssets) -> Option<String> {
    match &assets.absent_folder {
        Some(name) => {
            Some(format!("the artifacts are in the folder {name}: put it beside the file, or name it with --artifacts"))
        }
        None => (!assets.missing.is_empty()).then(|| {
            "for the missing artifacts and keys, name a copy of a node's `chunks` folder with --artifacts; or, once the \
             cluster runs, publish those artifacts and put those secrets again"
                .to_owned()
        }),
    }
}

/// Says which credentials are valid after a restore.
pub(super) fn describe_access(access: &RestoredAccess) -> String {
    let tokens = access.token_names();
    let certificates = match access.keeps_ca() {
        true => "Programs that use the API can keep their ca.pem.",
        false => "To use the API, programs need the new ca.pem and new tokens.",
    };
    let mut text = format!("Hosts cannot join with the old cluster's secret or join tokens. {certificates}");
    if !tokens.is_empty() {
        text.push_str(&format!(
            "\nthese tokens are valid again, even if they were revoked after the snapshot was saved: {}",
            tokens.join(", ")
        ));
    }
    text
}

/// The images that a new host cannot simply pull.
fn list_local_images(snapshot: &Snapshot) -> Vec<String> {
    let services = snapshot.state.services.values().filter(|service| !service.deleting);
    let needs = group_outside_needs(services.map(|service| &*service.spec), None, &|_, _| false);
    needs.into_iter().filter(|need| need.kind == OutsideNeedKind::Image).map(|need| need.name).collect()
}

pub(super) fn verify_snapshot(output: OutputFormat, input: &SnapshotInput) -> Result<(), ApiError> {
    let verify = || {
        let mut snapshot = Snapshot::open(&input.file)?;
        let assets = check_assets(&mut snapshot, asset_sources(input, None))?;
        let access = RestoredAccess::choose(&snapshot, AccessChoice::default())?;
        try_restore(&snapshot, &access, &std::env::temp_dir())?;
        let images = list_local_images(&snapshot);
        anyhow::Ok((snapshot.header, assets, access, images))
    };
    let (header, assets, access, images) = verify().map_err(|error| ApiError::from_error(&error))?;
    if assets.damaged_chunks > 0 {
        return Err(ApiError::failed(
            format!(
                "the artifacts of {} are damaged; a restore would lack {}",
                describe_input(&input.file),
                assets.missing.join(", ")
            ),
            "use another backup; everything else in this one can be restored",
        ));
    }
    let missing = join_missing(&assets, &access);
    if output == OutputFormat::Json {
        let mut value = json!(header);
        value["missing"] = json!(missing);
        value["tokens"] = json!(access.token_names());
        value["images_to_supply"] = json!(images);
        return print_json(&value);
    }
    let mut rest = match missing.is_empty() {
        true => "no artifact, key or token is missing\n".to_owned(),
        false => {
            list_missing(&missing)
                + &advise_on_assets(&assets).map(|advice| advice + "\n").unwrap_or_default()
        }
    };
    for image in &images {
        let image = clean_line(image);
        rest.push_str(&format!(
            "a snapshot holds no images: on a new host, load or build {image}, or log in to its registry\n"
        ));
    }
    print(&format!(
        "it can be restored: {} at revision {}, saved {}\n{rest}",
        header.name,
        header.revision,
        format_time(header.saved_at.0)
    ))
}
