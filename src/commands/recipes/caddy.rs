//! `quorate recipe caddy`: writes its options as the key `front`.

use std::net::IpAddr;

use clap::Args;
use quorate_host::bounded_read::read_small_text;
use quorate_model::config::ClientNetwork;
use quorate_model::front::{FrontRole, FrontSpec};
use quorate_model::ids::{AssetName, ServiceName};
use quorate_model::spec::{
    extract_certificates, parse_acme_directory, parse_acme_email, parse_trusted_proxy,
};

use super::format_address_line;

const HEADER: &str = "\
# HTTPS in front of every service with the label `host`, such as labels: {host: shop.example}; see docs/https.md.
# Each node needs Caddy 2.6 or later: apt install caddy && systemctl disable --now caddy";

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
    #[arg(long, value_name = "ADDRESS", value_parser = parse_acme_email)]
    email: Option<String>,
    /// The ACME directory of another authority than Let's Encrypt
    #[arg(long, value_name = "URL", value_parser = parse_acme_directory)]
    acme_ca: Option<String>,
    /// A PEM file with the root certificate of that directory's server, if the hosts do not trust it
    #[arg(long, value_name = "FILE", requires = "acme_ca", value_parser = read_root_file)]
    acme_ca_root: Option<String>,
    /// A secret with a certificate of your own and its key, as PEM; may be repeated
    #[arg(long, value_name = "SECRET")]
    certificate: Vec<AssetName>,
    /// An address or network of a CDN or load balancer, whose X-Forwarded-For names the visitor; may be repeated
    #[arg(long, value_name = "NETWORK", value_delimiter = ',', value_parser = parse_trusted_proxy)]
    trusted_proxy: Vec<ClientNetwork>,
    /// Back the certificates up to this restic repository, with the secret `backup`
    #[arg(long, value_name = "REPOSITORY")]
    backup: Option<String>,
}

fn read_root_file(path: &str) -> Result<String, String> {
    extract_certificates(&read_small_text(path).map_err(|error| error.to_string())?)
}

fn write_service(name: &str, front: &FrontSpec) -> String {
    let settings = front.to_yaml_value().to_yaml();
    format!("name: \"{name}\"\nfront:\n  {}", settings.trim_end().replace('\n', "\n  "))
}

fn write_state(repository: Option<&str>) -> String {
    let backup = repository.map(|repository| {
        format!(
            ", backup: {{repository: {}, schedule: \"@hourly\", keep: 24}}",
            serde_json::json!(repository)
        )
    });
    format!(
        "# The certificates and the account's key. A copy of any age will do, because Caddy orders what it lacks.\n\
         state: {{copies: 1, every: 15s, max_loss: all{}}}",
        backup.unwrap_or_default()
    )
}

pub(super) fn fill_caddy(args: &CaddyArgs) -> String {
    let CaddyArgs {
        name,
        address,
        provider,
        email,
        acme_ca,
        acme_ca_root,
        certificate,
        trusted_proxy,
        backup,
    } = args;
    let state = write_state(backup.as_deref());
    let single = FrontSpec {
        role: FrontRole::Single,
        email: email.clone(),
        acme_ca: acme_ca.clone(),
        acme_ca_root: acme_ca_root.clone(),
        certificates: certificate.clone(),
        trusted_proxies: trusted_proxy.clone(),
    };
    if !address.is_empty() {
        let address = format_address_line(address, provider.as_deref(), "the front");
        return format!("{HEADER}\n{}\n{address}\n{state}\n", write_service(name.as_str(), &single));
    }
    let serving = FrontSpec {
        role: FrontRole::EveryNode,
        certificates: certificate.clone(),
        trusted_proxies: trusted_proxy.clone(),
        ..FrontSpec::default()
    };
    let front = write_service(name.as_str(), &serving);
    let issuer = write_service(
        &format!("{name}-issuer"),
        &FrontSpec { role: FrontRole::Issuer, trusted_proxies: Vec::new(), ..single },
    );
    format!(
        "{HEADER}\n{front}\n---\n# Orders and renews the certificates for all hosts.\n{issuer}\n{state}\n"
    )
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_services};

    use super::*;

    fn parse(text: &str) -> Vec<ServiceSpec> {
        parse_services(text, &SpecDefaults::default()).unwrap()
    }

    fn default_args() -> CaddyArgs {
        CaddyArgs {
            name: "front".parse().unwrap(),
            address: Vec::new(),
            provider: None,
            email: None,
            acme_ca: None,
            acme_ca_root: None,
            certificate: Vec::new(),
            trusted_proxy: Vec::new(),
            backup: None,
        }
    }

    #[test]
    fn every_option_reaches_the_service_that_orders_and_its_text_reads_back() {
        for address in [vec![IpAddr::from([10, 0, 0, 50])], Vec::new()] {
            let args = CaddyArgs {
                address,
                email: Some("ops@shop.example".to_owned()),
                acme_ca: Some("https://ca.example/dir".to_owned()),
                acme_ca_root: Some(
                    "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n".to_owned(),
                ),
                certificate: vec!["bought".parse().unwrap()],
                trusted_proxy: vec!["192.0.2.0/24".parse().unwrap()],
                backup: Some("s3:https://s3.example.org/shop".to_owned()),
                ..default_args()
            };
            let specs = parse(&fill_caddy(&args));
            let keeper = specs.last().unwrap();
            let front = keeper.front.as_ref().unwrap();
            assert_eq!(
                [&front.email, &front.acme_ca, &front.acme_ca_root],
                [&args.email, &args.acme_ca, &args.acme_ca_root]
            );
            assert_eq!(specs[0].front.as_ref().unwrap().trusted_proxies, args.trusted_proxy);
            assert!(keeper.state.backup.is_some());
            for spec in specs {
                assert_eq!(spec.assets.stored_configs().count(), 1);
                assert_eq!(parse(&spec.to_yaml()), [spec]);
            }
        }
    }

    #[test]
    fn the_recipe_keeps_the_certificates_and_ports_of_a_front_of_release_0_12() {
        let old = parse(include_str!("../../../tests/compat/front-0.12.yaml"));
        let new = parse(&fill_caddy(&default_args()));
        assert!(old[0].is_outdated_front() && !new[0].is_outdated_front());
        assert_eq!(old.len(), new.len());
        for (old, new) in old.into_iter().zip(new) {
            assert_eq!(old.workload.host_user(), new.workload.host_user());
            let ServiceSpec { workload, assets, hooks, front, .. } = new.clone();
            assert_eq!(ServiceSpec { workload, assets, hooks, front, ..old }, new);
        }
    }
}
