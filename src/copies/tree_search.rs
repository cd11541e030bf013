//! Tells whether a folder holds any data, without walking further than the first find.

use anyhow::ensure;
use quorate_host::beneath::{OpenFolder, file_type};
use rustix::fs::{FileType, Stat};

/// True if a file with contents is found in the tree.
pub(crate) fn has_bytes(folder: &OpenFolder) -> bool {
    has_entry(folder, |stat| file_type(stat) == FileType::RegularFile && stat.st_size > 0).unwrap_or(false)
}

fn has_entry(folder: &OpenFolder, is_wanted: impl Fn(&Stat) -> bool) -> anyhow::Result<bool> {
    let mut is_found = false;
    let search = folder.visit_tree(|_, _, stat| {
        is_found = is_wanted(stat);
        ensure!(!is_found, "the search is over");
        Ok(())
    });
    if is_found { Ok(true) } else { search.map(|()| false) }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_empty_file_has_no_bytes() {
        let root = tempfile::tempdir().unwrap();
        let search = || {
            let folder = OpenFolder::open(root.path()).unwrap();
            has_bytes(&folder)
        };
        fs::create_dir(root.path().join("db")).unwrap();
        assert!(!search());
        fs::write(root.path().join("db/lock"), "").unwrap();
        assert!(!search());
        fs::write(root.path().join("db/table"), "row").unwrap();
        assert!(search());
    }
}
