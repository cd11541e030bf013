//! The options of `quorate recipe caddy`. Most end up in YAML, a template and a Caddyfile at once, so they are limited
//! to characters that mean nothing in any of the three.

use std::net::IpAddr;

use clap::Args;
use quorate_host::bounded_read::read_small_text;
use quorate_model::ids::{AssetName, ServiceName};

use super::format_address_line;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
const ROOT_FILE: &str = "acme-root.pem";
const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";

#[derive(Debug, Args)]
pub(in crate::commands) struct CaddyArgs {
    /// The name of the service
    #[arg(long, default_value = "front")]
    name: ServiceName,
    /// Run on one node, with this floating address, and not on all nodes; may be repeated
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
    /// A secret with a certificate of your own and its key, as PEM; may be repeated
    #[arg(long, value_name = "SECRET")]
    certificate: Vec<AssetName>,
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
    let CaddyArgs { name, address, provider, email, acme_ca, acme_ca_root, certificate, backup } = args;
    let issuer = [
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
        None => "# Backups go to the cluster's backup.repository, if that is set.".to_owned(),
    };
    // A file with a check reaches one instance first. The check of the Caddyfile then reads the certificate in full.
    let reloaded = "on_change: rewrite, check: [grep, -q, PRIVATE KEY]";
    let own_configs = Vec::from_iter(
        certificate.iter().map(|name| format!("- {{name: \"{name}\", path: own/{name}.pem, {reloaded}}}")),
    );
    let mut load_own = Vec::from_iter(certificate.iter().map(|name| {
        format!("# A new version changes this file's digest, which causes a reload: {{{{ versions[\"{name}\"] }}}}")
    }));
    if !certificate.is_empty() {
        load_own.push("load own".to_owned());
    }
    let file = if address.is_empty() { include_str!("every_node.yaml") } else { include_str!("single.yaml") };
    file.replace("@ROUTES@\n", include_str!("routes.yaml"))
        .replace("@PORT_CHECK@\n", include_str!("port_check.yaml"))
        .replace("@FIND_NAMES@\n", include_str!("find_names.jinja"))
        .replace("@OWN_CONFIGS@\n", &indent_lines(&own_configs.join("\n"), 2))
        .replace("@LOAD_OWN@\n", &indent_lines(&load_own.join("\n"), 10))
        .replace("@DIRECTORY@", acme_ca.as_deref().unwrap_or(LETS_ENCRYPT))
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
    use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_services};
    use serde_json::{Value, json};

    use super::*;

    const LABEL: &str = "b.example, A.example a.example *,10.0.0.5 dot.example. }{";

    fn parse_recipe(address: Vec<IpAddr>) -> Vec<ServiceSpec> {
        let root = extract_certificates(&format!("a key\n{PEM_BEGIN}\r\nAAAA\r\n{PEM_END}\nmore")).unwrap();
        let text = fill_caddy(&CaddyArgs {
            name: "front".parse().unwrap(),
            address,
            provider: None,
            email: Some("ops@shop.example".to_owned()),
            acme_ca: Some("https://ca.example/dir".to_owned()),
            acme_ca_root: Some(root),
            certificate: vec!["bought".parse().unwrap()],
            backup: Some("s3:https://s3.example.org/shop".to_owned()),
        });
        parse_services(&text, &SpecDefaults::default()).unwrap()
    }

    fn render_file(specs: &[ServiceSpec], name: &str, address: &Value, instances: usize) -> String {
        let endpoints = vec![json!({"host": "10.0.0.1", "port": 20_000}); instances];
        let values = json!({
            "services": {
                "web": {"labels": {"host": LABEL}, "address": address, "endpoints": endpoints},
                "front": {"labels": specs[0].labels},
                "front-issuer": {"labels": {"paired_with": "front"}, "address": address, "endpoints": endpoints},
            },
            "instance": {"id": "front/0", "listen": "10.0.0.1", "port": 20_000, "ports": {"http": 20_000, "copies": 1, "health": 2}},
            "pair": {"certificate": ""},
            "versions": {"bought": 4_711},
            "file_digest": "",
        });
        let mut configs = specs.iter().flat_map(|spec| spec.assets.configs.iter());
        let config = configs.find(|config| config.name.as_str() == name).unwrap();
        render_template(config.text.as_deref().unwrap(), values).unwrap()
    }

    #[test]
    fn caddy_orders_the_names_that_the_node_watches() {
        let names = Vec::from_iter(list_host_names(&[("host".to_owned(), LABEL.to_owned())].into()));
        for (address, file) in
            [(vec![IpAddr::from([10, 0, 0, 50])], "https.caddy"), (Vec::new(), "issuer.caddy")]
        {
            let specs = parse_recipe(address);
            assert_eq!(
                render_file(&specs, ROOT_FILE, &Value::Null, 1),
                format!("{PEM_BEGIN}\nAAAA\n{PEM_END}\n")
            );
            let rendered = render_file(&specs, file, &Value::Null, 1);
            assert!(rendered.contains(&format!("\n{} {{\n", names.join(", "))), "{rendered}");
        }
    }

    #[test]
    fn the_routes_follow_the_instances_only_of_a_service_without_an_address() {
        let specs = parse_recipe(Vec::new());
        for address in [json!({"host": "198.18.64.1", "port": 80}), Value::Null] {
            let [none, two] =
                [0, 2].map(|instances| render_file(&specs, "routes.caddy", &address, instances));
            assert_eq!(none != two, address.is_null(), "{two}");
        }
    }

    #[test]
    fn a_new_own_certificate_changes_the_file_of_a_running_front() {
        for address in [vec![IpAddr::from([10, 0, 0, 50])], Vec::new()] {
            let specs = parse_recipe(address);
            assert!(specs.iter().all(|spec| spec.name_tried_files().contains("bought")));
            assert!(render_file(&specs, "https.caddy", &Value::Null, 1).contains("4711\n"));
        }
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
