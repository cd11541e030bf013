//! Expands the home folder at the beginning of a path as a shell would, since no shell reads a node's config file.

use std::path::Path;

use anyhow::{Context, bail};
use quorate_host::progress::print_progress;

/// Returns the path with a leading `~`, `$HOME` or `${HOME}` expanded.
pub fn fill_in_home(path: &str) -> anyhow::Result<String> {
    if !path.starts_with(['~', '$']) {
        return Ok(path.to_owned());
    }
    // Release 0.1 took such a path literally. Keep using data that exist there.
    if Path::new(path).exists() {
        print_progress(&format!(
            "warning: {path} is there under this very name, so no home folder is filled in"
        ));
        return Ok(path.to_owned());
    }
    let below = ["~", "$HOME", "${HOME}"].iter().find_map(|home| path.strip_prefix(home));
    match below.filter(|below| below.is_empty() || below.starts_with('/')) {
        Some(below) => {
            let dirs = directories::BaseDirs::new();
            let home = dirs.as_ref().and_then(|dirs| dirs.home_dir().to_str());
            let home = home
                .with_context(|| format!("{path}: this account has no home folder; write the whole path"))?;
            Ok(format!("{}{below}", home.trim_end_matches('/')))
        }
        None => bail!("{path}: only ~ and $HOME are filled in, at the beginning; write the whole path"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_home_folder_is_filled_in_at_the_beginning_alone() {
        let home = fill_in_home("~").unwrap();
        assert!(home.starts_with('/') && home.len() > 1, "{home}");
        for path in ["~/quorate/n1", "$HOME/quorate/n1", "${HOME}/quorate/n1"] {
            assert_eq!(fill_in_home(path).unwrap(), format!("{home}/quorate/n1"));
        }
        for kept in ["/srv/~/a", "./data", "/srv/$HOME"] {
            assert_eq!(fill_in_home(kept).unwrap(), kept);
        }
        for refused in ["~somebody/a", "$HOMELESS/a", "$DATA"] {
            assert!(fill_in_home(refused).unwrap_err().to_string().contains("write the whole path"));
        }
    }
}
