//! Limits the circles of imports. Files that import one another can only be understood and moved together.

use std::collections::{BTreeMap, BTreeSet};

use crate::files::{Source, none_of, sources};
use crate::paths::{code_of, paths_in};

const MAX_FILES_IN_A_CIRCLE: usize = 8;

/// The path of a module within its crate, without the leading `crate`.
type ModulePath = Vec<String>;

struct Module {
    file: String,
    /// The paths that its code uses, as they are written.
    used: Vec<Vec<String>>,
    /// The paths that it only passes on with `pub use`.
    passed_on: Vec<Vec<String>>,
}

struct Crate(BTreeMap<ModulePath, Module>);

impl Crate {
    fn read<'a>(folder: &str, files: impl Iterator<Item = &'a Source>) -> Self {
        let modules = files.filter_map(|file| {
            let name = file.path.strip_prefix(folder)?.strip_suffix(".rs")?;
            let path = name.split('/').filter(|part| !["", "lib", "main", "mod"].contains(part));
            let code = code_of(file.text.split("\nmod tests {").next()?);
            let (passed_on, used): (Vec<&str>, Vec<&str>) = code.split(';').partition(|it| is_re_export(it));
            let module = Module {
                file: file.path.clone(),
                used: paths_in(&used.join(";")),
                passed_on: paths_in(&passed_on.join(";")),
            };
            Some((path.map(str::to_owned).collect(), module))
        });
        Self(modules.collect())
    }

    /// Returns the module that defines what `path` names in the module `from`, or `None` if it is in another crate.
    fn resolve(&self, from: &[String], path: &[String]) -> Option<ModulePath> {
        let mut module = from.to_vec();
        for (at, name) in path.iter().enumerate() {
            let child = [&module[..], std::slice::from_ref(name)].concat();
            match name.as_str() {
                "crate" => module.clear(),
                "super" => drop(module.pop()),
                "self" => {}
                _ if self.0.contains_key(&child) => module = child,
                _ if at == 0 => return None,
                _ => {
                    let origin = self.0.get(&module)?.passed_on.iter().find(|it| it.last() == Some(name));
                    return origin.map_or(Some(module.clone()), |origin| self.resolve(&module, origin));
                }
            }
        }
        Some(module)
    }

    /// Returns the files of each circle.
    fn find_circles(&self) -> BTreeSet<Vec<&str>> {
        let imports_of = |(path, module): (&ModulePath, &Module)| -> (ModulePath, BTreeSet<ModulePath>) {
            (path.clone(), module.used.iter().filter_map(|used| self.resolve(path, used)).collect())
        };
        let imports: BTreeMap<_, _> = self.0.iter().map(imports_of).collect();
        let reached: BTreeMap<_, _> =
            imports.keys().map(|from| (from, reached_from(&imports, from))).collect();
        let circles = reached.iter().map(|(from, others)| {
            let members =
                others.iter().filter(|other| reached.get(*other).is_some_and(|it| it.contains(from)));
            members.map(|member| self.0[*member].file.as_str()).collect::<Vec<_>>()
        });
        circles.filter(|files| files.len() > 1).collect()
    }
}

fn is_re_export(statement: &str) -> bool {
    statement.lines().any(|line| line.starts_with("pub") && line.split(' ').nth(1) == Some("use"))
}

fn reached_from<'a>(
    imports: &'a BTreeMap<ModulePath, BTreeSet<ModulePath>>,
    start: &'a ModulePath,
) -> BTreeSet<&'a ModulePath> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        if reached.insert(module) {
            pending.extend(imports.get(module).into_iter().flatten());
        }
    }
    reached
}

#[test]
fn no_circle_of_imports_has_more_than_8_files() {
    let files: Vec<Source> = sources("", &[".rs"]).into_iter().filter(|file| !file.is_test()).collect();
    let mut folders: Vec<&str> = files.iter().filter_map(|file| file.path.strip_suffix("/lib.rs")).collect();
    assert!(folders.len() > 20, "only these crates were found: {folders:?}");
    // The binary's root folder contains the folders of other crates.
    folders.push("src");
    let folder_of =
        |file: &Source| folders.iter().find(|it| file.path.starts_with(&format!("{it}/"))).copied();
    let mut breaches = Vec::new();
    for folder in &folders {
        let modules = Crate::read(folder, files.iter().filter(|file| folder_of(file) == Some(folder)));
        let large = modules.find_circles().into_iter().filter(|circle| circle.len() > MAX_FILES_IN_A_CIRCLE);
        breaches.extend(large.map(|circle| circle.join(" ")));
    }
    none_of(breaches, "each line is a circle of imports; move what its files share into a file of its own");
}

#[test]
fn a_circle_is_found_through_groups_and_re_exports_but_not_through_tests() {
    let files = [
        ("lib.rs", "mod a;\npub use a::A;\npub(crate) use b::inner::Inner;"),
        ("a.rs", "use crate::{c::C, Inner};"),
        ("b/mod.rs", "fn start() { inner::run(); }"),
        ("b/inner.rs", "fn run() -> super::super::A {}"),
        ("c.rs", "use other::a;\nmod tests { use crate::A; }"),
    ];
    let files = files.map(|(name, text)| Source { path: format!("x/{name}"), text: text.to_owned() });
    assert_eq!(Crate::read("x", files.iter()).find_circles(), [vec!["x/a.rs", "x/b/inner.rs"]].into());
}
