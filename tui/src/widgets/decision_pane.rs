//! The pane with the choices on which the status lines advise, which the home screen shows in every incident.

use quorate_paint::choice_table;
use quorate_paint::format;
use quorate_paint::labels::Labels;
use quorate_paint::surface::indent_area;
use quorate_state::plan_report::Question;
use quorate_status::ChoiceTable;
use quorate_view::ClusterView;
use ratatui::layout::Rect;

use crate::app::App;
use crate::canvas::Canvas;

pub(crate) struct DecisionPane<'a> {
    labels: Labels<'a>,
    table: ChoiceTable,
    /// The number of decisions about other instances.
    others: usize,
}

impl<'a> DecisionPane<'a> {
    /// Returns `None` if there is nothing to decide, or if the node is too old to say.
    pub fn of(app: &'a App, view: &ClusterView) -> Option<Self> {
        let decision = app.situation.leading_decision()?;
        let mut table = ChoiceTable::of(decision, app.view_age_ms(), &app.voice());
        // A rollout may give the only instance another number, which would read as the second of two.
        if let Question::FailedRollout { service } = &decision.question
            && table.service.as_ref() == Some(service)
            && app.find_service(service).is_some_and(|service| service.replicas.wanted <= 1)
        {
            table.comeback_head = format!("{service} runs");
        }
        Some(DecisionPane {
            labels: app.names.labels(app.theme.glyphs),
            table: table.reword_return(view),
            others: app.situation.more_decisions(),
        })
    }

    fn fit_table(&self, width: u16) -> ChoiceTable {
        choice_table::fit_names(&self.table, self.labels, usize::from(width.saturating_sub(2)))
    }

    pub fn height(&self, width: u16) -> u16 {
        choice_table::height(&self.fit_table(width), width.saturating_sub(2)).saturating_add(1)
    }

    pub fn draw(&self, canvas: &mut Canvas<'_>, area: Rect) {
        let title = format::clean(
            &self.labels.fit_sentence(&self.table.title, usize::from(area.width.saturating_sub(6))),
        );
        let others = match self.others {
            0 => String::new(),
            count => format::count_noun(count, "more decision"),
        };
        let inner = canvas.draw_rule(area, &title, &others, false);
        choice_table::draw(canvas, indent_area(inner, 1), &self.fit_table(area.width));
    }
}
