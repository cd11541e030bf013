//! Checks the passwords of visitors. Caddy could do that too, but would need a reload for each new password, and so each
//! clone with a host name would close the connections of its original's visitors.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HeaderMap};
use quorate_host::lock::lock;
use quorate_model::front::FrontLogin;
use quorate_model::ids::ServiceName;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;

const MAX_REMEMBERED: usize = 10_000;

/// A check takes up to a second of a processor, and anybody can ask for one.
static RUNNING_CHECKS: Semaphore = Semaphore::const_new(2);

#[derive(Default)]
pub(crate) struct PasswordChecker {
    /// The digest of the password that has matched each bcrypt hash, because a browser sends it with every request.
    matched: Mutex<BTreeMap<String, [u8; 32]>>,
    /// Each service has one check at a time, so that guesses at one site do not keep the users of another waiting.
    turns: Mutex<BTreeMap<ServiceName, Arc<Semaphore>>>,
}

impl PasswordChecker {
    /// Returns the login whose user and password the request has.
    pub(super) async fn find_login(
        &self,
        service: &ServiceName,
        logins: &[FrontLogin],
        headers: &HeaderMap,
    ) -> Option<FrontLogin> {
        let (user, password) = read_credentials(headers)?;
        let named = logins.iter().rfind(|login| login.user.as_bytes() == user);
        // An unknown user takes as long as a wrong password, so that the time does not tell which users exist.
        let hash = &named.or(logins.first())?.hash;
        let digest: [u8; 32] = Sha256::new().chain_update(hash).chain_update(&password).finalize().into();
        let is_known = || named.is_some() && lock(&self.matched).get(hash) == Some(&digest);
        if is_known() {
            return named.cloned();
        }
        let turn = self.find_turn(service).acquire_owned().await.ok()?;
        if is_known() {
            return named.cloned();
        }
        let permit = RUNNING_CHECKS.acquire().await.ok()?;
        let checked = hash.clone();
        // A check continues if its visitor leaves, so it keeps the permits itself.
        let check = tokio::task::spawn_blocking(move || (bcrypt::verify(password, &checked), turn, permit));
        let (outcome, _turn, _permit) = check.await.ok()?;
        let login = named.filter(|_| outcome.unwrap_or(false))?;
        let mut matched = lock(&self.matched);
        if matched.len() >= MAX_REMEMBERED {
            matched.clear();
        }
        matched.insert(hash.clone(), digest);
        Some(login.clone())
    }

    fn find_turn(&self, service: &ServiceName) -> Arc<Semaphore> {
        let mut turns = lock(&self.turns);
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        turns.entry(service.clone()).or_insert_with(|| Arc::new(Semaphore::new(1))).clone()
    }
}

/// Reads the user and the password of RFC 7617. They stay bytes, because clients differ in their character sets.
fn read_credentials(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let pair = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    Some((pair[..colon].to_vec(), pair[colon + 1..].to_vec()))
}

#[cfg(test)]
pub(super) fn make_login(user: &str, password: &str) -> FrontLogin {
    let hash = bcrypt::hash_with_salt(password, 4, [7; 16]).unwrap().to_string();
    FrontLogin { user: user.to_owned(), hash }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_user_with_their_own_password_is_found_also_once_it_is_remembered() {
        let logins = [make_login("ann", "a:ä"), make_login("bob", "b")];
        let (checker, service) = (PasswordChecker::default(), "shop".parse().unwrap());
        let cases = [
            ("Basic", "ann:a:ä", Some("ann")),
            ("basic", "bob:b", Some("bob")),
            ("Basic", "ann:b", None),
            ("Basic", "ann:", None),
            ("Basic", "eve:a:ä", None),
            ("Basic", "ann", None),
            ("Bearer", "bob:b", None),
        ];
        for (scheme, pair, user) in cases.into_iter().chain(cases) {
            let value = format!("{scheme} {}", STANDARD.encode(pair));
            let headers = HeaderMap::from_iter([(AUTHORIZATION, value.parse().unwrap())]);
            let found = checker.find_login(&service, &logins, &headers).await;
            assert_eq!(found.as_ref().map(|login| login.user.as_str()), user, "{scheme} {pair}");
            assert_eq!(checker.find_login(&service, &[], &headers).await, None);
        }
    }
}
