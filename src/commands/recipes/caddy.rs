//! The options of `quorate recipe caddy`. Most end up in YAML, a template and a Caddyfile at once, so they are limited
//! to characters that mean nothing in any of the three.

use std::net::IpAddr;

use clap::Args;
use quorate_host::bounded_read::read_small_text;
use quorate_model::ids::ServiceName;

use super::format_address_line;

const ROOT_FILE: &str = "acme-root.pem";
const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";

#[derive(Debug, Args)]
pub(in crate::commands) struct CaddyArgs {
    /// The name of the service
    #[arg(long, default_value = "front")]
    name: ServiceName,
    /// A floating address that follows the front; may be repeated
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    address: Vec<IpAddr>,
    /// The provider that routes the address; for hetzner, store its API token as the secret hcloud-token
    #[arg(long, requires = "address", value_parser = [quorate_model::address::HETZNER])]
    provider: Option<String>,
    /// An e-mail address at which the certificate authority can reach you
    #[arg(long, value_name = "ADDRESS", value_parser = parse_email)]
    email: Option<String>,
    /// The ACME directory of another authority than Let's Encrypt
    #[arg(long, value_name = "URL", value_parser = parse_directory)]
    acme_ca: Option<String>,
    /// A PEM file with the root certificate of that directory's server, if the hosts do not trust it
    #[arg(long, value_name = "FILE", requires = "acme_ca", value_parser = read_root_file)]
    acme_ca_root: Option<String>,
    /// Back the certificates up to this restic repository, with the secret `backup`
    #[arg(long, value_name = "REPOSITORY")]
    backup: Option<String>,
}

fn has_only(text: &str, punctuation: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

fn parse_email(text: &str) -> Result<String, String> {
    let is_part = |part: &str| !part.is_empty() && has_only(part, ".-_+");
    match text.split_once('@') {
        Some((user, domain)) if is_part(user) && is_part(domain) => Ok(text.to_owned()),
        _ => Err("write an address such as ops@shop.example".to_owned()),
    }
}

fn parse_directory(text: &str) -> Result<String, String> {
    match text.strip_prefix("https://") {
        Some(rest) if !rest.is_empty() && has_only(rest, ".-_~:/%?=&[]") => Ok(text.to_owned()),
        _ => Err("write a URL such as https://ca.example/acme/directory".to_owned()),
    }
}

fn read_root_file(path: &str) -> Result<String, String> {
    extract_certificates(&read_small_text(path).map_err(|error| error.to_string())?)
}

/// Keeps only the certificates, because a PEM file may hold a private key too, and a service file is no secret.
fn extract_certificates(pem: &str) -> Result<String, String> {
    let bodies = pem.split(PEM_BEGIN).skip(1).filter_map(|rest| Some(rest.split_once(PEM_END)?.0));
    let mut lines = Vec::new();
    for body in bodies.filter(|body| body.split_whitespace().all(|line| has_only(line, "+/="))) {
        lines.push(PEM_BEGIN);
        lines.extend(body.split_whitespace());
        lines.push(PEM_END);
    }
    if lines.is_empty() {
        return Err(format!("the file has no certificate; it needs a line {PEM_BEGIN}"));
    }
    Ok(lines.join("\n"))
}

fn indent_lines(text: &str, width: usize) -> String {
    text.lines().flat_map(|line| [" ".repeat(width), line.to_owned(), "\n".to_owned()]).collect()
}

pub(super) fn fill_caddy(args: &CaddyArgs) -> String {
    let CaddyArgs { name, address, provider, email, acme_ca, acme_ca_root, backup } = args;
    let issuer = [
        Some(acme_ca.as_ref().map_or_else(
            || "# Let's Encrypt. For another authority, add: dir URL".to_owned(),
            |url| format!("dir {url}"),
        )),
        acme_ca_root.as_ref().map(|_| format!("trusted_roots {ROOT_FILE}")),
        email.as_ref().map(|email| format!("email {email}")),
    ];
    let issuer: Vec<String> = issuer.into_iter().flatten().collect();
    let root_config = acme_ca_root
        .as_ref()
        .map(|pem| format!("  - name: {ROOT_FILE}\n    text: |\n{}", indent_lines(pem, 6)))
        .unwrap_or_default();
    let backup = match backup {
        Some(repository) => {
            format!(
                "backup: {{repository: {}, schedule: \"@hourly\", keep: 24}}",
                serde_json::json!(repository)
            )
        }
        None => "# For backups, add backup: REPOSITORY".to_owned(),
    };
    include_str!("caddy.yaml")
        .replace("@NAME@", name.as_str())
        .replace("@ADDRESS@", &format_address_line(address, provider.as_deref(), "the front"))
        .replace("@BACKUP@", &backup)
        .replace("@ROOT_CONFIG@\n", &root_config)
        .replace("@ISSUER@\n", &indent_lines(&issuer.join("\n"), 12))
}

#[cfg(test)]
mod tests {
    use quorate_assets::template::render_template;
    use quorate_model::certificates::list_host_names;
    use quorate_model::spec::{SpecDefaults, parse_service};
    use serde_json::json;

    use super::*;

    #[test]
    fn caddy_orders_the_names_that_the_node_watches() {
        let root = extract_certificates(&format!("a key\n{PEM_BEGIN}\r\nAAAA\r\n{PEM_END}\nmore")).unwrap();
        let text = fill_caddy(&CaddyArgs {
            name: "front".parse().unwrap(),
            address: Vec::new(),
            provider: None,
            email: Some("ops@shop.example".to_owned()),
            acme_ca: Some("https://ca.example/dir".to_owned()),
            acme_ca_root: Some(root),
            backup: Some("s3:https://s3.example.org/shop".to_owned()),
        });
        let spec = parse_service(&text, &SpecDefaults::default()).unwrap();
        let file = |at: usize| spec.assets.configs[at].text.clone().unwrap();
        assert_eq!(file(0), format!("{PEM_BEGIN}\nAAAA\n{PEM_END}\n"));
        let label = "b.example, A.example a.example *,10.0.0.5 dot.example. }{";
        let values = json!({
            "services": {"web": {"labels": {"host": label}, "endpoints": []}},
            "instance": {"ports": {"health": 20_000}},
        });
        let names = Vec::from_iter(list_host_names(&[("host".to_owned(), label.to_owned())].into()));
        let rendered = render_template(&file(1), values).unwrap();
        assert!(rendered.contains(&format!("\n{} {{\n", names.join(", "))), "{rendered}");
    }

    #[test]
    fn options_that_could_change_the_file_are_refused() {
        for email in ["ops", "ops@", "a@b c", "a@b\n}", "{{a}}@b"] {
            assert!(parse_email(email).is_err(), "{email}");
        }
        for url in ["http://ca.example", "https://", "https://a b", "https://a/{$HOME}"] {
            assert!(parse_directory(url).is_err(), "{url}");
        }
        assert!(extract_certificates(&format!("{PEM_BEGIN}\nkey: value\n{PEM_END}")).is_err());
    }
}
