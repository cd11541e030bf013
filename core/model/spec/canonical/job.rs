//! The keys of a job as canonical text.

use super::{YamlMapBuilder, yaml_duration, yaml_map, yaml_unquoted};
use crate::document::{yaml_text, yaml_text_list};
use crate::ids::ServiceName;
use crate::spec::JobPolicy;
use crate::spec::job::SERVICE_ONLY_KEYS;

/// Builds a job's YAML from the service's, replacing the keys that only a service has.
pub(super) fn job_yaml(name: &ServiceName, policy: &JobPolicy, service: YamlMapBuilder) -> YamlMapBuilder {
    let overlap = match policy.max_running {
        1 => yaml_text(if policy.replaces { "replace" } else { "forbid" }),
        count => yaml_map([("allow", yaml_unquoted(count))]),
    };
    let missed = match policy.catch_up {
        0 => yaml_text("skip"),
        1 => yaml_text("last"),
        count => yaml_map([("all", yaml_unquoted(count))]),
    };
    let backoff = yaml_unquoted(format!("{}..{}", policy.backoff.0, policy.backoff.1));
    let mut out = YamlMapBuilder::default();
    out.insert("job", yaml_text(name));
    out.insert("schedule", yaml_text_list(&policy.schedules));
    out.insert("time_zone", yaml_text(&policy.time_zone));
    out.insert("spread", yaml_duration(policy.spread));
    out.insert_if_some("after", policy.after.as_ref().map(yaml_text));
    out.insert("overlap", overlap);
    out.insert("missed", missed);
    out.insert_if_some("start_within", policy.start_within.map(yaml_duration));
    out.insert_if_some("timeout", policy.timeout.map(yaml_duration));
    out.insert("retries", yaml_map([("max", yaml_unquoted(policy.retries)), ("backoff", backoff)]));
    out.insert("on_lost", yaml_text(if policy.retries_lost { "retry" } else { "fail" }));
    out.insert("shards", yaml_unquoted(policy.shards));
    out.insert_if_some("workers", policy.workers.as_ref().map(yaml_text));
    out.insert(
        "history",
        yaml_map([("good", yaml_unquoted(policy.good_history)), ("bad", yaml_unquoted(policy.bad_history))]),
    );
    out.0.extend(
        service.0.into_iter().filter(|(key, _)| SERVICE_ONLY_KEYS.iter().all(|(other, _)| other != key)),
    );
    out
}
