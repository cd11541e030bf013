//! Explains which losses of nodes the cluster can survive.

use crate::State;

impl State {
    /// Explains why the cluster cannot survive the loss of a node. `None` if it has at least three members with a log.
    pub fn fault_tolerance(&self) -> Option<String> {
        let staying: Vec<_> = self.log_keepers().filter(|(_, record)| !record.leaving).take(3).collect();
        match staying.as_slice() {
            [] => None,
            [(only, _)] if self.nodes.values().any(|record| !record.keeps_log()) => Some(format!(
                "{only} is the only node with a log: the cluster does not survive its loss until two more join"
            )),
            [(only, _)] => {
                Some(format!("{only} is the only node: nothing fails over until two more nodes join"))
            }
            [(one, _), (other, _)] => Some(format!(
                "{one} and {other} cannot survive a loss: failover needs three nodes; let a third node join, \
                 even one that runs no services (`join --witness`)"
            )),
            [..] => None,
        }
    }
}
