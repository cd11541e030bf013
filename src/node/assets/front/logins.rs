//! Reads the users of `route.basic_auth` from their secrets. A secret that cannot be read admits nobody.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::asset::ConfigBody;
use quorate_model::front::{FrontLogin, FrontProblem, FrontRoutes};
use quorate_model::ids::AssetName;
use quorate_state::State;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::assets::load_stored_config;
use crate::context::NodeContext;

/// The key of a secret may have to come from another node, and the other routes must not wait long for it.
const LOAD_PATIENCE: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(2);
const BCRYPT_BYTES: usize = 60;

/// The users of a secret, and what is wrong with it.
type LoginList = (Vec<FrontLogin>, Option<String>);

struct LoginSecret {
    body: Arc<ConfigBody>,
    list: watch::Receiver<LoginList>,
    _loading: AbortOnDropHandle<()>,
}

#[derive(Default)]
pub(super) struct LoginSecrets(BTreeMap<AssetName, LoginSecret>);

impl LoginSecrets {
    /// `state` is the one that the routes were made from.
    pub(super) async fn fill_in(
        &mut self,
        context: &Arc<NodeContext>,
        state: &State,
        routes: &mut FrontRoutes,
    ) -> Vec<FrontProblem> {
        self.0.retain(|name, known| {
            state.configs.find_version(name, 0).is_some_and(|(_, newest)| newest.content == known.body)
        });
        let mut problems = Vec::new();
        for (service, routed) in &mut routes.services {
            let Some(name) =
                state.services.get(service).and_then(|record| record.spec.route.basic_auth.as_ref())
            else {
                continue;
            };
            let (logins, fault) = self.read_list(context, state, name).await;
            routed.basic_auth = Some(logins);
            problems.extend(fault.map(|fault| FrontProblem::BadLogins {
                service: service.clone(),
                reason: format!("the secret {name} {fault}"),
            }));
        }
        problems
    }

    async fn read_list(&mut self, context: &Arc<NodeContext>, state: &State, name: &AssetName) -> LoginList {
        if let Some(known) = self.0.get(name) {
            return known.list.borrow().clone();
        }
        let Some((version, newest)) = state.configs.find_version(name, 0) else {
            return (Vec::new(), Some("does not exist".to_owned()));
        };
        let (sender, mut list) =
            watch::channel((Vec::new(), Some("cannot be decrypted on this node".to_owned())));
        let loading =
            AbortOnDropHandle::new(tokio::spawn(load_list(context.clone(), name.clone(), version, sender)));
        let _ = timeout(LOAD_PATIENCE, list.changed()).await;
        let first = list.borrow().clone();
        self.0.insert(name.clone(), LoginSecret { body: newest.content.clone(), list, _loading: loading });
        first
    }
}

async fn load_list(context: Arc<NodeContext>, name: AssetName, version: u64, list: watch::Sender<LoginList>) {
    loop {
        if let Ok(bytes) = load_stored_config(&context, &name, version).await {
            list.send_replace(parse_logins(&String::from_utf8_lossy(&bytes)));
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// A fault names only the number of its line, which may hold a password.
fn parse_logins(text: &str) -> LoginList {
    let mut logins = BTreeMap::new();
    let mut fault = None;
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).enumerate();
    for (at, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        if let Some(login) = parse_login(line) {
            logins.insert(login.user.clone(), login);
        } else if fault.is_none() {
            fault = Some(format!("has no user with a bcrypt hash on line {}", at + 1));
        }
    }
    let fault = fault.or_else(|| logins.is_empty().then(|| "names no user".to_owned()));
    (logins.into_values().collect(), fault)
}

/// Takes the lines of both `htpasswd -B` and a Caddyfile.
fn parse_login(line: &str) -> Option<FrontLogin> {
    let has_only = |text: &str, punctuation: &str| {
        text.chars().all(|letter| letter.is_ascii_alphanumeric() || punctuation.contains(letter))
    };
    let (user, hash) = line.split_once([':', ' ', '\t'])?;
    let hash = hash.trim_start();
    let is_hash = hash.len() == BCRYPT_BYTES && hash.starts_with("$2") && has_only(hash, "$./");
    (is_hash && !user.is_empty() && has_only(user, "._-@+"))
        .then(|| FrontLogin { user: user.to_owned(), hash: hash.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_line_admits_nobody_and_is_not_quoted() {
        let hash = format!("$2y$05${}", "a".repeat(53));
        let (logins, fault) =
            parse_logins(&format!("# staff\nann:{hash}\r\nbob:hush\n{{env.A}}:{hash}\ncy  {hash}\n"));
        assert_eq!(Vec::from_iter(logins.into_iter().map(|login| login.user)), ["ann", "cy"]);
        assert!(fault.is_some_and(|fault| fault.ends_with('3') && !fault.contains("hush")));
        assert!(parse_logins("").1.is_some());
    }
}
