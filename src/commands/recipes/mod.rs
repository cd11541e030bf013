//! `quorate recipe`: prints service files for well-known programs. Each recipe is a variant of [`Recipe`] and a file in
//! this folder, whose `@WORDS@` are replaced by the options.

use std::net::IpAddr;

use clap::{Args, Subcommand};
use quorate_cli::output_format::{OutputFormat, print, print_json};
use quorate_model::ids::ServiceName;
use quorate_proto::error::ApiError;

#[derive(Debug, Subcommand)]
pub(super) enum Recipe {
    /// Run HAProxy on every node, and route requests to services by their label `host`
    #[command(after_help = "Examples:
  quorate recipe haproxy --address 10.0.0.50 > front.yaml
  quorate recipe haproxy --port 8080 | quorate deploy -f - --wait")]
    Haproxy(HaproxyArgs),
}

#[derive(Debug, Args)]
pub(super) struct HaproxyArgs {
    /// The name of the service
    #[arg(long, default_value = "front")]
    name: ServiceName,
    /// A floating address that one healthy instance holds; may be repeated
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    address: Vec<IpAddr>,
    /// The port that clients connect to
    #[arg(long, default_value_t = 80, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
}

pub(super) fn print_recipe(recipe: &Recipe, output: OutputFormat) -> Result<(), ApiError> {
    let text = match recipe {
        Recipe::Haproxy(args) => fill_haproxy(args),
    };
    match output {
        OutputFormat::Json => print_json(&serde_json::json!({ "text": text })),
        OutputFormat::Table => print(&text),
    }
}

fn fill_haproxy(HaproxyArgs { name, address, port }: &HaproxyArgs) -> String {
    let quoted: Vec<String> = address.iter().map(|address| format!("\"{address}\"")).collect();
    let address_line = match &quoted[..] {
        [] => "# For one address that follows a healthy instance, add address: 10.0.0.50".to_owned(),
        [one] => format!("address: {one}"),
        several => format!("address: [{}]", several.join(", ")),
    };
    // Binding to IPv6 fails on a host that has it switched off.
    let bind = if address.iter().any(IpAddr::is_ipv6) {
        ":::{{ instance.ports.http }} v4v6"
    } else {
        ":{{ instance.ports.http }}"
    };
    include_str!("haproxy.yaml")
        .replace("@NAME@", name.as_str())
        .replace("@ADDRESS@", &address_line)
        .replace("@PORT@", &port.to_string())
        .replace("@BIND@", bind)
}
