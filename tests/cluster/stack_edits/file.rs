//! A Compose file, and the edits that are drawn for it. Its image has the `VOLUME` `/data`.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::json;

const IMAGE_PATH: &str = "/data";
const PATHS: [&str; 3] = [IMAGE_PATH, "/rows", "/files"];

pub struct Draws(pub u64);

impl Draws {
    pub fn below(&mut self, limit: usize) -> usize {
        let mut hasher = DefaultHasher::new();
        self.0.hash(&mut hasher);
        self.0 = hasher.finish();
        (self.0 % limit as u64) as usize
    }
}

#[derive(Clone)]
struct Volume {
    name: String,
    was: Option<String>,
    may_start_empty: bool,
}

impl Volume {
    fn folder(&self) -> &String {
        self.was.as_ref().unwrap_or(&self.name)
    }
}

#[derive(Clone)]
struct Service {
    /// Stays the same when the service is renamed.
    id: usize,
    name: String,
    /// The index of the volume at each path.
    mounts: BTreeMap<&'static str, usize>,
}

/// A path of a service, with the folder that the file puts there.
pub struct Place {
    id: usize,
    pub service: String,
    pub path: &'static str,
    pub folder: String,
}

impl Place {
    pub fn key(&self) -> (usize, &'static str) {
        (self.id, self.path)
    }
}

#[derive(Clone, Default)]
pub struct ComposeFile {
    services: Vec<Service>,
    volumes: Vec<Volume>,
    version: usize,
    last_number: usize,
}

impl ComposeFile {
    pub fn new() -> Self {
        let mut file = Self::default();
        file.add_service("/rows");
        file.add_service("/files");
        file
    }

    fn make_name(&mut self, kind: &str) -> String {
        self.last_number += 1;
        format!("{kind}{}", self.last_number)
    }

    fn add_volume(&mut self) -> usize {
        let name = self.make_name("v");
        self.volumes.push(Volume { name, was: None, may_start_empty: false });
        self.volumes.len() - 1
    }

    fn add_service(&mut self, path: &'static str) {
        let mounts = BTreeMap::from([(path, self.add_volume())]);
        let name = self.make_name("s");
        self.services.push(Service { id: self.last_number, name, mounts });
    }

    /// Makes one or two edits, without a thought for the data.
    pub fn edit(&mut self, draws: &mut Draws) {
        self.volumes.iter_mut().for_each(|volume| volume.may_start_empty = false);
        for _ in 0..=draws.below(2) {
            let at = draws.below(self.services.len());
            match draws.below(8) {
                0 if self.services.len() < 4 => self.add_service(PATHS[draws.below(3)]),
                1 if self.services.len() < 4 => {
                    let sharer = Service {
                        name: self.make_name("s"),
                        id: self.last_number,
                        ..self.services[at].clone()
                    };
                    self.services.insert(0, sharer);
                }
                2 if self.services.len() > 1 => drop(self.services.remove(at)),
                3 => self.services[at].name = self.make_name("s"),
                4 => self.services.reverse(),
                _ => self.edit_volumes(draws),
            }
        }
    }

    pub fn edit_volumes(&mut self, draws: &mut Draws) {
        let at = draws.below(self.services.len());
        let path = PATHS[draws.below(3)];
        match (self.services[at].mounts.get(path).copied(), draws.below(3)) {
            (Some(_), 0) if path != IMAGE_PATH => drop(self.services[at].mounts.remove(path)),
            (Some(index), 1) => {
                self.volumes[index] = Volume { name: self.make_name("v"), was: None, may_start_empty: false };
            }
            _ => {
                let index = self.add_volume();
                self.services[at].mounts.insert(path, index);
            }
        }
    }

    pub fn upgrade(&mut self) {
        self.version += 1;
    }

    /// The earlier file as a rollback runs it: each of its paths keeps the folder that it has now.
    pub fn return_to(&mut self, earlier: Self) {
        let later = self.list_places();
        *self = Self { last_number: self.last_number, ..earlier };
        for place in self.list_places() {
            let Some(now) = later.iter().find(|it| it.key() == place.key() && it.folder != place.folder)
            else {
                continue;
            };
            let index =
                self.volumes.iter().position(|volume| *volume.folder() == now.folder).unwrap_or_else(|| {
                    let new = self.add_volume();
                    self.volumes[new].was = Some(now.folder.clone());
                    new
                });
            *self.name_volume(&place) = index;
        }
    }

    /// The volume at this place, which gets a name if it has none.
    fn name_volume(&mut self, place: &Place) -> &mut usize {
        let new = self.add_volume();
        let service = self.services.iter_mut().find(|service| service.id == place.id).unwrap();
        service.mounts.entry(place.path).or_insert(new)
    }

    pub fn keep_data(&mut self, place: &Place, folder: &String) {
        let mut mounted = self.services.iter().flat_map(|service| service.mounts.values().copied());
        if let Some(other) = mounted.find(|index| self.volumes[*index].folder() == folder) {
            *self.name_volume(place) = other;
        } else {
            let index = *self.name_volume(place);
            self.volumes[index].was = Some(folder.clone());
        }
    }

    /// Returns the places that may then start empty.
    pub fn allow_empty(&mut self, place: &Place) -> Vec<Place> {
        let index = *self.name_volume(place);
        self.volumes[index].may_start_empty = true;
        self.list_places().into_iter().filter(|it| it.folder == *self.volumes[index].folder()).collect()
    }

    pub fn list_places(&self) -> Vec<Place> {
        let mut places = Vec::new();
        for Service { id, name, mounts } in &self.services {
            let mut folders = BTreeMap::from([(IMAGE_PATH, format!("{name}.image-data"))]);
            folders.extend(mounts.iter().map(|(path, index)| (*path, self.volumes[*index].folder().clone())));
            places.extend(folders.into_iter().map(|(path, folder)| Place {
                id: *id,
                service: name.clone(),
                path,
                folder,
            }));
        }
        places
    }

    /// The bed replaces `busybox` and `/backups`.
    pub fn to_text(&self) -> String {
        let mut text = "name: shop\nservices:\n".to_owned();
        let mut volumes = BTreeMap::new();
        for Service { name, mounts, .. } in &self.services {
            let mut listed = Vec::new();
            for (path, index) in mounts {
                let Volume { name, was, may_start_empty } = &self.volumes[*index];
                volumes.insert(name, json!({"x-quorate": {"was": was, "empty": may_start_empty}}));
                listed.push(format!("{name}:{path}"));
            }
            let service = json!({
                "image": "busybox", "pull_policy": "never", "restart": "always", "network_mode": "none",
                "stop_grace_period": "100ms", "command": format!("sleep 9999{}", self.version), "volumes": listed,
            });
            text += &format!("  {name}: {service}\n");
        }
        let keys = "copies: 1, max_loss: 10m, every: 1s, pause: 5s, on_isolation: 0s, backup: /backups";
        text + &format!("volumes: {}\nx-quorate: {{{keys}}}\n", json!(volumes))
    }
}
