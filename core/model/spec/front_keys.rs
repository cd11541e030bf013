//! The section `front`: the settings of an HTTPS front. They end up in Caddy's configuration, so they are limited to
//! characters that mean nothing there.

use super::field_values::find_entry;
use super::process::parse_optional;
use crate::config::ClientNetwork;
use crate::document::{Field, KeyDoc, YamlMapBuilder, YamlValue, key, yaml_text};
use crate::front::{FrontRole, FrontSpec};
use crate::ids::AssetName;

const MAX_CERTIFICATES: usize = 30;
/// Large CDNs publish a few hundred networks.
const MAX_TRUSTED_PROXIES: usize = 512;
const MAX_ROOT_BYTES: usize = 48 * 1024;
const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";
const ROLES: [(&str, FrontRole); 3] =
    [("every_node", FrontRole::EveryNode), ("issuer", FrontRole::Issuer), ("single", FrontRole::Single)];

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("front", "mapping", "none", "front: {role: single}", "Runs Caddy with automatic HTTPS in front of the services with the label host. `quorate recipe caddy` prints such a file").rank(28),
    key("front.role", "every_node, issuer or single", "required", "role: single", "Serves on every node (every_node), orders the certificates for such a front (issuer), or does both on one node (single)"),
    key("front.email", "text", "none", "email: ops@shop.example", "Address at which the certificate authority can reach you"),
    key("front.acme_ca", "URL", "Let's Encrypt", "acme_ca: https://ca.example/directory", "ACME directory of the certificate authority"),
    key("front.acme_ca_root", "text", "none", "acme_ca_root: \"-----BEGIN CERTIFICATE----- MIIB -----END CERTIFICATE-----\"", "Root certificate of that directory's server, as PEM, if the hosts do not trust it"),
    key("front.certificates", "list", "none", "certificates: [shop-tls]", "Secrets that each hold a certificate chain of your own and its key, as PEM"),
    key("front.trusted_proxies", "list", "none", "trusted_proxies: [198.51.100.0/24]", "Addresses and networks of a CDN or a load balancer, whose header X-Forwarded-For names the visitor. A change restarts nothing"),
];

fn has_only(text: &str, punctuation: &str) -> bool {
    text.chars().all(|letter| letter.is_ascii_alphanumeric() || punctuation.contains(letter))
}

pub fn parse_acme_email(text: &str) -> Result<String, String> {
    let is_part = |part: &str| !part.is_empty() && has_only(part, ".-_+");
    match text.split_once('@') {
        Some((user, domain)) if is_part(user) && is_part(domain) => Ok(text.to_owned()),
        _ => Err("this is not an address such as ops@shop.example".to_owned()),
    }
}

pub fn parse_acme_directory(text: &str) -> Result<String, String> {
    match text.strip_prefix("https://") {
        Some(rest) if !rest.is_empty() && has_only(rest, ".-_~:/%?=&[]") => Ok(text.to_owned()),
        _ => Err("this is not a URL such as https://ca.example/acme/directory".to_owned()),
    }
}

pub fn parse_trusted_proxy(text: &str) -> Result<ClientNetwork, &'static str> {
    let network: ClientNetwork = text.parse()?;
    if network.prefix_length == 0 {
        return Err("this network has all addresses, so any visitor could claim to be another");
    }
    Ok(network)
}

/// Keeps only the certificates, because a PEM file may hold a private key too, and a service file is no secret.
pub fn extract_certificates(pem: &str) -> Result<String, String> {
    let bodies = pem.split(PEM_BEGIN).skip(1).filter_map(|rest| Some(rest.split_once(PEM_END)?.0));
    let mut lines = Vec::new();
    for body in bodies.filter(|body| body.split_whitespace().all(|line| has_only(line, "+/="))) {
        lines.push(PEM_BEGIN);
        lines.extend(body.split_whitespace());
        lines.push(PEM_END);
    }
    if lines.is_empty() {
        return Err(format!("this has no certificate; it needs a line {PEM_BEGIN}"));
    }
    Ok(lines.join("\n") + "\n")
}

pub(super) fn parse_role(front: &Field<'_>) -> Option<FrontRole> {
    match find_entry(front, "role") {
        Some(role) => role.parse_choice(&ROLES),
        None => front.report_error(
            "the key role is missing",
            "begin with the file that `quorate recipe caddy` prints",
        ),
    }
}

pub(super) fn parse_secret_name(field: &Field<'_>) -> Option<AssetName> {
    field.parse_with(256, "name a secret that `quorate config put` has stored", str::parse::<AssetName>)
}

pub(super) fn parse_front(field: &Field<'_>) -> Option<FrontSpec> {
    let role = parse_role(field)?;
    let map = field.parse_section()?;
    let of_orders = ["email", "acme_ca", "acme_ca_root"].into_iter().find_map(|key| map.get(key));
    if let Some(misplaced) = of_orders.filter(|_| role == FrontRole::EveryNode) {
        return misplaced
            .report_error("this front orders no certificates itself", "move the key to its issuer");
    }
    let email =
        parse_optional(map.get("email"), |field| field.parse_with(256, "correct it", parse_acme_email));
    let acme_ca = parse_optional(map.get("acme_ca"), |field| {
        field.parse_with(2_048, "correct it", parse_acme_directory)
    });
    let acme_ca_root = parse_optional(map.get("acme_ca_root"), |field| {
        field.parse_with(MAX_ROOT_BYTES, "paste the content of the PEM file", extract_certificates)
    });
    let secrets =
        map.get("certificates").map_or(Some(Vec::new()), |field| field.parse_list(MAX_CERTIFICATES))?;
    let mut certificates = secrets.iter().map(parse_secret_name).collect::<Option<Vec<_>>>()?;
    certificates.sort();
    certificates.dedup();
    let trusted_proxies =
        map.get("trusted_proxies").map_or(Some(Vec::new()), |field| parse_trusted_proxies(&field, role))?;
    Some(FrontSpec {
        role,
        email: email?,
        acme_ca: acme_ca?,
        acme_ca_root: acme_ca_root?,
        certificates,
        trusted_proxies,
    })
}

fn parse_trusted_proxies(field: &Field<'_>, role: FrontRole) -> Option<Vec<ClientNetwork>> {
    if role == FrontRole::Issuer {
        return field.report_error("visitors never talk to an issuer", "move the key to its front");
    }
    let remedy = "write an address or a network of your proxies, such as 198.51.100.0/24";
    let items = field.parse_list(MAX_TRUSTED_PROXIES)?;
    items.iter().map(|item| item.parse_with(64, remedy, parse_trusted_proxy)).collect()
}

impl FrontSpec {
    pub fn to_yaml_value(&self) -> YamlValue {
        let mut out = YamlMapBuilder::default();
        let role = ROLES.iter().find(|(_, role)| *role == self.role);
        out.insert_if_some("role", role.map(|(name, _)| yaml_text(name)));
        out.insert_if_some("email", self.email.as_ref().map(yaml_text));
        out.insert_if_some("acme_ca", self.acme_ca.as_ref().map(yaml_text));
        out.insert_if_some("acme_ca_root", self.acme_ca_root.as_ref().map(yaml_text));
        out.insert_texts("certificates", &Vec::from_iter(self.certificates.iter().map(ToString::to_string)));
        out.insert_texts("trusted_proxies", &self.trusted_proxies);
        out.into_value()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_could_change_the_configuration_of_caddy_are_refused() {
        for email in ["ops", "ops@", "a@b c", "a@b\n}", "{{a}}@b"] {
            assert!(parse_acme_email(email).is_err(), "{email}");
        }
        for url in ["http://ca.example", "https://", "https://a b", "https://a/{$HOME}"] {
            assert!(parse_acme_directory(url).is_err(), "{url}");
        }
        assert!(extract_certificates(&format!("{PEM_BEGIN}\nkey: value\n{PEM_END}")).is_err());
        let kept = extract_certificates(&format!("a key\n{PEM_BEGIN}\r\nAAAA\r\n{PEM_END}\nmore"));
        assert_eq!(kept, Ok(format!("{PEM_BEGIN}\nAAAA\n{PEM_END}\n")));
    }

    #[test]
    fn trusted_proxies_read_back_and_restart_nothing() {
        let with =
            |keys: &str| super::super::tests::one(&format!("name: front\nfront: {{role: single, {keys}}}"));
        let spec = with("trusted_proxies: [192.0.2.1, '2001:db8::/32']");
        assert_eq!(spec.front.as_ref().unwrap().trusted_proxies.len(), 2);
        assert_eq!(super::super::tests::one(&spec.to_yaml()), spec);
        assert_eq!(spec.instance_part(), with("").instance_part());
        for text in ["0.0.0.0/0", "::/0", "cdn.example", "192.0.2.0/33"] {
            assert!(parse_trusted_proxy(text).is_err(), "{text}");
        }
    }
}
