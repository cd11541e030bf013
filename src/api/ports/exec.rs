//! How the API has a node run a command inside of an instance.

use futures::stream::BoxStream;
use quorate_proto::exec_host::ExecOrder;
use quorate_proto::{ExecInput, ExecOutput};
use tonic::Status;

/// What a caller sends after the start.
pub type ExecInputs = BoxStream<'static, ExecInput>;
/// What a caller receives. Dropping it kills the command.
pub type ExecOutputs = BoxStream<'static, Result<ExecOutput, Status>>;

/// The node that runs an instance: this one or another.
#[tonic::async_trait]
pub trait ExecHost: Send + Sync {
    /// Fails if the node would refuse the order now.
    async fn check_order(&self, order: ExecOrder) -> Result<(), Status>;
    /// Checks the order again, and starts the command.
    async fn run_order(&self, order: ExecOrder, inputs: ExecInputs) -> Result<ExecOutputs, Status>;
}
