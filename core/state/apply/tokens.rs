//! Creates and revokes access tokens, and admits nodes that present a join token.

use quorate_model::access::{NewToken, TokenDigest, TokenPurpose};
use quorate_model::ids::TokenName;

use super::{CommandResult, EntryApplier, limits, not_found, refused};
use crate::command::NodeAdmission;
use crate::event::Event;
use crate::{Rejection, Reply, TokenRecord};

/// How long an expired token stays in the list.
const KEPT_AFTER_END_MS: u64 = 7 * 24 * 3_600_000;

impl EntryApplier<'_> {
    pub(super) fn create_token(&mut self, name: &TokenName, new: &NewToken) -> CommandResult {
        if let Some(known) = self.state.tokens.get(name) {
            return match known.digest == new.digest {
                true => Ok(Reply::Unchanged),
                false => Err(refused(
                    format!("there is a token {name}"),
                    "revoke it first, or choose another name",
                )),
            };
        }
        self.forget_ended_tokens();
        if self.state.tokens.len() >= limits::TOKENS {
            return Err(Rejection::Limit {
                what: "tokens".to_owned(),
                limit: limits::TOKENS as u64,
                remedy: "revoke those that nobody needs".into(),
            });
        }
        let record = TokenRecord {
            digest: new.digest,
            purpose: new.purpose,
            created_at: self.at,
            created_by: self.requester_name(),
            ends_at: new.ends_at,
            joined: Vec::new(),
        };
        self.state.tokens.insert(name.clone(), record);
        self.emit_event(Event::TokenCreated { name: name.clone(), purpose: new.purpose });
        Ok(Reply::Accepted)
    }

    fn forget_ended_tokens(&mut self) {
        let now = self.at;
        let is_old = |token: &TokenRecord| {
            token.ends_at.is_some_and(|end| end.0.saturating_add(KEPT_AFTER_END_MS) <= now.0)
        };
        let old = self.state.tokens.iter().filter(|(_, token)| is_old(token)).map(|(name, _)| name.clone());
        for name in old.collect::<Vec<_>>() {
            self.state.tokens.remove(&name);
        }
    }

    pub(super) fn revoke_token(&mut self, name: &TokenName) -> CommandResult {
        self.state.tokens.remove(name).ok_or_else(|| not_found("token", name))?;
        self.emit_event(Event::TokenRevoked(name.clone()));
        Ok(Reply::Accepted)
    }

    /// Admits a node that presented a join token. The proposer has checked the token's expiry, since `apply` has no
    /// clock.
    pub(super) fn admit_by_token(
        &mut self,
        digest: &TokenDigest,
        admission: &NodeAdmission,
    ) -> CommandResult {
        let found = self.state.find_token(digest).map(|(name, token)| (name.clone(), token.clone()));
        let Some((name, token)) = found else {
            return Err(refused("the join token was revoked", "get another by `quorate join-token`"));
        };
        let TokenPurpose::Joining(left) = token.purpose else {
            return Err(refused(format!("token {name} is for calls"), "get another by `quorate join-token`"));
        };
        let has_joined = token.joined.contains(&admission.disk);
        if left == Some(0) && !has_joined {
            return Err(refused(
                format!("join token {name} has served for all the nodes it was made for"),
                "get another by `quorate join-token`",
            ));
        }
        let reply = self.admit_node(admission)?;
        if !has_joined {
            self.state.tokens.update(&name, |token| {
                token.purpose = TokenPurpose::Joining(left.map(|left| left - 1));
                token.joined.push(admission.disk.clone());
                // A token for unlimited joins remembers only the most recent nodes.
                if token.joined.len() > limits::TOKEN_JOINS {
                    token.joined.remove(0);
                }
            });
        }
        Ok(reply)
    }
}
