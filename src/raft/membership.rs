//! Changes of membership and leadership. Does not decide who should be a member.
//!
//! Before the voters are exchanged, a majority of the new voters has to store one more entry. From then on, the cluster
//! depends on their disks as on those of any voter.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason, InitializeError, RaftError};
use quorate_model::ids::Endpoint;

use crate::handle::{ChangeError, NotLeading, RaftHandle, RaftShared};
use crate::status::RaftRole;
use crate::types::{MemberEndpoints, TypeConfig};

/// How long a change may take before its outcome is reported as unknown.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the proposed voters may take to respond.
const ROLL_CALL_TIMEOUT: Duration = Duration::from_secs(2);

type RaftWriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

fn to_change_error(shared: &RaftShared, error: RaftWriteError) -> ChangeError {
    match error {
        RaftError::Fatal(_) => NotLeading::Shutdown.into(),
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => ChangeError::Unknown,
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => match forward.reason {
            ForwardReason::LeaseExpired => NotLeading::NoQuorum.into(),
            ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
                shared.not_leader_error(forward.leader_id).into()
            }
        },
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => match error {
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {
                ChangeError::Busy
            }
            error => ChangeError::Refused { reason: error.to_string() },
        },
        RaftError::APIError(ClientWriteError::PreconditionFailed(error)) => {
            ChangeError::Refused { reason: error.to_string() }
        }
    }
}

impl RaftHandle {
    /// Runs `work` with a timeout on Raft's runtime, which has timers enabled.
    async fn run_change<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, ChangeError>> + Send + 'static,
    ) -> Result<T, ChangeError> {
        let task = self.runtime.spawn(async move {
            tokio::time::timeout(CHANGE_TIMEOUT, work).await.unwrap_or(Err(ChangeError::Unknown))
        });
        task.await.unwrap_or(Err(ChangeError::Unknown))
    }

    async fn change_members(
        &self,
        changes: ChangeMembers<u64, MemberEndpoints>,
        keep: bool,
    ) -> Result<(), ChangeError> {
        let shared = self.shared.clone();
        self.run_change(async move {
            shared.wait_for_quorum().await?;
            let done = shared.raft.change_membership(changes, keep).await;
            done.map(|_| ()).map_err(|error| to_change_error(&shared, error))
        })
        .await
    }

    /// Makes this node the only voter of a new cluster. If the node already belongs to a cluster, this succeeds and
    /// changes nothing.
    pub async fn bootstrap(&self, endpoints: Vec<Endpoint>) -> Result<(), ChangeError> {
        let shared = self.shared.clone();
        self.run_change(async move {
            let members = BTreeMap::from([(shared.id, MemberEndpoints { endpoints })]);
            match shared.raft.initialize(members).await {
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
                Err(RaftError::Fatal(_)) => Err(NotLeading::Shutdown.into()),
                Err(RaftError::APIError(error)) => Err(ChangeError::Refused { reason: error.to_string() }),
            }
        })
        .await
    }

    /// Adds a node that receives the log but does not vote. Does not wait for the node to catch up; see
    /// [`RaftStatus::lag`](crate::RaftStatus::lag).
    pub async fn add_learner(&self, id: u64, endpoints: Vec<Endpoint>) -> Result<(), ChangeError> {
        let shared = self.shared.clone();
        self.run_change(async move {
            shared.wait_for_quorum().await?;
            let done = shared.raft.add_learner(id, MemberEndpoints { endpoints }, false).await;
            done.map(|_| ()).map_err(|error| to_change_error(&shared, error))
        })
        .await
    }

    pub async fn set_endpoints(&self, id: u64, endpoints: Vec<Endpoint>) -> Result<(), ChangeError> {
        if !self.shared.status.borrow().members.endpoints.contains_key(&id) {
            return Err(ChangeError::Refused { reason: format!("node {id} is not a member; add it first") });
        }
        self.change_members(
            ChangeMembers::SetNodes(BTreeMap::from([(id, MemberEndpoints { endpoints })])),
            true,
        )
        .await
    }

    /// Checks that a majority of `voters` is alive by having them store one more entry. Once a voter change has
    /// started, nothing can be committed without that majority, and a recent heartbeat does not prove that a node is
    /// still alive.
    async fn call_roll(&self, voters: BTreeSet<u64>) -> Result<(), ChangeError> {
        let shared = self.shared.clone();
        let mut status = self.subscribe_status();
        self.run_change(async move {
            shared.wait_for_quorum().await?;
            let entry = shared.raft.change_membership(ChangeMembers::AddNodes(BTreeMap::new()), true).await;
            let index = entry.map_err(|error| to_change_error(&shared, error))?.log_id.index();
            let answered = status.wait_for(|status| {
                let has_entry = |id: &&u64| {
                    **id == shared.id
                        || status.lag.get(id).is_some_and(|lag| status.last_log.saturating_sub(*lag) >= index)
                };
                voters.iter().filter(has_entry).count() * 2 > voters.len()
            });
            let is_complete = matches!(tokio::time::timeout(ROLL_CALL_TIMEOUT, answered).await, Ok(Ok(_)));
            is_complete.then_some(()).ok_or_else(|| ChangeError::Refused {
                reason: "most of the new voters do not answer".to_owned(),
            })
        })
        .await
    }

    /// Makes exactly these members the voters; former voters become learners. Also completes a voter change that an
    /// earlier leader left unfinished.
    pub async fn change_voters(&self, voters: BTreeSet<u64>) -> Result<(), ChangeError> {
        if !self.shared.status.borrow().members.is_changing() {
            self.call_roll(voters.clone()).await?;
        }
        self.change_members(ChangeMembers::ReplaceAllVoters(voters), true).await?;
        // Wait until the status shows the change as complete, so that its next reader does not request it again.
        let mut status = self.subscribe_status();
        self.run_change(async move {
            drop(status.wait_for(|status| !status.members.is_changing()).await);
            Ok(())
        })
        .await
    }

    /// Removes a member, whether it is a voter or a learner.
    pub async fn remove_member(&self, id: u64) -> Result<(), ChangeError> {
        let (voter, member) = {
            let status = self.shared.status.borrow();
            (status.members.voters.contains(&id), status.members.endpoints.contains_key(&id))
        };
        if voter {
            return self.change_members(ChangeMembers::RemoveVoters(BTreeSet::from([id])), false).await;
        }
        if !member {
            return Ok(());
        }
        self.change_members(ChangeMembers::RemoveNodes(BTreeSet::from([id])), false).await
    }

    /// Checks that a member is reachable and has the whole log, by having it store one more entry. A leader stops
    /// leading as soon as a transfer begins, so a transfer to a member that cannot take over stops all writes.
    pub async fn check_caught_up(&self, id: u64) -> Result<(), ChangeError> {
        self.call_roll(BTreeSet::from([id])).await
    }

    /// Transfers leadership to a voter, and returns once that voter is the leader. A transfer to the leader itself does
    /// nothing.
    pub async fn transfer_leader(&self, id: u64) -> Result<(), ChangeError> {
        let shared = self.shared.clone();
        let mut status = self.subscribe_status();
        {
            let current = status.borrow();
            if current.role != RaftRole::Leader {
                return Err(shared.not_leader_error(current.leader).into());
            }
            // openraft would stop leading and wait for an election, which the only voter never holds.
            if id == shared.id {
                return Ok(());
            }
            if !current.members.voters.contains(&id) {
                return Err(ChangeError::Refused {
                    reason: format!("node {id} is no voter; make it one first"),
                });
            }
        }
        // The successor and then the voters store the vote, and each stores it again once it is won.
        let syncs = Duration::from_millis(shared.sync_times.usual_ms() * 4);
        let timeout = shared.timing.get().leader_lost_after() * 2 + syncs;
        self.run_change(async move {
            shared.raft.trigger().transfer_leader(id).await.map_err(|_| NotLeading::Shutdown)?;
            let led = status.wait_for(|status| status.leader == Some(id) && status.term > 0);
            match tokio::time::timeout(timeout, led).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(NotLeading::Shutdown.into()),
                Err(_) => Err(ChangeError::Unknown),
            }
        })
        .await
    }
}
