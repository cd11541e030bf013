//! The options and the output that all list commands share.

use clap::Args;
use quorate_proto::error::ApiError;
use quorate_view::ClusterView;
use serde::Serialize;
use serde_json::{Value, json};

use crate::client::ApiClient;
use crate::fetch::{FetchedView, fetch_view, watch_view};
use crate::output_format::{OutputFormat, print, print_json};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate nodes
  quorate instances -o json | jq '.items[] | select(.state != \"running\")'
  quorate services --watch -o json     print one JSON object per change
  quorate status --local               show this node's local view; works without a quorum")]
pub struct ListArgs {
    /// Show only rows that contain this text
    pub(super) filter: Option<String>,
    /// Read the node's local state without checking with a quorum; it may be stale
    #[arg(long)]
    pub(super) local: bool,
    /// Print again after every change, until interrupted
    #[arg(short, long)]
    pub(super) watch: bool,
}

/// The functions that format one kind of list as JSON rows and as a table.
pub(super) struct ListFormat {
    pub(super) rows: fn(&ClusterView) -> Vec<Value>,
    pub(super) table: fn(&ClusterView, &str) -> String,
}

pub(super) async fn print_list(
    client: &mut ApiClient,
    args: &ListArgs,
    list: ListFormat,
) -> Result<(), ApiError> {
    let output = client.output;
    let filter = args.filter.as_deref().unwrap_or_default().to_owned();
    let show = move |fetched: &FetchedView| match output {
        OutputFormat::Json => print_json(&json!({
            "revision": fetched.view.revision,
            "source": fetched.source,
            "age_ms": fetched.age_ms,
            "items": filter_rows((list.rows)(&fetched.view), &filter),
        })),
        OutputFormat::Table => print(&(list.table)(&fetched.view, &filter)),
    };
    if args.watch { watch_view(client, show).await } else { show(&fetch_view(client, args.local).await?) }
}

pub(super) fn filter_rows(rows: Vec<Value>, filter: &str) -> Vec<Value> {
    rows.into_iter().filter(|row| contains_text(row, filter)).collect()
}

/// True if a value of the row contains the filter. A filter with a double quote is also looked for in the row's JSON.
pub(super) fn contains_text<T: Serialize>(row: &T, filter: &str) -> bool {
    filter.is_empty()
        || (filter.contains('"') && serde_json::to_string(row).is_ok_and(|text| text.contains(filter)))
        || serde_json::to_value(row).is_ok_and(|row| value_contains(&row, filter, false))
}

/// Every row has the same fields, so a field's name counts only if it is a flag that is set, or a user chose it.
fn value_contains(value: &Value, filter: &str, has_chosen_names: bool) -> bool {
    match value {
        Value::Null | Value::Bool(_) => false,
        Value::Number(number) => number.to_string().contains(filter),
        Value::String(text) => text.contains(filter),
        Value::Array(items) => items.iter().any(|item| value_contains(item, filter, false)),
        Value::Object(fields) => fields.iter().any(|(name, value)| {
            ((has_chosen_names || value.as_bool() == Some(true)) && name.contains(filter))
                || value_contains(value, filter, matches!(name.as_str(), "labels" | "environment"))
        }),
    }
}
