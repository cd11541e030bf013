//! Shows the current step of the demo's tour, with the operator's keys, in the cockpit that controls the demo.

use quorate_model::ids::NodeId;
use quorate_paint::format;
use quorate_view::{ClusterKind, ClusterView};

use crate::app::App;

const MAX_COLUMNS: usize = 78;

impl App {
    /// Returns the current step of the demo's tour, in at most 78 columns.
    pub(crate) fn demo_step(&self) -> Option<String> {
        let step = self.tour.describe_next(
            self.guided_view()?,
            self.past.is_some(),
            self.selected_incident().is_some(),
        )?;
        Some(format::fit_width(&self.keymap.fill_keys(&step), MAX_COLUMNS, self.theme.glyphs.cut))
    }

    /// Returns the node that the current step suggests cutting off.
    pub(crate) fn node_to_cut(&self) -> Option<&NodeId> {
        self.tour.node_to_cut(self.guided_view()?)
    }

    /// Returns the view if this cockpit controls the nodes of a demo, and no scenario gives its own directions.
    fn guided_view(&self) -> Option<&ClusterView> {
        let is_guided = self.settings.leaving_ends_all && self.banner.is_empty() && !self.has_switched;
        self.view.as_deref().filter(|view| is_guided && view.cluster.kind == ClusterKind::Demo)
    }
}
