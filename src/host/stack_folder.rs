//! Lists and erases the volumes in the state folder of a stack. Containers reach only what is inside a volume.

use std::io;

use quorate_model::stack_volumes::{FoundVolumes, find_volume_of_folder};

use crate::beneath::{OpenFolder, file_type};
use crate::folder_proof::is_empty;

/// The names of the folders that belong to volumes, each with its volume.
pub fn list_volume_folders(state: &OpenFolder) -> io::Result<Vec<(String, String)>> {
    let names = state.read_names()?.into_iter().filter_map(|name| name.into_string().ok());
    let names = names.filter(|name| !state.stat_entry(name).is_ok_and(|stat| file_type(&stat).is_file()));
    Ok(names.filter_map(|name| Some((name.clone(), find_volume_of_folder(&name)?.to_owned()))).collect())
}

/// A volume that the node cannot read counts as having entries.
pub fn find_volumes(state: &OpenFolder) -> io::Result<FoundVolumes> {
    let mut found = FoundVolumes::new();
    for (folder, volume) in list_volume_folders(state)? {
        let is_empty = state.open_folder(folder).and_then(|folder| is_empty(&folder)).unwrap_or(false);
        *found.entry(volume).or_default() |= !is_empty;
    }
    Ok(found)
}

pub fn erase_volumes(state: &OpenFolder, is_meant: impl Fn(&str) -> bool) -> io::Result<()> {
    for (folder, _) in list_volume_folders(state)?.iter().filter(|(_, volume)| is_meant(volume)) {
        state.remove_all(folder)?;
        rustix::fs::fsync(state)?;
    }
    Ok(())
}
