//! Turns an engine's errors into messages for operators, with the spec field at fault, if any, and a remedy.

use std::error::Error as _;

use bollard::errors::Error;
use quorate_model::spec::ContainerWorkload;

/// Describes an error without the client library's prefix.
pub(super) fn describe_error(error: &Error) -> String {
    match error {
        Error::DockerResponseServerError { message, .. } => message.trim().to_owned(),
        Error::DockerStreamError { error } => error.trim().to_owned(),
        Error::RequestTimeoutError => "no answer in time".to_owned(),
        other => {
            let mut words = other.to_string();
            let mut below = other.source();
            while let Some(cause) = below {
                let cause_words = cause.to_string();
                if !words.contains(&cause_words) {
                    words = format!("{words}: {cause_words}");
                }
                below = cause.source();
            }
            words
        }
    }
}

/// The HTTP status of the engine's response, if there was one.
pub(super) fn http_status(error: &Error) -> Option<u16> {
    match error {
        Error::DockerResponseServerError { status_code, .. } => Some(*status_code),
        _ => None,
    }
}

/// Explains why a container could not be created or started, naming the spec field at fault.
pub(super) fn describe_start_error(error: &Error, spec: &ContainerWorkload) -> String {
    explain_start_message(&describe_error(error), spec)
}

fn explain_start_message(message: &str, spec: &ContainerWorkload) -> String {
    let low = message.to_lowercase();
    let has = |words: &[&str]| words.iter().any(|one| low.contains(one));
    let short = shorten_message(message);
    if has(&[
        "unable to find user",
        "no matching entries in passwd",
        "unable to find group",
        "no matching entries in group",
    ]) {
        // Like the working directory, the user may come from a secret.
        return "spec.user: the image has no such user or group; name one of the image, or a number"
            .to_owned();
    }
    if has(&["port is already allocated", "address already in use", "cannot assign requested address"]) {
        let at = spec.ports.iter().position(|port| message.contains(&format!(":{}", port.host))).unwrap_or(0);
        return format!("spec.ports[{at}]: {short}; free that port of the host or choose another");
    }
    if has(&["no such image", "image not known", "unable to find image"]) {
        return format!("spec.image: {short}; fetch it or set pull: missing");
    }
    if has(&["network"]) && has(&["not found", "no such network", "unable to find network"]) {
        let network = spec.network.as_deref().unwrap_or_default();
        return format!("spec.network: the engine has no network {network:?}; make it first");
    }
    if has(&["chdir to cwd", "working directory", "workdir", "mkdir cwd"]) {
        return "spec.working_dir: the container cannot enter it; name a folder that the image has"
            .to_owned();
    }
    if has(&[
        "bind source path does not exist",
        "invalid mount config",
        "error mounting",
        "mount destination",
    ]) || (has(&["statfs", "lstat"]) && has(&["no such file"]))
    {
        let named = |path: &str| message.contains(path);
        let at = spec.mounts.iter().position(|one| named(&one.source) || named(&one.target)).unwrap_or(0);
        return format!("spec.mounts[{at}]: {short}");
    }
    if has(&["memory limit", "minimum memory", "memory reservation"]) {
        return format!("spec.memory_limit: {short}");
    }
    if has(&["range of cpus", "cpu cfs quota", "no command specified"]) {
        let field = if has(&["no command"]) { "command" } else { "cpu_limit" };
        return format!("spec.{field}: {short}");
    }
    // Podman calls every missing file a command that was not found, also that of a controller.
    if has(&["/sys/fs/cgroup", "cgroup config", "memory.max", "memory.swap.max", "cpu.max", "pids.max"]) {
        return format!(
            "the engine cannot set up the container's control group: {short}; delegate that controller to the engine's account, or remove the limit"
        );
    }
    if has(&[
        "executable file not found",
        "executable file `",
        "no such file or directory",
        "not a directory",
    ]) && has(&["exec", "container process", "oci"])
        || has(&["permission denied"]) && has(&["exec:", "container process"])
        || has(&["attempted to invoke a command that was not found"])
    {
        let field = if spec.entrypoint.is_empty() { "command" } else { "entrypoint" };
        return format!("spec.{field}: the image cannot run it: {short}; name a program that the image has");
    }
    short
}

/// Shortens an OCI runtime's message. Each program in the call chain adds a prefix; the last part has the cause.
fn shorten_message(message: &str) -> String {
    const MAX_CHARACTERS: usize = 300;
    let message = message.trim().trim_end_matches(": unknown");
    let cause = message.rsplit_once("container_linux.go").map_or(message, |(_, rest)| rest);
    let cause = cause.split_once(" caused: ").map_or(cause, |(_, rest)| rest);
    let mut cut: String = cause.chars().take(MAX_CHARACTERS).collect();
    if cut.len() < cause.len() {
        cut.push_str(" ...");
    }
    cut
}

/// Collapses a program's output to one line and truncates it.
pub(super) fn shorten_output(bytes: &[u8]) -> String {
    const MAX_CHARACTERS: usize = 200;
    let text = String::from_utf8_lossy(bytes);
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ").chars().take(MAX_CHARACTERS).collect()
}
