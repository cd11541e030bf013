//! Reads the key `database` under `x-quorate`.

use quorate_model::document::Field;
use quorate_model::ids::ServiceName;
use quorate_model::project_database::ProjectDatabase;
use quorate_model::spec::ServiceSpec;

use super::extension_keys::{DATABASE_KEY, ProjectExtension, is_false, list_scalars};
use super::keys::read_text;
use crate::context::ImportContext;

/// The keys that a service file has under `project_database`.
const OWNER_KEYS: [&str; 5] = ["server", "name", "extensions", "adopt", "shared_with"];
const LENDER_KEY: &str = "of";

/// What the key `database` asks for.
pub(super) enum DatabaseKey<'a> {
    Owned(OwnedDatabase<'a>),
    /// The database of this other project.
    Borrowed(String, Field<'a>),
}

pub(super) struct OwnedDatabase<'a> {
    pub server: String,
    /// The name in the file, or else the project's.
    pub name: String,
    pub adopts: bool,
    /// True if the file describes the database of another project, of which this one is a copy.
    pub is_copy: bool,
    pub field: Field<'a>,
    pub keys: Vec<(&'static str, Field<'a>)>,
}

pub(super) fn find_database_of<'a>(
    context: &ImportContext<'a>,
    project: &str,
) -> Option<&'a ProjectDatabase> {
    let owner = ServiceName::of_stack(project).ok()?;
    context.options.deployed.iter().find(|spec| spec.name == owner)?.project_database.as_deref()
}

impl<'a> DatabaseKey<'a> {
    pub fn read(
        context: &ImportContext<'_>,
        project: &str,
        extension: &ProjectExtension<'a>,
    ) -> Option<Self> {
        let field = extension.top.get(DATABASE_KEY).filter(|field| !is_false(field))?;
        let keys = if field.is_scalar() {
            vec![("server", field.clone())]
        } else {
            let fields = field.parse_fields(&[&OWNER_KEYS[..], &[LENDER_KEY]].concat())?;
            // An unset variable leaves an empty text.
            let get = |key| fields.get(key).filter(|field| list_scalars(&field.to_yaml_value()) != [""]);
            let keys = Vec::from_iter(OWNER_KEYS.into_iter().filter_map(|key| Some((key, get(key)?))));
            if let Some(lender) = get(LENDER_KEY) {
                return Self::read_lender(project, lender, &keys);
            }
            keys
        };
        let find = |wanted: &str| keys.iter().find(|(key, _)| *key == wanted).map(|(_, field)| field);
        let Some(server) = find("server") else {
            return field
                .report_error("the database has no server", "name one, as in database: {server: db}");
        };
        let server = read_text(server)?;
        let name = find("name").map_or(Some(project.to_owned()), read_text)?;
        let adopts = find("adopt").map_or(Some(false), Field::parse_bool)?;
        // Without `--name`, a file that names another project's database is a mistake, which the cluster refuses.
        let is_taken = |spec: &ServiceSpec| {
            spec.name.stack_name() != project
                && spec
                    .project_database
                    .as_ref()
                    .is_some_and(|other| other.server.as_str() == server && other.name.as_str() == name)
        };
        let is_renamed = context.options.name.is_some() && context.options.deployed.iter().any(is_taken);
        let is_copy = is_renamed || extension.find_original(project).is_some();
        Some(Self::Owned(OwnedDatabase { server, name, adopts, is_copy, field: field.clone(), keys }))
    }

    fn read_lender(project: &str, field: Field<'a>, others: &[(&str, Field<'a>)]) -> Option<Self> {
        if let Some((_, other)) = others.first() {
            return other
                .report_error("only the file of the database's owner sets this", "remove this key, or of");
        }
        let lender = read_text(&field)?;
        if lender == project {
            return field
                .report_error("this is the project's own name", "name the server, as in database: db");
        }
        Some(Self::Borrowed(lender, field))
    }

    /// The server and the name that the file stands for, unless only the cluster knows them.
    pub fn locate(&self, context: &ImportContext<'_>) -> Option<(String, String)> {
        match self {
            Self::Owned(owned) => Some((owned.server.clone(), owned.name.clone())),
            Self::Borrowed(lender, _) => find_database_of(context, lender)
                .map(|database| (database.server.to_string(), database.name.to_string())),
        }
    }
}
