//! A node's instances with a private guard. A test can end and restart the simulated node process.

use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Duration;

use quorate_executors::{ContainerExecutor, EngineAccess, Instances};
use quorate_guard::GuardClient;
use quorate_host::ports::{Executor, InstanceLogChunk, InstanceLogQuery, InstanceLogStart};
use quorate_model::ids::NodeId;
use quorate_model::observation::{ExitReason, InstancePhase, InstanceReport};
use quorate_model::spec::ContainerEngine;
use quorate_model::units::Millis;

use crate::rig::{PATIENCE, Rig, slot, until};

pub struct Node {
    // This field is dropped first, before the rig releases the guard.
    over: Option<(Instances, Arc<GuardClient>)>,
    pub rig: Rig,
}

impl Node {
    /// Starts a node with these engines and a lease of one minute.
    pub async fn with(engines: Vec<Arc<dyn Executor>>) -> Self {
        let mut node = Self { rig: Rig::new().await, over: None };
        node.comes(engines).await;
        node
    }

    /// Simulates the start of a node process, which connects to the guard or starts one.
    pub async fn comes(&mut self, engines: Vec<Arc<dyn Executor>>) {
        if self.rig.client.is_none() {
            self.rig.node_comes().await;
        }
        let guard = Arc::new(self.rig.client.take().unwrap());
        let name = NodeId::new("n1").unwrap();
        let instances = Instances::new(guard.clone(), engines, self.rig.layout.clone(), name, Millis(0));
        assert!(instances.wait_for_first_survey(PATIENCE).await);
        self.over = Some((instances, guard));
    }

    /// Simulates a crash of the node process, and waits until its connection to the guard has ended.
    pub async fn goes(&mut self) {
        let Some((instances, guard)) = self.over.take() else { return };
        let mut status = guard.subscribe_status();
        drop((instances, guard));
        while status.changed().await.is_ok() {}
    }

    /// Ends the node process like `goes`, but without waiting, for callers that are not async.
    pub fn ends(&mut self) {
        self.over = None;
    }

    pub fn all(&self) -> &Instances {
        &self.over.as_ref().expect("the node is there").0
    }

    pub fn guard(&self) -> &Arc<GuardClient> {
        &self.over.as_ref().expect("the node is there").1
    }

    pub fn instance(&self, name: &str) -> Option<InstanceReport> {
        self.all().list_slots().remove(&slot(name))?.instance
    }

    /// Waits until the instance runs, and returns the id of its main process.
    pub async fn running(&self, name: &str) -> u32 {
        until(&format!("{name} runs"), async || {
            let one = self.instance(name)?;
            match one.phase {
                InstancePhase::Running => one.pid,
                InstancePhase::StartFailed(why) => panic!("{name}: {why}"),
                _ => None,
            }
        })
        .await
    }

    /// Waits until both guard and twin hold the instance's deadline.
    pub async fn armed(&self, name: &str) {
        until(&format!("{name} is armed"), async || self.instance(name).filter(|one| one.armed)).await;
    }

    /// Waits until the instance has exited, and returns the reason.
    pub async fn exited(&self, name: &str) -> ExitReason {
        until(&format!("{name} ends"), async || match self.instance(name)?.phase {
            InstancePhase::Exited(reason) => Some(reason),
            _ => None,
        })
        .await
    }

    /// Waits until the instance's start has failed, and returns the error.
    pub async fn failed(&self, name: &str) -> String {
        until(&format!("{name} fails"), async || match self.instance(name)?.phase {
            InstancePhase::StartFailed(why) => Some(why),
            _ => None,
        })
        .await
    }

    /// Waits until nothing runs in the instance's slot.
    pub async fn emptied(&self, name: &str) {
        until(&format!("{name} is empty"), async || {
            let slot = self.all().list_slots().remove(&slot(name))?;
            slot.instance.is_none_or(|one| !one.phase.may_run()).then_some(())
        })
        .await;
    }

    pub async fn logs(&self, name: &str, from: InstanceLogStart) -> InstanceLogChunk {
        self.all().read_logs(slot(name), InstanceLogQuery { from, max_bytes: 1 << 20 }).await.unwrap()
    }

    pub async fn output(&self, name: &str) -> String {
        String::from_utf8_lossy(&self.logs(name, InstanceLogStart::Oldest).await.bytes).into_owned()
    }

    /// Waits until the instance's output contains `words`, and returns the whole output.
    pub async fn says(&self, name: &str, words: &str) -> String {
        until(&format!("{name} says {words}"), async || {
            let all = self.output(name).await;
            all.contains(words).then_some(all)
        })
        .await
    }
}

#[tokio::test]
async fn an_engine_that_does_not_answer_keeps_no_node_from_starting() {
    let mut rig = Rig::new().await;
    let socket = rig.layout.root().join("mute.sock");
    let _mute = UnixListener::bind(&socket).unwrap();
    let access = EngineAccess { sockets: vec![socket], remote: None, credential_files: Vec::new() };
    let engine = Arc::new(ContainerExecutor::new(ContainerEngine::Docker, access));
    let guard = Arc::new(rig.client.take().unwrap());
    let instances =
        Instances::new(guard, vec![engine], rig.layout.clone(), NodeId::new("n1").unwrap(), Millis(0));
    assert!(instances.wait_for_first_survey(Duration::from_secs(2)).await);
    let facts = instances.executor_facts();
    assert!(facts[0].unavailable.is_none() && facts[1].unavailable.is_some(), "{facts:?}");
}
