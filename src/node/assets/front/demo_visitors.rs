//! Reads the requests that `quorate demo` has sent and counted in place of a front.

use quorate_view::ClusterKind;
use tokio::task::spawn_blocking;

use super::files::read_status;
use crate::context::NodeContext;

/// Does nothing on the node of a real cluster.
pub(crate) async fn read_demo_visitors(context: &NodeContext) {
    if context.options.cluster_kind != ClusterKind::Demo {
        return;
    }
    let folder = context.options.data_dir.clone();
    if let Ok(Some(status)) = spawn_blocking(move || read_status(&folder)).await {
        context.local_work.traffic.add_reading(status.counts);
    }
}
