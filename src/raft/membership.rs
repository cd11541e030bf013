//! Changes of membership and leadership. Does not decide who should be a member.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason, InitializeError, RaftError};
use quorate_core::ids::Endpoint;

use crate::raft::handle::{ChangeError, NotLeading, RaftHandle, RaftShared};
use crate::raft::status::RaftRole;
use crate::raft::types::{MemberEndpoints, TypeConfig};

/// How long a change may take before its outcome is called unknown.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the voters to come may take to answer.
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
    /// Runs on raft's runtime, where timers are, and gives up after a while.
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
            let done = shared.raft.change_membership(changes, keep).await;
            done.map(|_| ()).map_err(|error| to_change_error(&shared, error))
        })
        .await
    }

    /// Makes this node the one voter of a new cluster. On a node that is already a member of one it
    /// changes nothing and succeeds.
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

    /// Adds a node that gets the log and has no vote. Does not wait until it has caught up: see
    /// the status' `lag`.
    pub async fn add_learner(&self, id: u64, endpoints: Vec<Endpoint>) -> Result<(), ChangeError> {
        let shared = self.shared.clone();
        self.run_change(async move {
            let done = shared.raft.add_learner(id, MemberEndpoints { endpoints }, false).await;
            done.map(|_| ()).map_err(|error| to_change_error(&shared, error))
        })
        .await
    }

    /// Changes where a member is reached.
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

    /// Has most of these members store one more entry. Once an exchange of voters has begun, nothing is decided without
    /// them, and their last heartbeat may be older than their death.
    async fn call_roll(&self, voters: BTreeSet<u64>) -> Result<(), ChangeError> {
        let (shared, mut status) = (self.shared.clone(), self.subscribe_status());
        self.run_change(async move {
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

    /// Makes exactly these members the voters; those that were become learners. Ends an exchange that an earlier leader
    /// left half done.
    pub async fn change_voters(&self, voters: BTreeSet<u64>) -> Result<(), ChangeError> {
        if !self.shared.status.borrow().members.is_changing() {
            self.call_roll(voters.clone()).await?;
        }
        self.change_members(ChangeMembers::ReplaceAllVoters(voters), true).await?;
        // Whoever looks at the status next is not to ask for it again.
        let mut status = self.subscribe_status();
        self.run_change(async move {
            drop(status.wait_for(|status| !status.members.is_changing()).await);
            Ok(())
        })
        .await
    }

    /// Removes a member, its vote first.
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

    /// Hands leadership to a voter; done when that one leads.
    pub async fn transfer_leader(&self, id: u64) -> Result<(), ChangeError> {
        let shared = self.shared.clone();
        let mut status = self.subscribe_status();
        {
            let now = status.borrow();
            if now.role != RaftRole::Leader {
                return Err(shared.not_leader_error(now.leader).into());
            }
            if !now.members.voters.contains(&id) {
                return Err(ChangeError::Refused {
                    reason: format!("node {id} is no voter; make it one first"),
                });
            }
        }
        let within = shared.timing.leader_lost_after() * 2;
        self.run_change(async move {
            shared.raft.trigger().transfer_leader(id).await.map_err(|_| NotLeading::Shutdown)?;
            let led = status.wait_for(|status| status.leader == Some(id) && status.term > 0);
            match tokio::time::timeout(within, led).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(NotLeading::Shutdown.into()),
                Err(_) => Err(ChangeError::Unknown),
            }
        })
        .await
    }
}
