//! Keeps Caddy's configuration in step with the routes. A service whose new lines are refused keeps its previous ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::front::{FrontProblem, FrontRoutes};
use quorate_model::ids::ServiceName;
use serde_json::Value;

use crate::caddy::load_configuration;
use crate::configuration::{CaddyWiring, ExtraHandlers, is_guarded};
use crate::extra_lines::{adapt_lines, has_handler};
use crate::shared::SharedFront;

pub(crate) struct CaddyLoader {
    wiring: CaddyWiring,
    /// The lines of each service that were tried last.
    tried: BTreeMap<ServiceName, String>,
    refusals: BTreeMap<ServiceName, String>,
    accepted: ExtraHandlers,
    /// What the running Caddy has loaded, and the routes that it was built from.
    loaded: Option<(Value, Arc<FrontRoutes>)>,
}

impl CaddyLoader {
    pub(crate) fn new(wiring: CaddyWiring) -> Self {
        Self {
            wiring,
            tried: BTreeMap::new(),
            refusals: BTreeMap::new(),
            accepted: BTreeMap::new(),
            loaded: None,
        }
    }

    pub(crate) fn forget_caddy(&mut self) {
        self.loaded = None;
    }

    pub(crate) fn list_problems(&self) -> Vec<FrontProblem> {
        self.refusals
            .clone()
            .into_iter()
            .map(|(service, reason)| FrontProblem::BadLines { service, reason })
            .collect()
    }

    /// Reloads Caddy if the present routes need another configuration.
    pub(crate) async fn update(&mut self, front: &SharedFront) -> anyhow::Result<()> {
        let routes = front.routes.borrow().clone();
        let candidates = self.adapt_new_lines(&routes).await;
        let outcome = self.load_candidates(&routes, candidates).await;
        front.routing.send_modify(|routing| {
            routing.is_half_duplex = !self.wiring.version.has_full_duplex();
            routing.closed.clear();
            for (name, service) in routes.services.iter().filter(|(_, service)| is_guarded(service)) {
                let loaded = self.loaded.as_ref().and_then(|(_, loaded)| loaded.services.get(name));
                if loaded.is_none_or(|loaded| loaded.basic_auth != service.basic_auth) {
                    routing.closed.insert(name.clone());
                }
            }
            let without_lines =
                routes.services.keys().filter(|name| matches!(self.accepted.get(*name), Some(None)));
            (routing.unguarded, routing.with_only_password) =
                without_lines.cloned().partition(|name| routes.services[name].basic_auth.is_none());
            let stalling = self.accepted.iter().filter(|(_, handler)| {
                !self.wiring.version.flushes_encoders()
                    && handler.as_ref().is_some_and(|lines| has_handler(lines, "encode"))
            });
            routing.stalling_encoders = stalling.map(|(name, _)| name.clone()).collect();
        });
        outcome
    }

    async fn adapt_new_lines(&mut self, routes: &FrontRoutes) -> ExtraHandlers {
        let find_lines =
            |name: &ServiceName| routes.services.get(name).and_then(|service| service.caddy_lines.as_ref());
        self.tried.retain(|name, lines| find_lines(name) == Some(&*lines));
        self.refusals.retain(|name, _| self.tried.contains_key(name));
        self.accepted.retain(|name, _| routes.services.contains_key(name));
        let mut candidates = ExtraHandlers::new();
        for name in routes.services.keys() {
            let Some(lines) = find_lines(name) else {
                self.accepted.insert(name.clone(), None);
                continue;
            };
            if self.tried.insert(name.clone(), lines.clone()).is_some() {
                continue;
            }
            match adapt_lines(lines).await {
                Ok(handler) => {
                    candidates.insert(name.clone(), Some(handler));
                }
                Err(error) => {
                    self.refusals.insert(name.clone(), format!("{error:#}"));
                }
            }
        }
        candidates
    }

    async fn load_candidates(
        &mut self,
        routes: &Arc<FrontRoutes>,
        mut candidates: ExtraHandlers,
    ) -> anyhow::Result<()> {
        if self.load(routes, candidates.clone()).await.is_ok() {
            return Ok(());
        }
        if self.load(routes, ExtraHandlers::new()).await.is_err() {
            // Lines that loaded earlier can fail now, for example because a file is gone.
            for (name, handler) in self.accepted.extract_if(.., |_, handler| handler.is_some()) {
                candidates.entry(name).or_insert(handler);
            }
            if let Err(error) = self.load(routes, ExtraHandlers::new()).await {
                self.tried.clear();
                return Err(error);
            }
        }
        for (name, handler) in candidates {
            if let Err(error) = self.load(routes, ExtraHandlers::from([(name.clone(), handler)])).await {
                self.refusals.insert(name, format!("{error:#}"));
            }
        }
        Ok(())
    }

    async fn load(&mut self, routes: &Arc<FrontRoutes>, candidates: ExtraHandlers) -> anyhow::Result<()> {
        let mut extras = self.accepted.clone();
        extras.extend(candidates);
        let configuration = self.wiring.configure(routes, &extras);
        if self.loaded.as_ref().is_none_or(|(loaded, _)| *loaded != configuration) {
            load_configuration(&configuration).await?;
        }
        self.accepted = extras;
        self.loaded = Some((configuration, routes.clone()));
        Ok(())
    }
}
