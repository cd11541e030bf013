//! `quorate recipe`: prints service files for well-known programs. Each recipe is a variant of [`Recipe`] and a file in
//! this folder, which is filled in with the options.

mod caddy;

use std::net::IpAddr;

use clap::{Args, Subcommand};
use quorate_cli::output_format::{OutputFormat, print, print_json};
use quorate_model::ids::ServiceName;
use quorate_proto::error::ApiError;

#[derive(Debug, Subcommand)]
pub(super) enum Recipe {
    /// Run Caddy with automatic HTTPS, and route requests to services by their label `host`
    #[command(after_help = "Examples:
  quorate recipe caddy | quorate deploy -f - --wait
  quorate recipe caddy --acme-ca https://ca.example/acme/directory --email ops@shop.example > front.yaml")]
    Caddy(caddy::CaddyArgs),
    /// Run HAProxy on every node, and route requests to services by their label `host`
    #[command(after_help = "Examples:
  quorate recipe haproxy --address 10.0.0.50 > front.yaml
  quorate recipe haproxy --port 8080 | quorate deploy -f - --wait")]
    Haproxy(HaproxyArgs),
    /// Run PostgreSQL with a primary, synchronous replicas and automatic failover
    #[command(after_help = "Examples:
  quorate recipe postgres | quorate deploy -f - --wait")]
    #[command(mut_arg("name", |arg| arg.required(false).default_value("db")))]
    #[command(mut_arg("port", |arg| arg.required(false).default_value("5432")))]
    Postgres(DatabaseArgs),
    /// Run Redis with a primary, replicas and automatic failover
    #[command(after_help = "Examples:
  quorate config put redis-password --secret -f password.txt
  quorate recipe redis | quorate deploy -f - --wait")]
    #[command(mut_arg("name", |arg| arg.required(false).default_value("redis")))]
    #[command(mut_arg("port", |arg| arg.required(false).default_value("6379")))]
    Redis(DatabaseArgs),
}

#[derive(Debug, Args)]
pub(super) struct DatabaseArgs {
    /// The name of the service; its password is the configuration NAME-password
    #[arg(long)]
    name: ServiceName,
    /// A floating address that follows the primary, for clients outside the cluster; may be repeated
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    address: Vec<IpAddr>,
    /// The port that clients connect to
    #[arg(long, value_parser = clap::value_parser!(u16).range(1024..))]
    port: u16,
    /// The number of members, including the primary; two take no writes while one is down
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    replicas: u8,
    /// Make daily backups in this restic repository instead of the cluster's; needs the secret `backup`
    #[arg(long, value_name = "REPOSITORY")]
    backup: Option<String>,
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
        Recipe::Caddy(args) => caddy::fill_caddy(args),
        Recipe::Haproxy(args) => fill_haproxy(args),
        Recipe::Postgres(args) => fill_database(include_str!("postgres.yaml"), args),
        Recipe::Redis(args) => fill_database(include_str!("redis.yaml"), args),
    };
    match output {
        OutputFormat::Json => print_json(&serde_json::json!({ "text": text })),
        OutputFormat::Table => print(&text),
    }
}

fn format_address_line(addresses: &[IpAddr], provider: Option<&str>, holder: &str) -> String {
    let quoted = Vec::from_iter(addresses.iter().map(|address| match provider {
        Some(provider) => format!("{{ip: \"{address}\", attach: {provider}}}"),
        None => format!("\"{address}\""),
    }));
    match &quoted[..] {
        [] => format!("# For one address that follows {holder}, add address: 10.0.0.50"),
        [one] => format!("address: {one}"),
        several => format!("address: [{}]", several.join(", ")),
    }
}

fn fill_database(file: &str, args: &DatabaseArgs) -> String {
    let backup = match &args.backup {
        Some(repository) => format!("state: {{backup: {}}}", serde_json::Value::from(repository.as_str())),
        None => "# Backups go to the cluster's backup.repository, if it is set. For another, add state: {backup: REPOSITORY}".to_owned(),
    };
    file.replace("@NAME@", args.name.as_str())
        .replace(
            "@ADDRESS@",
            &format_address_line(&args.address, None, "the primary, for clients on other machines"),
        )
        .replace("@PORT@", &args.port.to_string())
        .replace("@REPLICAS@", &args.replicas.to_string())
        .replace("@BACKUP@", &backup)
}

fn fill_haproxy(HaproxyArgs { name, address, port }: &HaproxyArgs) -> String {
    // Binding to IPv6 fails on a host that has it switched off.
    let bind = if address.iter().any(IpAddr::is_ipv6) {
        ":::{{ instance.ports.http }} v4v6"
    } else {
        ":{{ instance.ports.http }}"
    };
    include_str!("haproxy.yaml")
        .replace("@NAME@", name.as_str())
        .replace("@ADDRESS@", &format_address_line(address, None, "a healthy instance"))
        .replace("@PORT@", &port.to_string())
        .replace("@BIND@", bind)
}
