//! `quorate explain`: the keys of service files and of nodes' files, from the tables that their parsers use.

use clap::Args;
use quorate_cockpit::setting_rows::describe_setting;
use quorate_model::config::NODE_KEYS;
use quorate_model::document::{KeyDoc, nearest_word};
use quorate_model::spec::SERVICE_KEYS;
use quorate_proto::error::ApiError;
use serde_json::json;

use crate::output_format::{OutputFormat, print, print_json};

/// Arguments of `quorate explain`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate explain                      list all keys, one per line
  quorate explain health               describe all keys under health
  quorate explain spec.memory_limit
  quorate explain data_dir")]
pub struct ExplainArgs {
    /// Key of a service file or a node file, or a cluster setting; by default all keys are listed
    key: Option<String>,
}

/// The kind of file that a key belongs to, and the key's documentation.
type FoundKey = (&'static str, &'static KeyDoc);

/// Prints the documentation of one key and the keys below it, or a summary of all keys.
pub fn explain_keys(args: &ExplainArgs, output: OutputFormat) -> Result<(), ApiError> {
    let found = match &args.key {
        None => all_keys().collect(),
        Some(key) => match find_keys(key) {
            Ok(found) => found,
            Err(unknown) => return print(&explain_setting(key, output).ok_or(unknown)?),
        },
    };
    if output == OutputFormat::Json {
        let items = found.iter().map(|(file, doc)| {
            json!({
                "file": file, "key": doc.path, "executors": doc.executors, "type": doc.kind,
                "default": plain(doc.default), "example": doc.full_example(), "meaning": plain(doc.meaning),
            })
        });
        return print_json(&json!({ "items": items.collect::<Vec<_>>() }));
    }
    let mut text = String::new();
    for of_file in found.chunk_by(|one, other| one.0 == other.0) {
        text.push_str(&format!("In a {} file:\n", of_file[0].0));
        for (_, doc) in of_file {
            text.push_str(&if args.key.is_none() { describe_briefly(doc) } else { describe_key(doc) });
        }
    }
    print(&text)
}

/// Describes a cluster setting that no file can set.
fn explain_setting(name: &str, output: OutputFormat) -> Option<String> {
    let [default, allowed, meaning] = describe_setting(name)?;
    let example = format!("quorate settings set {name}={default}");
    Some(match output {
        OutputFormat::Json => {
            let item = json!({
                "file": "none", "key": name, "executors": [], "type": allowed,
                "default": default, "example": example, "meaning": meaning,
            });
            format!("{}\n", json!({ "items": [item] }))
        }
        OutputFormat::Table => format!(
            "A cluster setting, which no file can set:\n  {name}  ({allowed}; default: {default})\n      {meaning}\n      {example}\n"
        ),
    })
}

fn all_keys() -> impl Iterator<Item = FoundKey> {
    let service = SERVICE_KEYS.keys.iter().map(|doc| ("service", doc));
    service.chain(NODE_KEYS.keys.iter().map(|doc| ("node", doc)))
}

/// Finds a key and all keys below it. Also accepts the last part of a path alone, and a top-level key prefixed with
/// `spec.`.
fn find_keys(given: &str) -> Result<Vec<FoundKey>, ApiError> {
    let without_indexes = given.split('[').map(|part| part.split_once(']').map_or(part, |(_, rest)| rest));
    let key = without_indexes.collect::<String>().trim_matches('.').to_lowercase().replace('-', "_");
    let is_under = |doc: &KeyDoc, key: &str| {
        doc.path.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let shorter = key.split_once('.').map_or(key.as_str(), |(_, rest)| rest);
    for wanted in [key.as_str(), shorter] {
        let below: Vec<FoundKey> = all_keys().filter(|(_, doc)| is_under(doc, wanted)).collect();
        if !below.is_empty() {
            return Ok(below);
        }
        let named: Vec<FoundKey> =
            all_keys().filter(|(_, doc)| doc.path.ends_with(&format!(".{wanted}"))).collect();
        if !named.is_empty() {
            return Ok(named);
        }
    }
    let known: Vec<&str> = all_keys().flat_map(|(_, doc)| [doc.path, doc.name()]).collect();
    let remedy = match nearest_word(&key, &known) {
        Some(near) => format!("did you mean {near}?"),
        None => "`quorate explain` lists every key".to_owned(),
    };
    Err(ApiError::not_found(format!("no file has the key {given:?}"), remedy))
}

/// Removes the Markdown backticks.
fn plain(text: &str) -> String {
    text.replace('`', "")
}

fn describe_briefly(doc: &KeyDoc) -> String {
    format!("  {:<32} {}\n", doc.path, plain(doc.meaning))
}

fn describe_key(doc: &KeyDoc) -> String {
    let mut facts = vec![doc.kind.to_owned()];
    match doc.default {
        "" => {}
        "required" => facts.push("required".to_owned()),
        default => facts.push(format!("default: {}", plain(default))),
    }
    if !doc.executors.is_empty() {
        facts.push(format!("for {}", doc.executors.join(", ")));
    }
    format!(
        "  {}  ({})\n      {}\n      {}\n",
        doc.path,
        facts.join("; "),
        plain(doc.meaning),
        doc.full_example()
    )
}

#[cfg(test)]
mod tests {
    use quorate_proto::error::ErrorCode;

    use super::*;

    #[test]
    fn a_setting_that_no_file_has_is_explained_too() {
        for name in ["encryption.required", "service.address_range"] {
            let args = ExplainArgs { key: Some(name.to_owned()) };
            assert!(explain_keys(&args, OutputFormat::Table).is_ok(), "{name}");
            let text = explain_setting(name, OutputFormat::Json).unwrap();
            assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap()["items"][0]["key"], name);
        }
    }

    #[test]
    fn a_key_is_found_by_its_path_its_end_or_with_spec_before_it() {
        let paths = |key: &str| -> Vec<&str> {
            find_keys(key)
                .unwrap_or_else(|error| panic!("{error:?}"))
                .iter()
                .map(|(_, doc)| doc.path)
                .collect()
        };
        assert_eq!(paths("stop.signal"), ["stop.signal"]);
        assert_eq!(paths("spec.health.grpc"), ["health.grpc", "health.grpc.port", "health.grpc.service"]);
        assert_eq!(paths("spec.ports[2].host"), ["spec.ports.host"]);
        assert_eq!(paths("memory-limit"), ["spec.memory_limit"]);
        assert_eq!(paths("data_dir"), ["data_dir"]);
        let error = find_keys("replcias").unwrap_err();
        assert_eq!((error.code, error.remedy.as_str()), (ErrorCode::NotFound, "did you mean replicas?"));
    }
}
