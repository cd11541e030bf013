//! Expands the key `front`. A service with this key is an ordinary process, whose command is Quorate itself.
//!
//! Its ports, its label `paired_with` and its state folder are those of the fronts that are made of templates, so a deploy
//! converts such a front with its certificates.

use std::borrow::Cow;

use super::database::{find_field, merge_below};
use super::front_keys::{parse_front, parse_role};
use super::service::parse_name;
use super::{ConfigUse, OnChange, ServiceSpec, Workload};
use crate::certificates::PAIR_LABEL;
use crate::document::{DocumentNode, ErrorCollector, Field, Fields, parse_documents};
use crate::front::{FRONT_ARGUMENT, FrontRole, OWN_FOLDER, ROUTES_FILE, SETTINGS_FILE, STATUS_FILE};
use crate::ids::ServiceName;
use crate::routes::list_wildcards;

const ISSUER_SUFFIX: &str = "-issuer";
/// The keys that would choose another program or another folder.
const EXCLUDED_KEYS: [&[&str]; 6] = [
    &["database"],
    &["job"],
    &["artifact"],
    &["spec", "command"],
    &["spec", "runtime"],
    &["spec", "working_dir"],
];

/// The keys that `front` implies, which the file may override. `None` if an issuer is not named after a front.
fn write_defaults(role: FrontRole, name: &ServiceName) -> Option<String> {
    // A node that is cut off gives up at once, so that the certificates and the address move soon.
    let keeper = "state: {dir: certificates}\nstop: {grace: 5s, isolated_grace: 0s}";
    let of_role = match role {
        FrontRole::Single => keeper.to_owned(),
        FrontRole::Issuer => {
            let front = name.as_str().strip_suffix(ISSUER_SUFFIX)?;
            format!("{keeper}\nlabels: {{{PAIR_LABEL}: \"{front}\"}}\nafter: [\"{front}\"]")
        }
        FrontRole::EveryNode => format!(
            "replicas: every_node\nexclusive: false\non_isolation: keep\nstop: {{grace: 5s}}\n\
             labels: {{{PAIR_LABEL}: \"{name}{ISSUER_SUFFIX}\"}}"
        ),
    };
    let (ports, certificate_port) = match role {
        FrontRole::Issuer => ("http: auto, copies: auto", ""),
        FrontRole::EveryNode | FrontRole::Single => ("http: 80, https: 443", ", certificate_port: https"),
    };
    Some(format!(
        "{of_role}\nexecutor: process\npriority: high\n\
         spec: {{command: [/proc/self/exe, {FRONT_ARGUMENT}], user: caddy, ports: {{{ports}, health: auto}}}}\n\
         health: {{http: {{port: health}}, timeout: 2s, min_uptime: 1s{certificate_port}}}\n"
    ))
}

/// Returns the document with the keys that `front` implies, if it has that key.
pub(super) fn add_implied_keys<'a>(
    document: &'a DocumentNode,
    errors: &ErrorCollector,
) -> Option<Cow<'a, DocumentNode>> {
    let root = Field::root(document, errors);
    let Some(front) = find_field(&root, &["front"]) else { return Some(Cow::Borrowed(document)) };
    let role = parse_role(&front)?;
    if let Some(field) = EXCLUDED_KEYS.iter().find_map(|path| find_field(&root, path)) {
        return field
            .report_error("with front, Quorate starts Caddy itself", "remove this key, or remove front");
    }
    let Some(name) = find_field(&root, &["name"]) else {
        return root.report_error("the key name is missing", "write name: front");
    };
    let Some(defaults) = write_defaults(role, &parse_name(&name)?) else {
        return name.report_error("an issuer is named after its front", "write a name such as front-issuer");
    };
    let implied = parse_documents(&defaults, errors).pop()?;
    let mut document = document.clone();
    merge_below(&mut document, implied, front.position());
    Some(Cow::Owned(document))
}

/// Adds the key `front` to a spec, with the files that its process needs.
pub(super) fn add_front(service: &Fields<'_>, mut spec: ServiceSpec) -> Option<ServiceSpec> {
    let Some(field) = service.get("front") else { return Some(spec) };
    let front = parse_front(&field)?;
    if !matches!(spec.workload, Workload::Process(_)) {
        return field.report_error("a front is a native process", "remove executor");
    }
    if let Some(config) = spec.assets.configs.iter().find(|config| is_front_file(config)) {
        let message =
            format!("the front needs the path {} for itself", config.path.as_deref().unwrap_or_default());
        return service
            .get("configs")?
            .report_error(message, "remove this configuration, or change its path");
    }
    let settings = ConfigUse::new_file(SETTINGS_FILE.parse().ok()?, SETTINGS_FILE, OnChange::Rollout);
    spec.assets
        .configs
        .push(ConfigUse { text: Some(serde_json::to_string(&front.instance_part()).ok()?), ..settings });
    for name in &front.certificates {
        let path = format!("{OWN_FOLDER}/{name}.pem");
        spec.assets.configs.push(ConfigUse::new_file(name.clone(), &path, OnChange::Rewrite(None)));
    }
    spec.front = Some(Box::new(front));
    Some(spec)
}

fn is_front_file(config: &ConfigUse) -> bool {
    let first = config.path.as_deref().and_then(|path| path.split('/').next());
    first.is_some_and(|name| [SETTINGS_FILE, ROUTES_FILE, STATUS_FILE, OWN_FOLDER].contains(&name))
}

impl ServiceSpec {
    /// The spec without what `front` has added to it, for the canonical text.
    pub(super) fn without_front_process(&self) -> Self {
        let mut spec = self.clone();
        spec.assets.configs.retain(|config| !is_front_file(config));
        if let Workload::Process(process) = &mut spec.workload {
            process.command.clear();
        }
        spec
    }

    /// True if an instance needs a node that knows the whole catalogue.
    pub fn needs_catalogue(&self) -> bool {
        self.front.is_some() || self.assets.has_templates()
    }

    /// True for a proxy whose templates route by the label `host`. It knows nothing of the section `route`.
    pub fn routes_by_template(&self) -> bool {
        let templates = self.assets.configs.iter().filter(|config| config.is_template);
        templates.filter_map(|config| config.text.as_ref()).any(|text| text.contains("labels.host"))
    }

    /// True for a proxy whose templates may lead to this service. A stored template is not known here, so it counts.
    pub fn may_route_by_template(&self, service: &ServiceName) -> bool {
        let uses = [
            "labels.host".to_owned(),
            format!("services.{service}."),
            format!("[\"{service}\"]"),
            format!("['{service}']"),
        ];
        let mut templates = self.assets.configs.iter().filter(|config| config.is_template);
        // The templates of an issuer read the label too, but it has no fixed port for visitors.
        let is_issuer = self.labels.contains_key(PAIR_LABEL) && self.find_offered_port() == Some(0);
        !is_issuer
            && templates
                .any(|config| config.text.as_ref().is_none_or(|text| uses.iter().any(|it| text.contains(it))))
    }

    /// What a front that still runs the program of release 0.13 does with this service, if its file asks for more.
    pub fn describe_front_of_0_13(&self) -> Option<&'static str> {
        if self.route.maintenance {
            Some("answers 503 without the maintenance page")
        } else if !list_wildcards(&self.labels).is_empty() {
            Some("does not serve a wildcard")
        } else {
            self.route.has_keys_of_0_14().then_some("ignores route.timeout and route.maintenance_page")
        }
    }

    /// True for an HTTPS front that visitors talk to, which an issuer is not.
    pub fn serves_visitors(&self) -> bool {
        self.front.as_ref().is_some_and(|front| front.role != FrontRole::Issuer)
    }

    /// True if the file carries the templates that `quorate recipe caddy` printed until release 0.12.
    pub fn is_outdated_front(&self) -> bool {
        self.health.certificate_port.is_some()
            && self
                .assets
                .configs
                .iter()
                .any(|config| config.is_template && config.name.as_str() == "routes.caddy")
    }

    /// For an HTTPS front, the service whose state folder has its certificates: the front itself, or its issuer.
    pub fn find_certificate_keeper(&self) -> Option<ServiceName> {
        self.health.certificate_port.as_ref()?;
        if self.state.dir.is_some() {
            return Some(self.name.clone());
        }
        self.labels.get(PAIR_LABEL)?.parse().ok()
    }
}
