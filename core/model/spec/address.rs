//! The key `address`: the floating addresses of a service.

use core::net::IpAddr;

use super::Workload;
use super::ports::read_word;
use super::process::parse_command;
use crate::address::{FloatingAddress, HETZNER, KnownNetworks};
use crate::document::{Field, Fields, KeyDoc, YamlValue, key, yaml_text, yaml_text_list};

const MAX_ADDRESSES: usize = 16;
/// The kernel's limit for the name of an interface.
const MAX_INTERFACE_BYTES: usize = 15;

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("address", "IP address, mapping or list", "none", "address: 10.0.0.50", "Floating IPv4 or IPv6 address that moves with the service. With several instances, the node of one healthy instance has it").rank(2),
    key("address.ip", "IP address", "required", "ip: 10.0.0.50", "The floating address"),
    key("address.interface", "name", "the interface in the address's subnet", "interface: eth0", "Network interface that gets the address"),
    key("address.attach", "hetzner, or a list", "none", "attach: [/usr/local/bin/attach-ip]", "Program that makes a cloud provider route the address to the node. It is called with check, and with attach if that fails"),
    key("address.secret", "name", "`hcloud-token` for hetzner", "secret: api-token", "Secret that the attach program reads from its standard input"),
];

/// Parses `address`, which is one entry or a list.
pub(super) fn parse_addresses(
    map: &Fields<'_>,
    workload: &Workload,
    known: &KnownNetworks,
) -> Option<Vec<FloatingAddress>> {
    let Some(field) = map.get("address") else { return Some(Vec::new()) };
    if map.get("job").is_some() {
        return field
            .report_error("a job cannot have a floating address", "remove address, or deploy a service");
    }
    if matches!(workload, Workload::Machine(_)) {
        let remedy = "remove address, put the machine on a bridge, and configure the address in the guest";
        return field
            .report_error("a floating address is added to the host, not to a virtual machine", remedy);
    }
    let items = if field.is_list() { field.parse_list(MAX_ADDRESSES)? } else { vec![field] };
    let mut addresses: Vec<FloatingAddress> = Vec::new();
    for item in &items {
        let address = parse_entry(item, known)?;
        if addresses.iter().any(|earlier| earlier.ip == address.ip) {
            return item.report_error(format!("{} is listed twice", address.ip), "remove one of the two");
        }
        addresses.push(address);
    }
    Some(addresses)
}

fn parse_entry(item: &Field<'_>, known: &KnownNetworks) -> Option<FloatingAddress> {
    let remedy = "write an unused address in the hosts' subnet, such as 10.0.0.50 or fd00::50";
    let read_ip = |field: &Field<'_>| {
        let (ip, prefix_length) = field.parse_with(64, remedy, parse_ip)?;
        match prefix_length.and_then(|length| known.explain_wrong_prefix(ip, length)) {
            Some((why, remedy)) => field.report_error(why, remedy),
            None => Some(ip),
        }
    };
    if item.is_scalar() {
        return read_ip(item).map(FloatingAddress::from);
    }
    let map = item.parse_section()?;
    let interface = map.get("interface").and_then(|field| {
        field.parse_with(
            MAX_INTERFACE_BYTES,
            "write a name that `ip link` lists, such as eth0",
            parse_interface,
        )
    });
    let attach = map.get("attach").and_then(|field| {
        if read_word(&field).as_deref() == Some(HETZNER) {
            return Some(vec![HETZNER.to_owned()]);
        }
        let command = parse_command(&field)?;
        if command.first().is_some_and(|program| program.starts_with('/')) {
            return Some(command);
        }
        field.report_error(
            "the node runs this program itself, so it needs a full path",
            "write attach: [/usr/local/bin/attach-ip], or attach: hetzner",
        )
    });
    let ip = map.require("ip", remedy)?;
    let attach = attach.unwrap_or_default();
    let is_hetzner = attach == [HETZNER];
    let secret = match map.get("secret") {
        Some(field) if map.get("attach").is_none() => {
            field.report_error("only an attach program reads this secret", "add attach, or remove secret")
        }
        Some(field) => {
            field.parse_with(256, "name a secret that `quorate config put` has stored", str::parse)
        }
        None => "hcloud-token".parse().ok().filter(|_| is_hetzner),
    };
    let interface = interface.or_else(|| is_hetzner.then(|| "eth0".to_owned()));
    Some(FloatingAddress { ip: read_ip(&ip)?, interface, attach, secret })
}

fn parse_interface(text: &str) -> Result<String, String> {
    let is_valid = !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic() && c != '/' && c != ':');
    is_valid.then(|| text.to_owned()).ok_or_else(|| format!("{text:?} is not the name of an interface"))
}

/// Accepts a prefix length, as keepalived's files have one. The host's own address already provides the route.
fn parse_ip(text: &str) -> Result<(IpAddr, Option<u8>), String> {
    let invalid = || format!("{text:?} is not an IP address");
    let (address, prefix) =
        text.trim().split_once('/').map_or((text.trim(), None), |(ip, it)| (ip, Some(it)));
    let ip = address.parse::<IpAddr>().map_err(|_| invalid())?.to_canonical();
    let (longest_prefix, is_special) = match ip {
        IpAddr::V4(ip) => (32, ip.is_broadcast() || ip.is_link_local()),
        IpAddr::V6(ip) => (128, ip.is_unicast_link_local()),
    };
    let parse_length = |text: &str| text.parse().ok().filter(|it| *it <= longest_prefix).ok_or_else(invalid);
    let prefix_length = prefix.map(parse_length).transpose()?.filter(|length| *length < longest_prefix);
    if is_special || ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() {
        return Err(format!("{ip} is reserved for a special purpose, and cannot move between hosts"));
    }
    Ok((ip, prefix_length))
}

/// Writes `address` in its shortest form.
pub(super) fn addresses_yaml(addresses: &[FloatingAddress]) -> Option<YamlValue> {
    let write_entry = |FloatingAddress { ip, interface, attach, secret }: &FloatingAddress| {
        let mut keys = vec![("ip".to_owned(), yaml_text(ip))];
        keys.extend(interface.iter().map(|name| ("interface".to_owned(), yaml_text(name))));
        let program = if *attach == [HETZNER] { yaml_text(HETZNER) } else { yaml_text_list(attach) };
        keys.extend((!attach.is_empty()).then(|| ("attach".to_owned(), program)));
        keys.extend(secret.iter().map(|name| ("secret".to_owned(), yaml_text(name))));
        if keys.len() == 1 { yaml_text(ip) } else { YamlValue::Map(keys) }
    };
    match addresses {
        [] => None,
        [only] => Some(write_entry(only)),
        several => Some(YamlValue::List(several.iter().map(write_entry).collect())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{ServiceSpec, SpecDefaults, parse_service};

    fn parse(more: &str) -> Result<ServiceSpec, String> {
        let text = format!("name: web\nspec: {{command: [web]}}\n{more}");
        parse_service(&text, &SpecDefaults::default()).map_err(|errors| errors.to_string())
    }

    #[test]
    fn every_form_is_read_written_and_stored() {
        let spec = parse(
            "address: [10.0.0.50/24, 'FD00::50', {ip: 203.0.113.5, interface: eth1, attach: [/bin/eip, a]}]",
        )
        .unwrap();
        let listed: Vec<String> = spec.held_addresses().iter().map(|it| it.ip.to_string()).collect();
        assert_eq!(listed, ["10.0.0.50", "fd00::50", "203.0.113.5"]);
        assert_eq!(parse_service(&spec.to_yaml(), &SpecDefaults::default()).unwrap(), spec);
        let hetzner = parse("address: {ip: 203.0.113.5, attach: hetzner}").unwrap();
        assert_eq!(parse_service(&hetzner.to_yaml(), &SpecDefaults::default()).unwrap(), hetzner);
    }

    #[test]
    fn mistakes_are_named() {
        for (written, message) in [
            ("10.0.0.50:80", "is not an IP address"),
            ("10.0.0.50/33", "is not an IP address"),
            ("0.0.0.0", "special purpose"),
            ("[10.0.0.50, '::ffff:10.0.0.50']", "listed twice"),
            ("{ip: 10.0.0.50, attach: [./eip]}", "full path"),
            ("{ip: 10.0.0.50, interface: 'eth0:1'}", "not the name of an interface"),
        ] {
            let error = parse(&format!("address: {written}")).unwrap_err();
            assert!(error.contains(message), "{written}: {error}");
        }
    }

    #[test]
    fn a_prefix_length_that_would_have_no_effect_is_refused_unless_the_address_is_deployed() {
        let ip = "10.0.0.9".parse().unwrap();
        let subnet =
            crate::address::HostNetwork { interface: "eth0".to_owned(), ip, prefix_length: 24, is_up: true };
        let networks =
            KnownNetworks { subnets: vec![subnet], deployed: ["10.0.0.60".parse().unwrap()].into() };
        let defaults = SpecDefaults { networks, ..SpecDefaults::default() };
        for (written, expected) in [
            ("10.0.0.50/24", ""),
            ("10.0.0.50/32", ""),
            ("10.0.0.60/16", ""),
            ("10.0.0.50/16", "write 10.0.0.50/24"),
            ("{ip: 203.0.113.5/29, interface: eth0}", "adds no route"),
        ] {
            let text = format!("{{name: web, spec: {{command: [web]}}, address: {written}}}");
            let error = parse_service(&text, &defaults).err().map(|it| it.to_string()).unwrap_or_default();
            assert!(
                error.contains(expected) && error.is_empty() == expected.is_empty(),
                "{written}: {error}"
            );
        }
    }

    #[test]
    fn the_leader_waits_for_the_kernel_however_short_the_grace_is() {
        for (more, expected) in [
            ("", (10_000, 10_000)),
            ("stop: {isolated_grace: 0s}", (0, 0)),
            ("address: 10.0.0.50", (2_000, 2_000)),
            ("address: 10.0.0.50\nstop: {isolated_grace: 0s}", (0, 2_000)),
            ("address: 10.0.0.50\nstop: {isolated_grace: 5s}", (5_000, 5_000)),
            ("address: 10.0.0.50\nreplicas: 2", (10_000, 10_000)),
        ] {
            let spec = parse(more).unwrap();
            assert_eq!((spec.isolation_grace().0, spec.claim_grace().0), expected, "{more}");
        }
    }
}
