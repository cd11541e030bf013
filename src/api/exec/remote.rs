//! Both ends of the calls by which one node has another run a command. They need the cluster's secret.

use futures::{StreamExt, stream};
use quorate_proto::CallResult;
use quorate_proto::exec_host::hosted_exec_client::HostedExecClient;
use quorate_proto::exec_host::hosted_exec_server::HostedExec;
use quorate_proto::exec_host::{ExecAllowed, ExecOrder, HostedInput};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::{ExecHost, ExecInputs, ExecOutputs, LocalExecHost, until_error};

#[tonic::async_trait]
impl<I: Interceptor + Clone + Send + Sync + 'static> ExecHost for InterceptedService<Channel, I> {
    async fn check_order(&self, order: ExecOrder) -> Result<(), Status> {
        HostedExecClient::new(self.clone()).check(order).await.map(drop)
    }

    async fn run_order(&self, order: ExecOrder, inputs: ExecInputs) -> Result<ExecOutputs, Status> {
        let answer = HostedExecClient::new(self.clone()).run(prepend_order(order, inputs)).await?;
        Ok(answer.into_inner().boxed())
    }
}

fn prepend_order(
    order: ExecOrder,
    inputs: ExecInputs,
) -> impl futures::Stream<Item = HostedInput> + Send + 'static {
    let first = HostedInput { order: Some(order), input: None };
    stream::iter([first]).chain(inputs.map(|input| HostedInput { order: None, input: Some(input) }))
}

#[tonic::async_trait]
impl HostedExec for LocalExecHost {
    type RunStream = ExecOutputs;

    async fn check(&self, request: Request<ExecOrder>) -> CallResult<ExecAllowed> {
        self.check_order(request.into_inner()).await.map(|()| Response::new(ExecAllowed {}))
    }

    async fn run(&self, request: Request<Streaming<HostedInput>>) -> CallResult<ExecOutputs> {
        let mut messages = request.into_inner();
        let order = messages.message().await?.and_then(|first| first.order);
        let order = order.ok_or_else(|| Status::invalid_argument("the first message has no order"))?;
        let inputs = until_error(messages).map(|message| message.input.unwrap_or_default()).boxed();
        self.run_order(order, inputs).await.map(Response::new)
    }
}
