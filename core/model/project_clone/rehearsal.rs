//! The result of releasing to a clone first, and the sentences that report it.

use serde::{Deserialize, Serialize};

use super::findings::{StepCost, TableLock};
use super::pages::{MAX_PAGES, PageAnswers, PageDifference, PageStatus, compare_pages};
use crate::ids::{GroupName, ServiceName};
use crate::text::clean_line;
use crate::units::{Millis, WallMs};

/// A shorter lock delays no visitor noticeably, and is about as long as the time between two samples.
const NOTABLE_LOCK: Millis = Millis(500);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rehearsal {
    /// When it began, which is the moment of its data.
    pub at: WallMs,
    pub took: Millis,
    /// The release that ran in production.
    pub present: u64,
    pub steps: Vec<StepCost>,
    /// How many pages were compared.
    pub pages: u32,
    pub differences: Vec<PageDifference>,
    pub way_back: WayBack,
    /// What the seal has refused.
    pub refused: Option<String>,
    /// Why the release was not deployed.
    pub failure: Option<String>,
}

/// Whether the present release still works on the data that the new one leaves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WayBack {
    #[default]
    NotTried,
    /// The present release has not run in the clone even before the new one, for this reason.
    Unknown(String),
    Works,
    DoesNotStart(String),
    BreaksPages(Vec<PageDifference>),
}

impl WayBack {
    /// Judges a present release that has started again, by its answers before and after the new one.
    pub fn of_pages(before: &PageAnswers, after: &PageAnswers) -> Self {
        let (_, mut differences) = compare_pages(before, after);
        differences.retain(PageDifference::is_broken);
        if differences.is_empty() { Self::Works } else { Self::BreaksPages(differences) }
    }
}

/// Such as `0.4 s`, `38 s` or `4 min 10 s`.
pub fn describe_span(span: Millis) -> String {
    match (span.0 + 500) / 1_000 {
        ..10 => format!("{}.{} s", span.0 / 1_000, span.0 % 1_000 / 100),
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min {} s", seconds / 60, seconds % 60),
    }
}

fn describe_status(status: PageStatus) -> String {
    status.map_or_else(|| "no answer".to_owned(), |status| status.to_string())
}

impl Rehearsal {
    /// Records how the new release answers, and returns why it must not be deployed. A service that it removes or renames
    /// is not among `after`, and has broken nothing.
    pub fn judge_pages(&mut self, before: &PageAnswers, after: &PageAnswers) -> Option<String> {
        (self.pages, self.differences) = compare_pages(before, after);
        self.differences.truncate(MAX_PAGES);
        let broken = self.differences.iter().filter(|it| it.is_broken());
        let broken = Vec::from_iter(broken.map(|it| it.page.as_str()));
        (!broken.is_empty()).then(|| format!("the new release breaks {}", broken.join(", ")))
    }

    /// True if the release has passed, but somebody should know of a cost before it is deployed.
    pub fn has_warnings(&self) -> bool {
        !matches!(self.way_back, WayBack::Works | WayBack::NotTried)
            || !self.differences.is_empty()
            || self
                .steps
                .iter()
                .any(|step| step.longest_lock.as_ref().is_some_and(|it| it.held >= NOTABLE_LOCK))
    }

    /// One sentence for each finding. The failure is not among them.
    pub fn list_findings(&self, project: &GroupName) -> Vec<String> {
        let present = self.present;
        let mut lines = Vec::from_iter(self.steps.iter().map(|step| describe_step(project, step)));
        lines.extend(self.count_pages());
        lines.extend(self.differences.iter().map(|PageDifference { page, before, after }| {
            let [before, after] = [*before, *after].map(describe_status);
            format!("{page}: {before} with release {present}, {after} with the new one")
        }));
        let consequence = "so a rollback will need the data too";
        lines.extend(match &self.way_back {
            WayBack::NotTried => None,
            WayBack::Unknown(why) => {
                Some(format!("release {present} has not run in the clone, so nothing was compared with it: {why}"))
            }
            WayBack::Works => Some(format!("release {present} still works on the new data, so a rollback is possible")),
            WayBack::DoesNotStart(why) => {
                Some(format!("release {present} does not start on the new data, {consequence}: {why}"))
            }
            WayBack::BreaksPages(pages) => {
                let pages = pages.iter().map(|it| format!("{} ({})", it.page, describe_status(it.after)));
                Some(format!(
                    "release {present} fails on the new data, {consequence}, and visitors get errors until it is replaced: {}",
                    Vec::from_iter(pages).join(", ")
                ))
            }
        });
        lines.extend(self.refused.as_ref().map(|refused| format!("the seal has refused {refused}")));
        lines.iter().map(|line| clean_line(line)).collect()
    }

    fn count_pages(&self) -> Option<String> {
        let same = (self.pages as usize).saturating_sub(self.differences.len());
        match (self.pages, self.differences.len()) {
            (0, _) | (1, 1) => None,
            (1, _) => Some("the home page answers as before; the front has logged no other page".to_owned()),
            (all, 0) => Some(format!("the {all} most requested pages answer as before")),
            (all, _) => {
                let verb = if same == 1 { "answers" } else { "answer" };
                Some(format!("{same} of the {all} most requested pages {verb} as before"))
            }
        }
    }
}

/// The step has the name that it has in `project`, which may be the clone or its original.
pub fn describe_step(project: &GroupName, cost: &StepCost) -> String {
    let owner = ServiceName::of_stack(project.as_str()).ok();
    let step = owner.as_ref().map_or(cost.step.as_str(), |owner| cost.step.name_within(owner));
    let took = describe_span(cost.took);
    match cost.longest_lock.as_ref().filter(|lock| lock.held >= NOTABLE_LOCK) {
        Some(TableLock { table, held, blocks_reads }) => {
            let waiting = if *blocks_reads { "reads and writes" } else { "writes" };
            let held = describe_span(*held);
            format!(
                "{step} took {took}, and locked the table {table} for {held}: {waiting} will wait that long"
            )
        }
        None if cost.has_watched_locks => {
            format!("{step} took {took}, and locked no table for {} or more", describe_span(NOTABLE_LOCK))
        }
        None => format!("{step} took {took}"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::pages::PageRequest;
    use super::*;

    #[test]
    fn a_broken_page_stops_the_release_and_a_removed_service_does_not() {
        let answer = |service: &str, path: &str, status| {
            let host = "shop.example".to_owned();
            (PageRequest { service: service.to_owned(), host, path: path.to_owned() }, Some(status))
        };
        let before = PageAnswers::from([answer("web", "/cart", 200), answer("blog", "/news", 200)]);
        let mut rehearsal = Rehearsal::default();
        assert_eq!(rehearsal.judge_pages(&before, &[answer("web", "/cart", 200)].into()), None);
        assert_eq!((rehearsal.pages, rehearsal.differences.len()), (1, 0));
        let broken = PageAnswers::from([answer("web", "/cart", 500)]);
        assert_eq!(rehearsal.judge_pages(&before, &broken).unwrap(), "the new release breaks GET /cart");
        assert_eq!(WayBack::of_pages(&before, &before), WayBack::Works);
        assert_eq!(WayBack::of_pages(&before, &broken), WayBack::BreaksPages(rehearsal.differences));
    }

    #[test]
    fn wording_of_a_rehearsal_with_a_long_lock_and_a_broken_page() {
        let lock =
            TableLock { table: "orders\u{1b}[2J".to_owned(), held: Millis(38_200), blocks_reads: true };
        let step = StepCost {
            step: "shop-migrate".parse().unwrap(),
            took: Millis(41_000),
            has_ended: true,
            has_watched_locks: true,
            longest_lock: Some(lock),
        };
        let rehearsal = Rehearsal {
            present: 12,
            steps: vec![step],
            pages: 20,
            differences: vec![PageDifference {
                page: "GET /cart".to_owned(),
                before: Some(200),
                after: Some(500),
            }],
            ..Rehearsal::default()
        };
        let lines = rehearsal.list_findings(&"shop".parse().unwrap());
        assert!(
            lines[0].starts_with("migrate took 41 s, and locked the table orders")
                && !lines[0].contains('\u{1b}')
        );
        assert_eq!(
            lines[1..],
            [
                "19 of the 20 most requested pages answer as before",
                "GET /cart: 200 with release 12, 500 with the new one"
            ]
        );
    }
}
