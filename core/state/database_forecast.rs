//! Works out what commands would change about the databases of projects, so that a server can be asked about that first, and
//! an operator is told.

use quorate_model::ids::{GroupName, Revision};
use quorate_model::project_database::ProjectDatabase;
use quorate_model::project_database::orders::{DatabaseOrder, DatabaseOrigin, DatabaseRequest};
use quorate_model::units::WallMs;

use crate::command::{Actor, Command, Proposal};
use crate::{DatabaseTenure, PasswordRotation, ProjectDatabaseRecord, State};

#[derive(Debug, Default)]
pub struct DatabaseForecast {
    pub checks: Vec<DatabaseCheck>,
    /// What will happen as the operator expects it.
    pub news: Vec<String>,
    pub warnings: Vec<String>,
}

/// A question for a server, with the record that the commands would leave.
#[derive(Debug)]
pub struct DatabaseCheck {
    pub request: DatabaseRequest,
    pub record: ProjectDatabaseRecord,
}

impl DatabaseForecast {
    pub fn list_notes(&self) -> impl Iterator<Item = String> {
        self.news.iter().chain(&self.warnings).cloned()
    }
}

impl State {
    /// A command that would be refused changes nothing, so it adds nothing to the forecast.
    pub fn foresee_databases(&self, commands: &[Command], now: WallMs) -> DatabaseForecast {
        let mut forecast = DatabaseForecast::default();
        if self.project_databases.is_empty() && !commands.iter().any(names_database) {
            return forecast;
        }
        let mut after = self.clone();
        for command in commands {
            after.apply(
                Revision(after.revision.0 + 1),
                &[Proposal::new(Actor::Planner, now, command.clone())],
            );
        }
        for (project, record) in after.project_databases.iter() {
            self.foresee_database(&after, project, record, &mut forecast);
        }
        forecast
    }

    fn foresee_database(
        &self,
        after: &Self,
        project: &GroupName,
        record: &ProjectDatabaseRecord,
        forecast: &mut DatabaseForecast,
    ) {
        let earlier = self.project_databases.get(project).filter(|earlier| earlier.since == record.since);
        let was_named = self.find_named_database(project).is_some();
        let is_named = after.find_named_database(project).is_some();
        let is_released = self.candidates.get(project).map(|it| it.number)
            != after.candidates.get(project).map(|it| it.number);
        if earlier == Some(record) && was_named == is_named && !is_released {
            return;
        }
        let ProjectDatabase { name, server, extensions, .. } = &record.wanted;
        let database = format!("the database {name} in {server}");
        let earlier_tenure = earlier.map(|earlier| earlier.tenure);
        match record.tenure {
            DatabaseTenure::Deleted(_) => {
                return forecast.news.push(format!("{database} is kept as long as the volumes of {project}"));
            }
            DatabaseTenure::Purging if is_named => {
                return forecast
                    .news
                    .push(format!("{database} will be erased first, and then created again"));
            }
            DatabaseTenure::Purging => return forecast.warnings.push(format!("{database} will be erased")),
            DatabaseTenure::Disowning => {
                return forecast.news.push(format!(
                    "{database} will stay there without an owner and without backups of its own"
                ));
            }
            DatabaseTenure::Owned => {}
        }
        let returns = matches!(earlier_tenure, Some(DatabaseTenure::Deleted(_)));
        if !is_named {
            if was_named || returns {
                forecast.warnings.push(format!(
                    "{database} stays, but without x-quorate.database it is not in the backups of {project}"
                ));
            }
            return;
        }
        if record.rotation == Some(PasswordRotation::Requested)
            && earlier.is_some_and(|it| it.rotation != record.rotation)
        {
            return forecast.news.push(format!(
                "{database} will get a new password, and will refuse the old one once no instance has that"
            ));
        }
        let added = Vec::from_iter(extensions.difference(&record.extensions).map(String::as_str)).join(", ");
        let noun =
            if extensions.difference(&record.extensions).count() == 1 { "extension" } else { "extensions" };
        let with_extensions =
            if added.is_empty() { String::new() } else { format!(", with the {noun} {added}") };
        forecast.news.push(match record.origin {
            DatabaseOrigin::New => {
                format!("the database {name} will be created in {server}{with_extensions}")
            }
            DatabaseOrigin::Adopted => format!("{project} will adopt {database}{with_extensions}; its present logins stay valid until you lock them"),
            DatabaseOrigin::Kept if returns => format!("{project} will get {database} back, with its data"),
            DatabaseOrigin::Kept if added.is_empty() => return,
            DatabaseOrigin::Kept => format!("{database} will get the {noun} {added}"),
        });
        let order = DatabaseOrder::Check { origin: record.choose_origin(), extensions: extensions.clone() };
        let request = DatabaseRequest { project: project.clone(), name: name.clone(), order };
        forecast.checks.push(DatabaseCheck { request, record: record.clone() });
    }
}

fn names_database(command: &Command) -> bool {
    let specs = match command {
        Command::Deploy { spec } => std::slice::from_ref(spec),
        Command::DeployServices { specs }
        | Command::DeployWithData { specs, .. }
        | Command::DeployClone { specs, .. }
        | Command::DeployRelease { specs, .. } => specs,
        _ => &[],
    };
    specs.iter().any(|spec| spec.project_database.is_some())
}
