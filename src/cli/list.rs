//! The options and the output that all list commands share.

use clap::Args;
use quorate_proto::error::ApiError;
use quorate_proto::{ViewSelection, ViewTable};
use quorate_view::ClusterView;
use quorate_view::search::contains_text;
use serde_json::{Value, json};

use crate::client::ApiClient;
use crate::fetch::{FetchedView, fetch_selection, watch_view};
use crate::output_format::{OutputFormat, print, print_json};

#[derive(Debug, Args)]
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
    /// The tables of the view that the functions read. The node sends no others.
    pub(super) reads: &'static [ViewTable],
    pub(super) rows: fn(&ClusterView) -> Vec<Value>,
    pub(super) table: fn(&ClusterView, &str) -> String,
}

pub(super) async fn print_list(
    client: &mut ApiClient,
    args: &ListArgs,
    list: ListFormat,
) -> Result<(), ApiError> {
    print_extended_list(client, args, list, |_, _, _| {}).await
}

/// Like [`print_list`]. `extend` gets the JSON answer, the view and the filter, and adds fields beside `items`.
pub(super) async fn print_extended_list(
    client: &mut ApiClient,
    args: &ListArgs,
    list: ListFormat,
    extend: fn(&mut Value, &ClusterView, &str),
) -> Result<(), ApiError> {
    let output = client.output;
    let filter = args.filter.as_deref().unwrap_or_default().to_owned();
    // A list that combines several tables has rows of its own, which the node cannot filter.
    let selection = ViewSelection {
        filter: if list.reads.len() == 1 { filter.clone() } else { String::new() },
        matches_cells: output == OutputFormat::Table,
        ..ViewSelection::of_tables(list.reads)
    };
    let show = move |fetched: &FetchedView| match output {
        OutputFormat::Json => {
            let mut answer = json!({
                "revision": fetched.view.revision,
                "source": fetched.source,
                "age_ms": fetched.age_ms,
                "items": filter_rows((list.rows)(&fetched.view), &filter),
            });
            extend(&mut answer, &fetched.view, &filter);
            print_json(&answer)
        }
        OutputFormat::Table => print(&(list.table)(&fetched.view, &filter)),
    };
    if args.watch {
        watch_view(client, list.reads, show).await
    } else {
        show(&fetch_selection(client, args.local, selection).await?)
    }
}

pub(super) fn filter_rows(rows: Vec<Value>, filter: &str) -> Vec<Value> {
    rows.into_iter().filter(|row| contains_text(row, filter)).collect()
}
