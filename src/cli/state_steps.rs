//! Tells the operator which data do not have the steps of the release that runs on them.

use quorate_model::text::clean_line;
use quorate_proto::ViewSelection;
use quorate_proto::error::ApiError;
use quorate_view::DataView;

use crate::client::ApiClient;
use crate::fetch::fetch_selection;
use crate::output_format::{OutputFormat, print};

/// Each mismatch with the ways to end it. The text is empty if there is none.
pub(super) fn describe_mismatches(data: &DataView) -> String {
    let mut text = String::new();
    for mismatch in &data.step_mismatches {
        text += &(clean_line(&mismatch.describe(&mismatch.name_data())) + "\n");
        text.extend(mismatch.describe_ways().iter().map(|way| format!("  {}\n", clean_line(way))));
    }
    text
}

/// Comes last in a command that has waited for other data, because healthy services do not show a mismatch.
pub(super) async fn report_mismatches(
    client: &mut ApiClient,
    selection: ViewSelection,
) -> Result<(), ApiError> {
    if client.output == OutputFormat::Json {
        return Ok(());
    }
    // The choice was carried out, so it does not fail if this cannot be read.
    let Ok(fetched) = fetch_selection(client, false, selection).await else { return Ok(()) };
    print(&String::from_iter(fetched.view.data.values().map(|data| describe_mismatches(data))))
}
