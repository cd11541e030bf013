//! `quorate catalogue`: the endpoints of each service.

use clap::Args;
use quorate_proto::catalogue_service_client::CatalogueServiceClient;
use quorate_proto::error::ApiError;
use quorate_proto::{GetListingRequest, ListCatalogueRequest, ListCatalogueResponse, Listing};
use quorate_state::format_address;
use serde_json::json;

use crate::client::{ApiClient, write_call};
use crate::output_format::{OutputFormat, print, print_json, print_note};
use crate::table::TextTable;

const NOT_KNOWN: &str = "this node cannot tell whether there are endpoints; ask a node that has a quorum";

#[derive(Debug, Args)]
pub struct CatalogueArgs {
    /// Show only this service
    service: Option<String>,
    /// Show only the endpoints with this tag, such as leader
    #[arg(long, requires = "service")]
    tag: Option<String>,
    /// Print the service again whenever its endpoints change
    #[arg(short, long, requires = "service")]
    watch: bool,
}

pub(super) async fn show_catalogue(client: &mut ApiClient, args: CatalogueArgs) -> Result<(), ApiError> {
    let output = client.output;
    let Some(service) = args.service else {
        let ListCatalogueResponse { items, stale } =
            write_call!(client, CatalogueServiceClient::list_catalogue, ListCatalogueRequest {})?;
        return if output == OutputFormat::Json {
            print_json(&json!({"items": items, "stale": stale}))
        } else {
            print_listings(items, if stale { NOT_KNOWN } else { "nothing is deployed or registered" })
        };
    };
    let mut request =
        GetListingRequest { service, tag: args.tag.unwrap_or_default(), ..GetListingRequest::default() };
    while args.watch || request.index.is_empty() {
        let listing = write_call!(client, CatalogueServiceClient::get_listing, request.clone())?;
        match output {
            _ if std::mem::replace(&mut request.index, listing.index.clone()) == listing.index => {}
            OutputFormat::Json => print_json(&listing)?,
            OutputFormat::Table if listing.stale => print_listings(vec![listing], NOT_KNOWN)?,
            OutputFormat::Table => {
                print_listings(vec![listing], &format!("nobody offers {}", request.service))?;
            }
        }
    }
    Ok(())
}

fn print_listings(listings: Vec<Listing>, empty: &str) -> Result<(), ApiError> {
    if listings.iter().any(|it| it.stale) {
        print_note("STALE: this node lacks a quorum or recent reports, so it shows what it last knew");
    }
    let mut table = TextTable::new(["SERVICE", "ID", "ADDRESS", "NODE", "TAGS", "LEFT OUT"]);
    for Listing { service, endpoints, absent, .. } in listings {
        for it in endpoints {
            let mut named = Vec::from_iter(it.ports.iter().map(|(name, port)| format!(" {name}={port}")));
            named.sort();
            table.add_row([
                service.clone(),
                it.id,
                format_address(&it.host, it.port as u16) + &named.concat(),
                it.node,
                it.tags.join(","),
                String::new(),
            ]);
        }
        for it in absent {
            table.add_row([service.clone(), it.id, String::new(), String::new(), String::new(), it.why]);
        }
    }
    print(&table.render(empty))
}
