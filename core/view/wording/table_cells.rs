//! The cells that the command line prints for services, instances and jobs. They are here because a filter also
//! matches cells, and the node filters these lists.

use serde::Serialize;
use serde_json::Value;

use crate::{InstanceView, JobView, ServiceView, Severity};

pub fn service_cells(service: &ServiceView) -> [String; 8] {
    [
        service.name.to_string(),
        service.priority.to_string(),
        if service.exclusive { "yes" } else { "no" }.to_owned(),
        format!("{}/{}", service.replicas.healthy, service.replicas.wanted),
        service.version.to_string(),
        service.nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
        service.verdict.word.to_string(),
        service.verdict.sentence.clone(),
    ]
}

pub fn instance_cells(instance: &InstanceView) -> [String; 8] {
    [
        instance.slot.clone(),
        instance.node.as_ref().map(ToString::to_string).unwrap_or_default(),
        format!("{}{}", describe_state(instance), if instance.observed { "" } else { "?" }),
        serialized_name(&instance.health),
        instance.token.clone().unwrap_or_default(),
        instance.pid.map(|pid| pid.to_string()).unwrap_or_default(),
        instance.restarts.to_string(),
        describe_waiting(instance),
    ]
}

pub fn job_cells(job: &JobView) -> [String; 8] {
    let has_news =
        job.verdict.level > Severity::Ok || job.runs.first().is_some_and(|run| run.outcome.is_none());
    [
        job.name.to_string(),
        job.verdict.word.to_string(),
        job.triggers.clone(),
        job.next.map(|at| format_time(at.0)).unwrap_or_default(),
        job.runs.iter().find_map(|run| run.outcome).map(|it| it.name().to_owned()).unwrap_or_default(),
        job.usual_ms.map(format_duration).unwrap_or_default(),
        job.describe_success_rate(),
        if has_news { job.verdict.sentence.clone() } else { String::new() },
    ]
}

/// Shows an instance that completed its work as finished rather than stopped.
fn describe_state(instance: &InstanceView) -> String {
    match &instance.finished {
        Some(finished) if finished.well => "finished".to_owned(),
        Some(_) | None if instance.displaced => format!("{}, displaced", serialized_name(&instance.state)),
        Some(_) | None => serialized_name(&instance.state),
    }
}

fn describe_waiting(instance: &InstanceView) -> String {
    let lines = instance.waiting.iter().map(|waiting| match waiting.until_ms {
        Some(ms) => format!("{} ({})", waiting.reason, format_duration(ms)),
        None => waiting.reason.clone(),
    });
    lines.collect::<Vec<_>>().join("; ")
}

/// Returns the name of an enum variant as it appears in JSON.
pub fn serialized_name<T: Serialize>(value: &T) -> String {
    match serde_json::to_value(value) {
        Ok(Value::String(word)) => word,
        _ => String::new(),
    }
}

/// Formats a duration: `0.4s`, `12s`, `3m20s`, `5h12m`.
pub fn format_duration(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0..=9 => format!("{}.{}s", seconds, ms % 1_000 / 100),
        10..=119 => format!("{seconds}s"),
        120..=7_199 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        _ => format!("{}h{:02}m", seconds / 3_600, seconds % 3_600 / 60),
    }
}

/// Formats a time in UTC, to the second.
pub fn format_time(ms: u64) -> String {
    let seconds = i64::try_from(ms / 1_000).unwrap_or(i64::MAX);
    jiff::Timestamp::from_second(seconds).map(|moment| moment.to_string()).unwrap_or_default()
}
