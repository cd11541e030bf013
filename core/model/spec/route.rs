//! The section `route`: what the front does with the requests for a service's host names. It affects no instance.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::field_values::is_default;
use super::front_keys::parse_secret_name;
use super::process::parse_optional;
use crate::certificates::list_host_names;
use crate::document::{Field, KeyDoc, YamlMapBuilder, YamlValue, key, yaml_text, yaml_unquoted};
use crate::ids::AssetName;
use crate::routes::HOST_LABEL;
use crate::units::{DAY, Millis};

const MAX_CADDY_BYTES: usize = 8 * 1024;
/// Every stored version of the service has the page.
pub const MAX_PAGE_BYTES: usize = 32 * 1024;
const MIN_TIMEOUT: Millis = Millis(1_000);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RoutePolicy {
    /// True if `www.NAME` redirects to `NAME`. The label `host` has both, so each has an owner and a certificate.
    pub redirect_www: bool,
    /// The secret with the users and the hashes of their passwords. Fronts get its newest version, and no instance gets it.
    pub basic_auth: Option<AssetName>,
    /// Directives in the syntax of a Caddyfile.
    pub caddy: Option<String>,
    /// How long an instance may be silent before or within its answer. Like the next two, it is stored only if it is set.
    #[serde(skip_serializing_if = "is_default")]
    pub timeout: Option<Millis>,
    /// True if the front answers every visitor with 503.
    #[serde(skip_serializing_if = "is_default")]
    pub maintenance: bool,
    /// The HTML of every 503 that the front itself sends for this service.
    #[serde(skip_serializing_if = "is_default")]
    pub maintenance_page: Option<String>,
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("route", "mapping", "none", "route: {basic_auth: shop-users}", "What the HTTPS front does with requests for the names in the label host. A change restarts nothing").rank(29),
    key("route.redirect_www", "true or false", "false", "redirect_www: true", "Adds www.NAME to the label host for each name, and redirects it to NAME"),
    key("route.basic_auth", "name", "none", "basic_auth: shop-users", "Secret with a line USER:HASH for each user whom the front admits. `caddy hash-password` prints such a bcrypt hash"),
    key("route.caddy", "text", "none", "caddy: encode gzip", "Directives of a Caddyfile for this service's requests. Under rules for operators, only an admin may set them"),
    key("route.timeout", "time", "5m", "timeout: 30s", "How long an instance may be silent before or within its answer, until the front answers 504. Event streams, WebSockets and gRPC streams that have begun have no limit"),
    key("route.maintenance", "true or false", "false", "maintenance: true", "Makes the front answer every visitor with 503 and the maintenance page. The instances keep running"),
    key("route.maintenance_page", "text", "none", "maintenance_page: <h1>Back at noon</h1>", "HTML that visitors get during maintenance, and whenever the front has no instance for them"),
];

/// Reads the section, and adds the names that it implies to the label `host`, which may have `max_label_bytes`.
pub(super) fn parse_route(
    field: &Field<'_>,
    labels: &mut BTreeMap<String, String>,
    max_label_bytes: usize,
) -> Option<RoutePolicy> {
    let map = field.parse_section()?;
    let basic_auth = parse_optional(map.get("basic_auth"), |field| parse_secret_name(&field));
    let caddy = parse_optional(map.get("caddy"), |field| field.parse_text(MAX_CADDY_BYTES));
    let redirect_www = map.get("redirect_www").map_or(Some(false), |field| field.parse_bool())?;
    let timeout = parse_optional(map.get("timeout"), |field| field.parse_duration(MIN_TIMEOUT..=DAY));
    let maintenance = map.get("maintenance").map_or(Some(false), |field| field.parse_bool());
    let page = parse_optional(map.get("maintenance_page"), |field| parse_page(&field));
    let names = list_host_names(labels);
    let Some(label) = labels.get_mut(HOST_LABEL) else {
        return field
            .report_error("no front routes requests to this service", "add labels: {host: shop.example}");
    };
    if redirect_www {
        let field = map.get("redirect_www")?;
        let targets = Vec::from_iter(names.iter().filter(|name| !name.starts_with("www.")));
        if targets.is_empty() {
            return field.report_error(
                "host has no name to redirect to",
                "give it a name without www, a wildcard or a path",
            );
        }
        let implied = targets.into_iter().map(|name| format!("www.{name}"));
        label.extend(implied.filter(|name| !names.contains(name)).map(|name| format!(", {name}")));
        if label.len() > max_label_bytes {
            let message = format!("with the www names, host has more than {max_label_bytes} bytes");
            return field.report_error(message, "give the service fewer names");
        }
    }
    Some(RoutePolicy {
        redirect_www,
        basic_auth: basic_auth?,
        caddy: caddy?.filter(|lines| !lines.trim().is_empty()),
        timeout: timeout?,
        maintenance: maintenance?,
        maintenance_page: page?.filter(|page| !page.trim().is_empty()),
    })
}

fn parse_page(field: &Field<'_>) -> Option<String> {
    let page = field.parse_text(MAX_PAGE_BYTES)?;
    let is_file_name =
        [".html", ".htm"].iter().any(|end| page.trim_end().ends_with(end)) && !page.contains(['<', ' ']);
    if is_file_name {
        return field.report_error(
            "visitors would get this name, and not the file",
            "write the HTML itself; a Compose file can also have {file: PATH}",
        );
    }
    Some(page)
}

impl RoutePolicy {
    /// The first key that may keep visitors out. A proxy that cannot apply it must not serve the service.
    pub fn find_restriction(&self) -> Option<&'static str> {
        let keys = [
            ("route.basic_auth", self.basic_auth.is_some()),
            ("route.caddy", self.caddy.is_some()),
            ("route.maintenance", self.maintenance),
        ];
        keys.into_iter().find_map(|(key, is_set)| is_set.then_some(key))
    }

    /// True if it has a key that a front of release 0.13 does not know.
    pub fn has_keys_of_0_14(&self) -> bool {
        self.timeout.is_some() || self.maintenance || self.maintenance_page.is_some()
    }

    pub fn is_empty(&self) -> bool {
        is_default(self)
    }

    pub(super) fn to_yaml_value(&self) -> Option<YamlValue> {
        let mut out = YamlMapBuilder::default();
        out.insert_flag("redirect_www", self.redirect_www);
        out.insert_if_some("basic_auth", self.basic_auth.as_ref().map(yaml_text));
        out.insert_if_some("caddy", self.caddy.as_ref().map(yaml_text));
        out.insert_if_some("timeout", self.timeout.map(yaml_unquoted));
        out.insert_flag("maintenance", self.maintenance);
        out.insert_if_some("maintenance_page", self.maintenance_page.as_ref().map(yaml_text));
        (!self.is_empty()).then(|| out.into_value())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;

    #[test]
    fn the_keys_of_a_route_read_back_and_restart_nothing() {
        let text = "name: web\nspec: {command: [a]}\nlabels: {host: 'a.example, b.example/api'}";
        let keys = "redirect_www: true, basic_auth: users, caddy: header Key hush, timeout: 90s, maintenance: true, \
                    maintenance_page: \"<p>\\n  Back at 12: $5 {a}\\n\"";
        let spec = one(&format!("{text}\nroute: {{{keys}}}"));
        assert_eq!(spec.route.maintenance_page.as_deref(), Some("<p>\n  Back at 12: $5 {a}\n"));
        assert_eq!(spec.labels["host"], "a.example, b.example/api, www.a.example");
        assert_eq!(one(&spec.to_yaml()), spec);
        assert_eq!(spec.instance_part(), one(text).instance_part());
        assert!(!spec.without_secrets().to_yaml().contains("hush"));
        assert_eq!(spec.protect_data_of(one(text)).route.basic_auth, spec.route.basic_auth);
    }

    #[test]
    fn a_route_without_the_later_keys_is_stored_as_release_0_13_stored_it() {
        let route = super::RoutePolicy { redirect_www: true, ..Default::default() };
        let stored = serde_json::to_string(&route).unwrap();
        assert_eq!(stored, r#"{"redirect_www":true,"basic_auth":null,"caddy":null}"#);
    }
}
