//! What the program that starts a cockpit tells it.

use quorate_model::spec::SpecDefaults;
use quorate_paint::theme::TerminalEnv;
use quorate_view::PastView;

use crate::memory::CockpitMemory;
use crate::preferences::Preferences;

#[derive(Debug, Clone, Default)]
pub struct CockpitSettings {
    pub terminal_env: TerminalEnv,
    pub preferences: Preferences,
    /// The path of the preferences file, shown in the help.
    pub preferences_path: String,
    /// The state saved by the previous cockpit session.
    pub memory: CockpitMemory,
    /// True if this cockpit must change nothing, even if the cluster would allow it.
    pub is_read_only: bool,
    /// The name of the node that will send views, shown until the first view arrives.
    pub attached_to: String,
    /// True if leaving stops the node and everything that it started, as in a demo.
    pub leaving_ends_all: bool,
    /// The defaults for specs written in the editor.
    pub spec_defaults: SpecDefaults,
    /// A recorded view to begin with.
    pub past: Option<PastView>,
    /// True if the views come from a bundle, and there is no live cluster.
    pub is_replay: bool,
    /// The names of the clusters that `quorate login` has saved.
    pub contexts: Vec<String>,
    /// The one among them that is shown.
    pub context: Option<String>,
    /// Stops this process until its shell continues it; `None` if the process is no job of a shell.
    pub suspend_process: Option<fn()>,
}
