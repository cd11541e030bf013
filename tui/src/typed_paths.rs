//! The palette's offers for `deploy PATH` and `folder PATH`, which complete the names on the operator's machine.

use crate::app::App;
use crate::commands::UiCommand;
use crate::deploy_messages::{DeployInput, DeployRequest};
use crate::msg::CockpitRequest;
use crate::popup_state::{Offer, OfferedAction, Popup};

const MAX_NAMES: usize = 100;
/// The other options would wait, read the terminal or name another cluster.
const OPTIONS: &str = "--prune --keep-replicas --pull --build --ignore-existing-data --from --name --profile \
    --env-file --node --any-node --folders-as-volumes --user -f --file -p";

struct TypedPath<'a> {
    verb: &'a str,
    /// It may contain spaces, and ends before the first option.
    path: &'a str,
    options: &'a str,
}

impl<'a> TypedPath<'a> {
    fn parse(typed: &'a str) -> Option<Self> {
        let (verb, rest) = typed.trim_start().trim_start_matches("quorate ").split_once(' ')?;
        let rest = rest.trim().trim_start_matches("-f ");
        let (path, options) = rest.split_at(rest.find(" -").unwrap_or(rest.len()));
        let path = path.trim().trim_matches(['\'', '"']);
        ["deploy", "folder"].contains(&verb).then_some(Self { verb, path, options })
    }

    /// Returns the folder, and the beginning of a name in it.
    fn split_path(&self) -> (&'a str, &'a str) {
        self.path.split_at(self.path.rfind('/').map_or(0, |at| at + 1))
    }
}

/// Returns `None` unless the line is a command that takes a path.
pub(crate) fn offer_paths(app: &App, typed: &str) -> Option<Vec<Offer>> {
    let line = TypedPath::parse(typed)?;
    let options = Vec::from_iter(line.options.split_whitespace().map(str::to_owned));
    let is_known = |word: &str| OPTIONS.split(' ').any(|known| word.split('=').next() == Some(known));
    let unknown = options.iter().find(|word| word.starts_with('-') && !is_known(word));
    let refusal = app
        .explain_denial(UiCommand::Deploy)
        .or_else(|| app.explain_detached())
        .or_else(|| unknown.map(|word| format!("{word} is not an option here")));
    let offer = |path: String| {
        let text = format!("{} {path}{}", line.verb, line.options);
        let (help, action) = match &refusal {
            Some(why) => (why.as_str(), OfferedAction::Refused),
            None if line.verb == "folder" => {
                ("read a pasted file in this folder", OfferedAction::UseFolder(path))
            }
            None => {
                ("show its plan", OfferedAction::Deploy(DeployInput::Path { path, options: options.clone() }))
            }
        };
        Offer { text, key: String::new(), help: help.to_owned(), action }
    };
    let (folder, begun) = line.split_path();
    let listing = app.deploys.listing.iter().filter(|(listed, _)| listed == folder && options.is_empty());
    let mut names = Vec::from_iter(listing.flat_map(|(_, names)| names).filter(|name| {
        name.starts_with(begun)
            && name.starts_with('.') == begun.starts_with('.')
            && (line.verb == "deploy" || name.ends_with('/'))
    }));
    // An exact name is never treated as a prefix.
    names.sort_by_key(|name| name.trim_end_matches('/') != begun);
    let mut paths = Vec::from_iter(names.into_iter().take(MAX_NAMES).map(|name| format!("{folder}{name}")));
    if paths.is_empty() || ["", ".", ".."].contains(&begun) {
        paths.insert(0, if line.path.is_empty() { "./" } else { line.path }.to_owned());
    }
    Some(paths.into_iter().map(offer).collect())
}

impl App {
    /// Asks for the names in the folder that is being typed.
    pub(crate) fn ask_for_folder(&mut self) -> Option<CockpitRequest> {
        let Some(Popup::Palette(palette)) = self.popups.last() else {
            self.deploys.listing = None;
            return None;
        };
        let folder = TypedPath::parse(palette.input.text())?.split_path().0.to_owned();
        if self.deploys.listing.as_ref().is_some_and(|(listed, _)| *listed == folder) {
            return None;
        }
        self.deploys.listing = Some((folder.clone(), Vec::new()));
        Some(CockpitRequest::Deploy(DeployRequest::ListFolder(folder)))
    }
}
