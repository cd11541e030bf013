//! How an order reaches the simulated PostgreSQL: at once, late or never, and with or without its answer.

use quorate_model::ids::Token;
use quorate_model::project_database::orders::{
    DatabaseAnswer, DatabaseFault, DatabaseOrder, DatabaseRequest,
};

use crate::CoverageEvent;
use crate::ground_truth::TrueEvent;
use crate::host::context::SimContext;
use crate::host::messages::SimEvent;
use crate::network::SEGMENT_COUNT;
use crate::planted_bugs::BugKind;

const LATE_ORDER_US: (u64, u64) = (300_000, 9_000_000);

fn fail_to_reach() -> DatabaseAnswer {
    Err(DatabaseFault::Unreachable("no primary has answered".to_owned()))
}

impl SimContext {
    pub(crate) fn reaches_database_server(&self, from: usize) -> bool {
        self.database_server.find_primary_host(self.now_us).is_some_and(|to| {
            let is_open = |segment| {
                self.network.is_open(from, to, segment, self.now_us)
                    && self.network.is_open(to, from, segment, self.now_us)
            };
            from == to || (0..SEGMENT_COUNT).any(is_open)
        })
    }

    /// Sends an order over the network. One that has timed out may still arrive, at whichever member is the primary then.
    pub(super) fn order_database(&mut self, from: usize, request: DatabaseRequest) -> DatabaseAnswer {
        let is_held_up = self.may_fail_randomly() && self.random.has_chance(12);
        if self.reaches_database_server(from) && !is_held_up {
            return self.order_local_database(&request);
        }
        if !request.order.is_question() && self.may_fail_randomly() {
            let delay_us = self.random.draw_between(LATE_ORDER_US.0, LATE_ORDER_US.1);
            self.schedule_after(delay_us, SimEvent::LateDatabaseOrder(Box::new(request)));
        }
        fail_to_reach()
    }

    /// The order is carried out, but its answer may be lost.
    pub(super) fn order_local_database(&mut self, request: &DatabaseRequest) -> DatabaseAnswer {
        let answer = self.carry_out_order(request);
        if self.may_fail_randomly() && self.random.has_chance(8) {
            self.count_event(CoverageEvent::DatabaseAnswersLost);
            return fail_to_reach();
        }
        answer
    }

    pub(crate) fn receive_late_order(&mut self, request: &DatabaseRequest) {
        if self.database_server.find_primary_host(self.now_us).is_some() {
            self.count_event(CoverageEvent::LateDatabaseOrders);
            if self.carry_out_order(request) == Err(DatabaseFault::Outdated) {
                self.count_event(CoverageEvent::LateExchangesRefused);
            }
        }
    }

    fn carry_out_order(&mut self, request: &DatabaseRequest) -> DatabaseAnswer {
        if request.order.is_question() {
            return self.database_server.carry_out(request);
        }
        let before = self.database_server.projects.clone();
        self.plant_server_bugs(request);
        let answer = self.database_server.carry_out(request);
        let DatabaseRequest { project, order, .. } = request;
        self.write_transcript(format_args!(
            "the server gets for {project} {order:?}: {:?}",
            answer.as_ref().err()
        ));
        let after = self.database_server.projects.clone();
        self.true_events.push(TrueEvent::DatabaseOrdered {
            request: Box::new(request.clone()),
            before,
            after,
        });
        answer
    }

    fn plant_server_bugs(&mut self, request: &DatabaseRequest) {
        let forgets_token = self.has_bug(BugKind::ServerForgetsToken);
        let takes_all = self.has_bug(BugKind::RestoreTakesWholeServer)
            && matches!(request.order, DatabaseOrder::MakeLive { .. });
        let closes_both = self.has_bug(BugKind::RotationClosesBothLogins)
            && matches!(request.order, DatabaseOrder::CloseLogin(_));
        for (project, own) in &mut self.database_server.projects {
            if forgets_token {
                own.highest_token = Token::default();
            }
            if takes_all && *project != request.project {
                own.versions.values_mut().for_each(|database| database.contents.rows.clear());
            }
            if closes_both && *project == request.project {
                own.logins.clear();
            }
        }
    }
}
