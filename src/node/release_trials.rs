//! Answers what State asks of this node for a release: requests home pages, and inspects the data of failed versions.

use std::sync::Arc;
use std::time::Duration;

use quorate_executors::ask_home_page;
use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_host::written_data::DataWatch;
use quorate_model::effect::StartInstance;
use quorate_model::trials::{DataFinding, DataQuestion, PageAnswer, PageQuestion, TrialStage};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::context::NodeContext;
use crate::context::trial_board::TrialBoard;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// The repair of a site that hangs waits this long.
const BASELINE_TIMEOUT: Duration = Duration::from_secs(3);
/// The first request may have to load the application.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// An inspection ends by itself before this, unless its disk hangs.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(25);

/// Comes before each start.
pub(crate) async fn watch_data(context: &NodeContext, start: &StartInstance) {
    let work = &context.local_work;
    let known = work.instances.as_ref().and_then(|instances| instances.find_slot(&start.id.slot)?.instance);
    let is_first = start.restart == 0 && known.is_none_or(|instance| instance.id != start.id);
    if !is_first || !context.applied_state().is_trial_writer(&start.id) {
        return;
    }
    let (layout, slot, spec) = (work.layout.clone(), start.id.slot.clone(), start.spec.clone());
    match spawn_blocking(move || DataWatch::begin(&layout, &slot, &spec)).await {
        Ok(Ok(watch)) => _ = lock(&work.trials).watches.entry(start.id.clone()).or_insert(watch),
        Ok(Err(why)) => tracing::debug!(instance = %start.id, "its writes cannot be watched: {why:#}"),
        Err(_) => {}
    }
}

/// Runs until the node ends.
pub(crate) async fn answer_questions(context: Arc<NodeContext>) {
    let Some(instances) = &context.local_work.instances else { return };
    let mut table_changes = context.replica.table_changes.clone();
    let mut instance_changes = instances.subscribe_changes();
    let mut tasks = JoinSet::new();
    let mut inspected = Vec::new();
    loop {
        let seen = *table_changes.borrow_and_update();
        let state = context.applied_state();
        let is_releasing = !state.candidates.is_empty();
        let slots = if is_releasing { instances.list_slots().into() } else { Default::default() };
        let wanted = state.list_data_questions(context.node_id());
        let pages = change_board(&context, |board| {
            // A start may have seen a newer State than the one above.
            let newest = context.applied_state();
            board.watches.retain(|instance, _| newest.is_trial_writer(instance));
            board.data.retain(|finding| wanted.contains(&finding.question));
            board.pages.begin_round(&state, context.node_id(), &slots, boot_now())
        });
        for question in pages {
            tasks.spawn(ask_page(context.clone(), question));
        }
        for question in wanted.iter().filter(|question| !inspected.contains(*question)) {
            tasks.spawn(inspect_data(context.clone(), question.clone()));
        }
        inspected = wanted;
        tokio::select! {
            changed = table_changes.wait_for(|now| *now != seen) => if changed.is_err() { return },
            Ok(()) = instance_changes.changed(), if is_releasing => {}
            Some(_) = tasks.join_next() => {}
            () = sleep(ROUND_INTERVAL), if is_releasing => {}
        }
    }
}

/// The release waits for each new finding, so the leader hears of it at once.
fn change_board<T>(context: &NodeContext, change: impl FnOnce(&mut TrialBoard) -> T) -> T {
    let mut board = lock(&context.local_work.trials);
    let before = board.build_report();
    let result = change(&mut board);
    if board.build_report() != before {
        context.wakeups.early_heartbeat.notify_one();
        context.wakeups.control.notify_one();
    }
    result
}

async fn ask_page(context: Arc<NodeContext>, question: PageQuestion) {
    let start = context.local_work.instances.as_ref().and_then(|all| all.find_start(&question.instance));
    let limit = if question.stage == TrialStage::Before { BASELINE_TIMEOUT } else { PAGE_TIMEOUT };
    let answer = match start {
        Some(start) => timeout(limit, ask_home_page(&start.spec)).await.unwrap_or(PageAnswer::None),
        None => PageAnswer::None,
    };
    let state = context.applied_state();
    change_board(&context, |board| board.pages.record(&state, question, answer, boot_now()));
}

async fn inspect_data(context: Arc<NodeContext>, question: DataQuestion) {
    let instance = &question.instance;
    let outcome = check_data(&context, &question).await;
    if let Err(why) = &outcome {
        tracing::info!(%instance, "its data count as changed by its failed release: {why:#}");
    }
    change_board(&context, |board| board.data.push(DataFinding { question, is_unchanged: outcome.is_ok() }));
}

async fn check_data(context: &NodeContext, question: &DataQuestion) -> anyhow::Result<()> {
    let work = &context.local_work;
    let known = work.instances.as_ref().and_then(|all| all.find_slot(&question.instance.slot)?.instance);
    // A claim also ends if its node was lost for a while.
    anyhow::ensure!(!(question.is_final && known.is_some_and(|it| it.phase.may_run())), "it may still run");
    let watch = lock(&work.trials).watches.get(&question.instance).cloned();
    let watch = watch.ok_or_else(|| anyhow::anyhow!("this node has not watched them since the start"))?;
    timeout(INSPECTION_TIMEOUT, spawn_blocking(move || watch.check_unchanged())).await??
}
