//! Fetches the rows of the cockpit's places that are not in the view. The values follow the columns in the table of
//! places.

use quorate_model::config::RECEIVERS_SECRET;
use quorate_model::units::WallMs;
use quorate_proto as proto;
use quorate_proto::access_service_client::AccessServiceClient;
use quorate_proto::artifact_service_client::ArtifactServiceClient;
use quorate_proto::catalogue_service_client::CatalogueServiceClient;
use quorate_proto::cluster_service_client::ClusterServiceClient;
use quorate_proto::config_service_client::ConfigServiceClient;
use quorate_proto::gossip_service_client::GossipServiceClient;
use quorate_proto::kv_client::KvClient;
use quorate_tui::PlaceValue::{Bytes, Number, Time};
use quorate_tui::{Place, PlaceRow};
use quorate_view::operator_name;
use serde_json::Value;
use tonic::{Code, Status};

use crate::node_channel::NodeChannel;
use crate::setting_rows::setting_row;
use crate::view_stream::MAX_VIEW_BYTES;

/// The most keys and audit records that are fetched.
const MAX_ROWS: u32 = 1_000;
/// The most bytes of a value that a row holds.
const MAX_VALUE_BYTES: usize = 1_000;

/// Returns the rows of a place, and whether the cluster has more.
pub(super) async fn fetch_rows(channel: NodeChannel, place: Place) -> Result<(Vec<PlaceRow>, bool), Status> {
    let mut is_cut = false;
    let rows = match place {
        Place::Artifacts => {
            let answer =
                ArtifactServiceClient::new(channel).list_artifacts(proto::ArtifactName::default()).await?;
            answer.into_inner().items.into_iter().map(artifact_row).collect()
        }
        Place::Configs => {
            let answer = ConfigServiceClient::new(channel).list_configs(proto::ConfigName::default()).await?;
            answer.into_inner().items.into_iter().map(config_row).collect()
        }
        Place::Secrets => {
            let answer = ConfigServiceClient::new(channel).list_configs(proto::ConfigName::default()).await?;
            answer.into_inner().items.into_iter().filter(|config| config.secret).map(secret_row).collect()
        }
        Place::Receivers => {
            let request = proto::ConfigName { config: RECEIVERS_SECRET.to_owned() };
            match ConfigServiceClient::new(channel).list_configs(request).await {
                Err(status) if status.code() == Code::NotFound => {
                    receiver_rows(&proto::ConfigVersions::default())
                }
                answer => receiver_rows(answer?.get_ref()),
            }
        }
        Place::Catalogue => {
            let mut client = CatalogueServiceClient::new(channel).max_decoding_message_size(MAX_VIEW_BYTES);
            let answer = client.list_catalogue(proto::ListCatalogueRequest {}).await?;
            answer.get_ref().items.iter().flat_map(listing_rows).collect()
        }
        Place::Members => {
            let answer =
                GossipServiceClient::new(channel).list_members(proto::ListMembersRequest::default()).await?;
            answer.into_inner().items.into_iter().map(member_row).collect()
        }
        Place::Keyring => {
            let answer =
                GossipServiceClient::new(channel).list_keys(proto::ListKeysRequest::default()).await?;
            answer.into_inner().items.into_iter().map(gossip_key_row).collect()
        }
        Place::Tokens => {
            let answer = AccessServiceClient::new(channel).list_tokens(proto::ListTokensRequest {}).await?;
            answer.into_inner().tokens.into_iter().map(token_row).collect()
        }
        Place::Audit => {
            let answer = AccessServiceClient::new(channel)
                .read_audit(proto::ReadAuditRequest { limit: MAX_ROWS })
                .await?;
            is_cut = answer.get_ref().records.len() >= MAX_ROWS as usize;
            answer.get_ref().records.iter().rev().map(|line| audit_row(line)).collect()
        }
        Place::Settings => {
            let answer =
                ClusterServiceClient::new(channel).get_settings(proto::GetSettingsRequest {}).await?;
            let mut values: Vec<_> = answer.into_inner().values.into_iter().collect();
            values.sort();
            values.into_iter().map(|(name, value)| setting_row(name, value)).collect()
        }
        Place::Keys => {
            // This end sorts after every valid key.
            let request = proto::RangeRequest {
                key: Default::default(),
                range_end: vec![u8::MAX; 4_096].into(),
                limit: MAX_ROWS,
                local: false,
            };
            let answer =
                KvClient::new(channel).max_decoding_message_size(MAX_VIEW_BYTES).range(request).await?;
            is_cut = answer.get_ref().more;
            answer.get_ref().kvs.iter().map(key_row).collect()
        }
        // The cockpit builds these from the view.
        Place::Sessions | Place::Groups | Place::Backups | Place::Silences => Vec::new(),
        // These come from several nodes, through `collect_incidents`.
        Place::Incidents => Vec::new(),
    };
    Ok((rows, is_cut))
}

fn artifact_row(it: proto::ArtifactVersion) -> PlaceRow {
    PlaceRow::new([
        it.name.into(),
        it.version.into(),
        Bytes(it.bytes),
        Time(WallMs(it.at_ms)),
        operator_name(&it.by).into(),
        it.sha256.into(),
        it.used_by.join(" ").into(),
    ])
    .keyed_by(2)
}

fn config_row(it: proto::ConfigVersion) -> PlaceRow {
    let kind = if it.secret { "secret" } else { "config" };
    let row = PlaceRow::new([
        it.name.into(),
        Number(it.version),
        kind.into(),
        // The cluster does not disclose the size of a secret.
        if it.secret { "".into() } else { Bytes(it.bytes) },
        Time(WallMs(it.at_ms)),
        operator_name(&it.by).into(),
        it.used_by.join(" ").into(),
    ]);
    if it.secret { row } else { row.with_content() }
}

fn secret_row(it: proto::ConfigVersion) -> PlaceRow {
    PlaceRow::new([
        it.name.into(),
        Number(it.version),
        Time(WallMs(it.at_ms)),
        operator_name(&it.by).into(),
        it.used_by.join(" ").into(),
    ])
}

/// There is always a row, because the actions that set and test the receivers belong to rows.
fn receiver_rows(answer: &proto::ConfigVersions) -> Vec<PlaceRow> {
    let Some(newest) = answer.items.first() else {
        let note = "nobody is notified, unless a node's own file names a receiver";
        return vec![
            PlaceRow::new(["none".into(), "".into(), "".into(), "".into(), note.into()]).warn_if(true),
        ];
    };
    let row = |name: &str, note: &str| {
        PlaceRow::new([
            name.into(),
            Number(newest.version),
            Time(WallMs(newest.at_ms)),
            operator_name(&newest.by).into(),
            note.into(),
        ])
    };
    if answer.receivers.is_empty() {
        return vec![row("unknown", "this node cannot list the receivers; a test names them")];
    }
    answer.receivers.iter().map(|name| row(name, "")).collect()
}

fn listing_rows(listing: &proto::Listing) -> impl Iterator<Item = PlaceRow> {
    let row = |values: [&str; 5]| {
        let values: Vec<_> = [listing.service.as_str()].into_iter().chain(values).map(Into::into).collect();
        PlaceRow::new(values).keyed_by(2)
    };
    let note = if listing.stale { "stale: this node has no quorum" } else { "" };
    let listed = listing.endpoints.iter().map(move |it| {
        let address = if it.port == 0 { it.host.clone() } else { format!("{}:{}", it.host, it.port) };
        row([&it.id, &address, &it.node, &it.tags.join(" "), note]).warn_if(listing.stale)
    });
    listed.chain(
        listing
            .absent
            .iter()
            .map(move |it| row([&it.id, "", "", "", &format!("excluded: {}", it.why)]).warn_if(true)),
    )
}

fn member_row(it: proto::MemberRow) -> PlaceRow {
    let mut tags: Vec<String> = it.tags.iter().map(|(name, value)| format!("{name}={value}")).collect();
    tags.sort();
    let is_troubled = !["alive", "left"].contains(&it.status.as_str());
    PlaceRow::new([
        it.name.into(),
        it.status.into(),
        it.address.into(),
        it.accusers.join(" ").into(),
        tags.join(" ").into(),
    ])
    .warn_if(is_troubled)
}

fn gossip_key_row(it: proto::KeyRow) -> PlaceRow {
    PlaceRow::new([
        it.id.into(),
        it.used_by.join(" ").into(),
        it.installed_on.join(" ").into(),
        it.missing_on.join(" ").into(),
    ])
    .warn_if(!it.missing_on.is_empty())
}

fn token_row(it: proto::Token) -> PlaceRow {
    let state = match it.joins_left {
        _ if it.ended => "expired".to_owned(),
        Some(left) => format!("valid, joins left: {left}"),
        None => "valid".to_owned(),
    };
    PlaceRow::new([
        it.name.into(),
        it.role.into(),
        Time(WallMs(it.created_at_ms)),
        operator_name(&it.created_by).into(),
        Time(WallMs(it.ends_at_ms)),
        state.into(),
    ])
}

fn audit_row(line: &str) -> PlaceRow {
    let record: Value = serde_json::from_str(line).unwrap_or_default();
    let text = |key: &str| record[key].as_str().filter(|text| !text.is_empty());
    let failure = ["refused", "denied"].into_iter().find_map(|key| Some(format!("{key}: {}", text(key)?)));
    // Recoveries are not in the Raft log, and their records use other keys.
    let what = ["what", "gap", "action"].into_iter().find_map(text).unwrap_or(line);
    let at = ["at", "at_ms"].into_iter().find_map(|key| record[key].as_u64()).unwrap_or(0);
    // The record of a command has an outcome only if the command failed.
    let outcome = failure.as_deref().or(text("outcome")).or(text("what").and(Some("accepted")));
    let [by, outcome, from] = [text("by"), outcome, text("from")].map(|text| text.unwrap_or_default().into());
    PlaceRow::new([Time(WallMs(at)), by, outcome, from, what.into()]).keyed_by(5).warn_if(failure.is_some())
}

fn key_row(it: &proto::KeyValue) -> PlaceRow {
    let mut value = String::from_utf8_lossy(&it.value[..it.value.len().min(MAX_VALUE_BYTES)]).into_owned();
    if it.value.len() > MAX_VALUE_BYTES {
        value.push_str("...");
    }
    let row = |key: String| {
        PlaceRow::new([key.into(), Bytes(it.value.len() as u64), Number(it.mod_revision), value.into()])
    };
    match std::str::from_utf8(&it.key) {
        Ok(key) => row(key.to_owned()),
        // An action would pass this text to a command, where it names a different key.
        Err(_) => row(format!("{} (not UTF-8)", it.key.escape_ascii())).without_actions(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_audit_record_says_whether_its_command_was_accepted() {
        let row = |outcome: &str| {
            PlaceRow::new([Time(WallMs(7)), "ann".into(), outcome.into(), "".into(), "drain n2".into()])
                .keyed_by(5)
        };
        assert_eq!(audit_row(r#"{"at":7,"by":"ann","what":"drain n2"}"#), row("accepted"));
        let refused = audit_row(r#"{"at":7,"by":"ann","what":"drain n2","refused":"no room"}"#);
        assert_eq!(refused, row("refused: no room").warn_if(true));
    }
}
