//! The section `route`: what the front does with the requests for a service's host names. It affects no instance.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::field_values::is_default;
use super::front_keys::parse_secret_name;
use super::process::parse_optional;
use crate::certificates::list_host_names;
use crate::document::{Field, KeyDoc, YamlMapBuilder, YamlValue, key, yaml_text};
use crate::ids::AssetName;
use crate::routes::HOST_LABEL;

const MAX_CADDY_BYTES: usize = 8 * 1024;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RoutePolicy {
    /// True if `www.NAME` redirects to `NAME`. The label `host` has both, so each has an owner and a certificate.
    pub redirect_www: bool,
    /// The secret with the users and the hashes of their passwords. Fronts get its newest version, and no instance gets it.
    pub basic_auth: Option<AssetName>,
    /// Directives in the syntax of a Caddyfile.
    pub caddy: Option<String>,
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("route", "mapping", "none", "route: {basic_auth: shop-users}", "What the HTTPS front does with requests for the names in the label host. A change restarts nothing").rank(29),
    key("route.redirect_www", "true or false", "false", "redirect_www: true", "Adds www.NAME to the label host for each name, and redirects it to NAME"),
    key("route.basic_auth", "name", "none", "basic_auth: shop-users", "Secret with a line USER:HASH for each user whom the front admits. `caddy hash-password` prints such a bcrypt hash"),
    key("route.caddy", "text", "none", "caddy: encode gzip", "Directives of a Caddyfile for this service's requests. Under rules for operators, only an admin may set them"),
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
                "give it a name without www and without a path",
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
    })
}

impl RoutePolicy {
    pub fn is_empty(&self) -> bool {
        is_default(self)
    }

    pub(super) fn to_yaml_value(&self) -> Option<YamlValue> {
        let mut out = YamlMapBuilder::default();
        out.insert_flag("redirect_www", self.redirect_www);
        out.insert_if_some("basic_auth", self.basic_auth.as_ref().map(yaml_text));
        out.insert_if_some("caddy", self.caddy.as_ref().map(yaml_text));
        (!self.is_empty()).then(|| out.into_value())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;

    #[test]
    fn the_keys_of_a_route_read_back_and_restart_nothing() {
        let text = "name: web\nspec: {command: [a]}\nlabels: {host: 'a.example, b.example/api'}";
        let spec =
            one(&format!("{text}\nroute: {{redirect_www: true, basic_auth: users, caddy: header Key hush}}"));
        assert_eq!(spec.labels["host"], "a.example, b.example/api, www.a.example");
        assert_eq!(one(&spec.to_yaml()), spec);
        assert_eq!(spec.instance_part(), one(text).instance_part());
        assert!(!spec.without_secrets().to_yaml().contains("hush"));
        assert_eq!(spec.protect_data_of(one(text)).route.basic_auth, spec.route.basic_auth);
    }
}
