//! The week of graphs. Every node records its own host and sends that to the nodes with a log, each of which answers
//! from its own disk. Nothing here needs a quorum.

pub(crate) mod exchange;
mod marks;
pub(crate) mod sampler;

use std::sync::Arc;

use quorate_api::ports::SubmitError;
use quorate_trends::{TrendQuery, Trends};

use crate::context::NodeContext;

/// The most subjects and nodes of one query, which bounds its memory.
const MAX_SERIES: usize = 1_024;

/// Answers the query of a graph. An agent's API forwards queries to the leader; its own store has only its own host.
pub(crate) async fn read_trends(context: Arc<NodeContext>, query: TrendQuery) -> Result<Trends, SubmitError> {
    if query.subjects.len() + query.nodes.len() > MAX_SERIES {
        return Err(SubmitError::Refused {
            because: format!("the query asks for more than {MAX_SERIES} graphs"),
            remedy: "ask for fewer services and nodes at a time".to_owned(),
        });
    }
    tokio::join!(exchange::fetch_newest(&context), marks::mark_deploys(&context));
    let board = &context.local_work.trends;
    let turn = board.query_turn.clone().lock_owned().await;
    let answer = board
        .use_store(move |store| {
            let _turn = turn;
            store.answer(&query)
        })
        .await;
    answer.ok_or(SubmitError::Stopping)?.map_err(|error| SubmitError::Refused {
        because: format!("{} cannot read the files of its graphs: {error}", context.node_id()),
        remedy: "ask another node".to_owned(),
    })
}
