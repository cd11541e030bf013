//! Chooses the columns between the names and the nodes of the board: release, requests, errors and backup. They depend
//! only on the view and the width, so that no answer to a query moves them.

use quorate_model::front::RequestCounts;
use quorate_model::routes::HOST_LABEL;
use quorate_view::ServiceView;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BoardFact {
    Release,
    /// A graph of the last day, and the current rate.
    Requests,
    Rate,
    Errors,
    Backup,
}

/// What any service has had. Nothing is unset again, so that the columns stay in place when a service goes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct KnownFacts {
    pub has_services: bool,
    pub has_sites: bool,
    pub has_data: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct FactColumns {
    /// Each fact with its width.
    pub shown: Vec<(BoardFact, u16)>,
    pub gap: u16,
}

impl FactColumns {
    pub fn has(&self, wanted: BoardFact) -> bool {
        self.shown.iter().any(|(fact, _)| *fact == wanted)
    }

    pub fn width(&self) -> u16 {
        self.shown.iter().map(|(_, width)| width + self.gap).sum()
    }
}

pub(crate) fn is_site(service: &ServiceView) -> bool {
    service.traffic.is_some() || service.spec.labels.contains_key(HOST_LABEL)
}

/// Returns the requests of the last minute, if the service is a site.
pub(crate) fn count_last_minute(service: &ServiceView) -> Option<RequestCounts> {
    is_site(service).then(|| service.traffic.as_ref().map(|traffic| traffic.last_minute).unwrap_or_default())
}

const NARROW: [(BoardFact, u16); 4] =
    [(BoardFact::Release, 8), (BoardFact::Rate, 5), (BoardFact::Errors, 4), (BoardFact::Backup, 6)];

impl KnownFacts {
    pub fn add_service(&mut self, service: &ServiceView) {
        self.has_services = true;
        self.has_sites |= is_site(service);
        self.has_data |= !service.declared_data.is_empty();
    }

    fn select(self, columns: &[(BoardFact, u16)], gap: u16) -> FactColumns {
        let known = columns.iter().copied().filter(|(fact, _)| match fact {
            BoardFact::Release => self.has_services,
            BoardFact::Requests | BoardFact::Rate | BoardFact::Errors => self.has_sites,
            BoardFact::Backup => self.has_data,
        });
        FactColumns { shown: known.collect(), gap }
    }

    /// Returns all columns with their full words, and with the graph if that fits too.
    pub fn fit_wide(self, room: u16, is_one_host: bool) -> Option<FactColumns> {
        let release = (BoardFact::Release, if is_one_host { 14 } else { 12 });
        let forms = [(BoardFact::Requests, 19), (BoardFact::Rate, 8)].map(|requests| {
            self.select(&[release, requests, (BoardFact::Errors, 6), (BoardFact::Backup, 6)], 2)
        });
        forms.into_iter().find(|columns| columns.width() <= room)
    }

    /// Lists ever fewer narrow columns. Errors and backups stay longest, because they may call for action.
    pub fn list_narrow(self) -> impl Iterator<Item = FactColumns> {
        (0..NARROW.len()).map(move |first| self.select(&NARROW[first..], 1))
    }

    /// In trouble the nodes need the room, but the errors are what the trouble costs.
    pub fn keep_errors(self) -> FactColumns {
        self.select(&[(BoardFact::Errors, 4)], 1)
    }

    pub fn fit_narrow(self, room: u16) -> FactColumns {
        self.list_narrow().find(|columns| columns.width() <= room).unwrap_or_default()
    }
}
