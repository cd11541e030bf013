//! The lifecycle of a job run: its start, its attempts and its end. An attempt on a node ends only when that node
//! reports its exit, or when its claim ends. So a run never frees its place for the next run while any of its attempts
//! may still be running.

use quorate_model::ids::SlotId;
use quorate_model::job::{
    Attempt, AttemptEnd, JobRun, RunCause, RunKey, RunOutcome, RunResult, Runner, Shard, ShardStatus,
};
use quorate_model::units::WallMs;

use super::{CommandResult, EntryApplier, limits, not_found, refused, truncate_text};
use crate::command::{AttemptId, RunStep};
use crate::event::Severity;
use crate::{Claim, Evidence, Rejection, Reply, TIMELINE_STEP};

fn require_that(holds: bool, key: &RunKey) -> Result<(), Rejection> {
    holds.then_some(()).ok_or_else(|| refused(format!("{key} is not ready for this step"), "look again"))
}

impl EntryApplier<'_> {
    pub(super) fn advance_run(&mut self, step: &RunStep) -> CommandResult {
        match step {
            RunStep::Tick(tick) => return self.take_tick(tick),
            RunStep::Begin(key) => self.begin_run(key)?,
            RunStep::Miss(key) => {
                require_that(self.require_run(key)?.all_attempts().next().is_none(), key)?;
                self.stop_run(
                    key,
                    RunOutcome::Missed.with_detail("it had not started when start_within was over"),
                );
            }
            RunStep::Assign(key, shard, session) => {
                let worker =
                    self.state.sessions.get(session).ok_or_else(|| not_found("worker", &session.group))?;
                self.begin_attempt(
                    key,
                    *shard,
                    Runner::Worker(session.clone(), worker.spec.identifier.clone()),
                )?;
            }
            RunStep::Stop(id, result) => {
                self.change_status(id, &ShardStatus::Running, ShardStatus::Stopping(result.clone()))?;
            }
            RunStep::Retry(id) => self.change_status(id, &ShardStatus::BackingOff, ShardStatus::Ready)?,
            RunStep::End(id, started_at, end) => self.take_reported_end(id, *started_at, end)?,
        }
        Ok(Reply::Accepted)
    }

    fn require_run(&self, key: &RunKey) -> Result<&JobRun, Rejection> {
        self.state.open_runs.get(key).ok_or_else(|| refused(format!("{key} is over"), "look again"))
    }

    /// Returns the attempt's shard, provided that this is the shard's newest attempt.
    fn require_shard(&self, id: &AttemptId) -> Result<&Shard, Rejection> {
        let shard = self.require_run(&id.run)?.shards.get(id.shard);
        shard
            .filter(|it| it.attempts.last().is_some_and(|last| last.token == id.token))
            .ok_or_else(|| not_found("attempt", id.token))
    }

    fn begin_run(&mut self, key: &RunKey) -> Result<(), Rejection> {
        let state = &*self.state;
        let has_room =
            state.run_limit_of(&key.job).is_none_or(|(group, most)| state.count_begun_runs(group) < most);
        let first_slot = state.find_free_slots(&key.job);
        require_that(has_room && first_slot.is_some() && !self.require_run(key)?.has_begun(), key)?;
        let shards =
            vec![Shard::default(); state.job_policy(&key.job).map_or(1, |policy| policy.shards as usize)];
        self.change_run(key, None, |run| {
            (run.first_slot, run.shards) = (first_slot.unwrap_or_default(), shards);
        });
        Ok(())
    }

    fn change_status(
        &mut self,
        id: &AttemptId,
        from: &ShardStatus,
        to: ShardStatus,
    ) -> Result<(), Rejection> {
        require_that(self.require_shard(id)?.status == *from, &id.run)?;
        self.change_run(&id.run, Some(id.shard), |run| run.shards[id.shard].status = to);
        Ok(())
    }

    pub(super) fn begin_attempt(
        &mut self,
        key: &RunKey,
        shard: usize,
        runner: Runner,
    ) -> Result<(), Rejection> {
        require_that(
            self.require_run(key)?.shards.get(shard).is_some_and(|it| it.status == ShardStatus::Ready),
            key,
        )?;
        let attempt = Attempt { token: self.state.current_token(), runner, started_at: self.at, end: None };
        self.change_run(key, Some(shard), |run| {
            run.shards[shard].status = ShardStatus::Running;
            run.shards[shard].attempts.push(attempt);
        });
        Ok(())
    }

    fn take_reported_end(
        &mut self,
        id: &AttemptId,
        started_at: Option<WallMs>,
        end: &AttemptEnd,
    ) -> Result<(), Rejection> {
        let attempt = self.require_shard(id)?.open_attempt().ok_or_else(|| not_found("attempt", id.token))?;
        if matches!(attempt.runner, Runner::Node(_)) {
            let ordinal = self.require_run(&id.run)?.first_slot + id.shard as u32;
            self.stop_claim(
                &SlotId { service: id.run.job.clone(), ordinal },
                id.token,
                "its work has ended",
            )?;
        }
        self.end_attempt(id, started_at, end.clone());
        self.forget_deleted_service(&id.run.job);
        Ok(())
    }

    /// Marks an attempt as lost if its claim ended before its node reported a result.
    pub(super) fn end_attempt_of_claim(&mut self, slot: &SlotId, claim: &Claim, evidence: &Evidence) {
        let Some((id, _)) = self.state.attempt_of_claim(slot, claim.token) else { return };
        let because = claim.stop.as_ref().map_or_else(
            || format!("{} went away ({})", claim.node, evidence.describe()),
            |stop| stop.because.clone(),
        );
        self.lose_attempt(&id, because);
    }

    pub(super) fn lose_attempt(&mut self, id: &AttemptId, because: String) {
        let Some(attempt) = self.require_shard(id).ok().and_then(Shard::open_attempt) else { return };
        let took = self.at.duration_since(attempt.started_at);
        self.end_attempt(
            id,
            None,
            AttemptEnd {
                result: RunOutcome::Lost.with_detail(because),
                code: None,
                took,
                output: String::new(),
            },
        );
    }

    fn end_attempt(&mut self, id: &AttemptId, started_at: Option<WallMs>, mut end: AttemptEnd) {
        let Some(policy) = self.state.services.get(&id.run.job).and_then(|it| it.spec.job.clone()) else {
            return;
        };
        end.result.detail = truncate_text(&end.result.detail, limits::TEXT_BYTES);
        end.output = truncate_text(&end.output, limits::TEXT_BYTES);
        self.change_run(&id.run, Some(id.shard), |run| {
            let shard = &mut run.shards[id.shard];
            // An attempt that succeeded before the stop arrived keeps its result, so that it is not retried.
            if let ShardStatus::Stopping(result) = &shard.status
                && end.result.outcome != RunOutcome::Succeeded
            {
                end.result = result.clone();
            }
            if let Some(attempt) = shard.attempts.last_mut() {
                (attempt.started_at, attempt.end) = (started_at.unwrap_or(attempt.started_at), Some(end));
            }
            shard.status =
                if run.result.is_some() { ShardStatus::Done } else { shard.status_after_attempt(&policy) };
        });
    }

    /// Starts no further attempts of a run, and stops those in progress.
    pub(super) fn stop_run(&mut self, key: &RunKey, result: RunResult) {
        self.state.open_runs.update(key, |run| {
            for shard in run.shards.iter_mut().filter(|shard| shard.status == ShardStatus::Running) {
                shard.status = ShardStatus::Stopping(result.clone());
            }
        });
        self.close_run(key, result);
    }

    /// Starts no further attempts of a run.
    pub(super) fn close_run(&mut self, key: &RunKey, result: RunResult) {
        self.change_run(key, None, |run| {
            run.result.get_or_insert(result);
            for shard in run.shards.iter_mut().filter(|shard| shard.open_attempt().is_none()) {
                shard.status = ShardStatus::Done;
            }
        });
    }

    /// Changes a run, and marks the shard's slot (or all slots) as changed, because the run decides whether they are
    /// wanted. Finishes the run once all shards are done.
    fn change_run(&mut self, key: &RunKey, shard: Option<usize>, change: impl FnOnce(&mut JobRun)) {
        self.state.open_runs.update(key, change);
        let Some(run) = self.state.open_runs.get(key) else { return };
        let is_over = run.shards.iter().all(|shard| shard.status == ShardStatus::Done);
        for (_, ordinal) in run.slot_ordinals().enumerate().filter(|(at, _)| shard.is_none_or(|it| it == *at))
        {
            self.change_slot(&SlotId { service: key.job.clone(), ordinal }, |_| ());
        }
        if is_over && let Some(run) = self.state.open_runs.remove(key) {
            self.finish_run(key, run);
        }
    }

    fn finish_run(&mut self, key: &RunKey, run: JobRun) {
        let result = sum_up_run(&run);
        let scheduled_at = run.scheduled_at;
        self.state.past_runs.insert(key.clone(), JobRun { result: Some(result.clone()), ..run });
        self.trim_history(key);
        // The client of a one-off container learns how it ended, so that is no reason for an alert.
        if !self.is_one_off(&key.job) {
            self.count_result(key, scheduled_at, &result);
        }
        let followers =
            self.state.followers.get(&key.job).filter(|_| result.outcome == RunOutcome::Succeeded);
        for follower in followers.cloned().unwrap_or_default() {
            if self.require_live_service(&follower).is_ok()
                && self.state.jobs.get(&follower).is_some_and(|job| job.paused_by.is_none())
            {
                self.queue_run(&follower, self.at, RunCause::After(key.clone()));
            }
        }
    }

    fn count_result(&mut self, key: &RunKey, scheduled_at: WallMs, result: &RunResult) {
        let is_served = !matches!(result.outcome, RunOutcome::Skipped | RunOutcome::Cancelled)
            || self.state.open_runs_of(&key.job).next().is_none();
        let has_health_changed = self.state.jobs.update(&key.job, |job| {
            job.unserved_since.take_if(|_| is_served);
            let worst = job.timeline.entry(scheduled_at.0 / TIMELINE_STEP.0).or_insert(result.outcome);
            *worst = result.outcome.max(*worst);
            if job.timeline.len() > limits::TIMELINE_STEPS {
                job.timeline.pop_first();
            }
            if result.outcome.is_bad() {
                job.failed += 1;
                job.last_failure.replace((key.number, result.clone())).is_none()
            } else if result.outcome == RunOutcome::Succeeded {
                job.succeeded += 1;
                job.last_failure.take().is_some()
            } else {
                false
            }
        });
        // Emit an event only when the job starts failing or recovers, so that a frequent job cannot flood the events.
        if has_health_changed == Some(true) {
            let level = if result.outcome.is_bad() { Severity::Warning } else { Severity::Ok };
            self.emit_note("job", &key.job, level, format!("{key} {result}"));
        }
    }

    /// Keeps the newest successful, failed and skipped runs, each kind within its own limit.
    fn trim_history(&mut self, just_ended: &RunKey) {
        let job = &just_ended.job;
        let Some(policy) = self.state.job_policy(job) else { return };
        let most = [policy.good_history, policy.bad_history, policy.bad_history];
        let share =
            limits::PAST_ATTEMPTS / self.state.jobs.len().max(limits::MIN_HISTORY_SHARES) / most.len();
        let mut runs = [0; 3];
        let mut attempts = [0; 3];
        let mut surplus = Vec::new();
        for (key, run) in self.state.past_runs.range(RunKey::range_of(job)).rev() {
            let outcome = run.result.as_ref().map_or(RunOutcome::Succeeded, |result| result.outcome);
            let kind = usize::from(outcome != RunOutcome::Succeeded) + usize::from(outcome.is_bad());
            if (runs[kind] >= most[kind] || attempts[kind] >= share) && key != just_ended {
                surplus.push(key.clone());
            }
            runs[kind] += 1;
            attempts[kind] += run.all_attempts().count().max(1);
        }
        for key in surplus {
            self.state.past_runs.remove(&key);
        }
    }
}

/// The result of a run. If all shards succeeded, so did the run, even if it was ordered to stop.
fn sum_up_run(run: &JobRun) -> RunResult {
    let results = run.shards.iter().enumerate().filter_map(|(at, shard)| Some((at, shard.last_result()?)));
    let is_whole = results.clone().count() == run.shards.len();
    match (results.max_by_key(|(_, result)| result.outcome), &run.result) {
        (Some((_, worst)), _) if is_whole && worst.outcome == RunOutcome::Succeeded => worst.clone(),
        (_, Some(stopped)) => stopped.clone(),
        (Some((at, worst)), None) if run.shards.len() > 1 => {
            worst.outcome.with_detail(format!("shard {at}: {}", worst.detail))
        }
        (worst, None) => {
            worst.map_or_else(|| RunOutcome::Skipped.with_detail(""), |(_, worst)| worst.clone())
        }
    }
}
