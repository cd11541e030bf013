//! Finds the secret with the cluster's receivers, and chooses the node that requests its heartbeat address.

use std::sync::Arc;

use quorate_model::asset::ConfigBody;
use quorate_model::config::RECEIVERS_SECRET;
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::{AssetName, NodeId};

use crate::State;

impl State {
    /// The newest version of the cluster's receivers.
    pub fn find_receivers_secret(&self) -> Option<&Arc<ConfigBody>> {
        let (_, newest) = self.configs.find_version(&RECEIVERS_SECRET.parse().ok()?, 0)?;
        (newest.content.env_syntax == EnvSyntax::Receivers).then_some(&newest.content)
    }

    /// True if a configuration of this name holds the cluster's receivers, or would once it is put. False while an
    /// ordinary configuration has that name.
    pub fn is_receivers_name(&self, name: &AssetName) -> bool {
        name.as_str() == RECEIVERS_SECRET
            && (self.configs.find_version(name, 0).is_none() || self.find_receivers_secret().is_some())
    }

    /// The node that requests the heartbeat address: the leader, unless it is a witness without the key of secrets.
    pub fn choose_heartbeat_sender<'a>(&'a self, leader: &'a NodeId) -> Option<&'a NodeId> {
        if self.holds_assets(leader) {
            return Some(leader);
        }
        self.list_asset_holders()
            .find(|(_, record)| !record.is_lost() && record.shutdown_phase().is_none())
            .map(|(node, _)| node)
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::asset::AssetVersion;
    use quorate_model::units::WallMs;

    use super::*;

    #[test]
    fn a_configuration_of_an_earlier_release_never_counts_as_receivers() {
        let name: AssetName = RECEIVERS_SECRET.parse().unwrap();
        let mut state = State::empty();
        assert!(state.is_receivers_name(&name) && state.find_receivers_secret().is_none());
        for (env_syntax, counts) in [(EnvSyntax::Invalid(String::new()), false), (EnvSyntax::Receivers, true)]
        {
            let content =
                Arc::new(ConfigBody { bytes: b"https://a.example/".to_vec(), sealed_by: None, env_syntax });
            state
                .configs
                .insert((name.clone(), 1), AssetVersion { content, at: WallMs(0), by: String::new() });
            assert_eq!(
                [state.is_receivers_name(&name), state.find_receivers_secret().is_some()],
                [counts; 2]
            );
        }
    }
}
