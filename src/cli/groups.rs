//! The commands that list groups of services and change their rules.

use std::collections::BTreeMap;
use std::fmt::Display;

use clap::Subcommand;
use quorate_model::group::{GroupDemand, GroupRules};
use quorate_model::ids::GroupName;
use quorate_proto::SetGroupRequest;
use quorate_proto::ViewTable;
use quorate_proto::error::ApiError;
use quorate_proto::planned_change::Change;
use quorate_view::{ClusterView, ServiceView, Severity};
use serde::Serialize;
use serde_json::json;

use crate::args::parse_assignments;
use crate::client::ApiClient;
use crate::list::{ListArgs, ListFormat, print_list};
use crate::report::report_write;
use crate::table::TextTable;

#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// Change the given rules of a group, and keep the others
    #[command(after_help = "Examples:
  quorate group set shop cpu=4 memory=8g instances=20
  quorate group set shop windows='Mon-Fri 22:00-02:00; Sat 08:00-12:00'     in UTC
  quorate group set shop memory=none")]
    Set {
        /// Name of the group, as in `group:` in service files
        group: String,
        /// Rules to set: cpu, memory, instances, windows, or max_running for the group's jobs
        #[arg(required = true, value_name = "NAME=VALUE")]
        changes: Vec<String>,
    },
}

impl GroupCommand {
    pub(super) fn to_change(&self) -> Result<Change, ApiError> {
        let Self::Set { group, changes } = self;
        let values = parse_assignments(changes, "memory=8g")?;
        Ok(Change::Group(SetGroupRequest { group: group.clone(), values, options: None }))
    }
}

pub(super) async fn set_group(client: &mut ApiClient, command: &GroupCommand) -> Result<(), ApiError> {
    let answer = client.submit(command.to_change()?).await?;
    let GroupCommand::Set { group, .. } = command;
    report_write(client, &format!("changed group {group}"), answer, None).await
}

#[derive(Serialize)]
struct GroupRow<'a> {
    name: &'a GroupName,
    services: Vec<&'a str>,
    healthy: u32,
    wanted: u32,
    demand: GroupDemand,
    rules: GroupRules,
    jobs: Vec<&'a str>,
    max_running: Option<u32>,
    /// The explanation for the least healthy service; `None` if all are healthy.
    why: Option<String>,
}

fn group_rows(view: &ClusterView) -> impl Iterator<Item = GroupRow<'_>> {
    let mut groups: BTreeMap<&GroupName, Vec<&ServiceView>> = view
        .cluster
        .groups
        .keys()
        .chain(view.cluster.max_running.keys())
        .chain(view.jobs.values().filter_map(|job| job.group.as_ref()))
        .map(|name| (name, Vec::new()))
        .collect();
    for (group, service) in view
        .services
        .values()
        .filter(|it| it.spec.stack.is_none())
        .filter_map(|service| Some((service.group.as_ref()?, service)))
    {
        groups.entry(group).or_default().push(service);
    }
    groups.into_iter().map(|(name, members)| {
        let jobs = || view.jobs.values().filter(|job| job.group.as_ref() == Some(name));
        let troubled = members.iter().filter(|it| it.verdict.level > Severity::Ok);
        let worst =
            troubled.max_by_key(|it| (it.verdict.level, it.rollout.as_ref().map(|rollout| rollout.stage)));
        GroupRow {
            name,
            services: members.iter().map(|it| it.name.as_str()).collect(),
            healthy: members.iter().map(|it| it.replicas.healthy).sum(),
            wanted: members.iter().map(|it| it.replicas.wanted).sum(),
            demand: GroupDemand::of_services(
                members
                    .iter()
                    .filter(|it| !it.deleting)
                    .flat_map(|it| it.counted_specs())
                    .chain(jobs().map(|it| &*it.spec)),
            ),
            jobs: jobs().map(|it| it.name.as_str()).collect(),
            max_running: view.cluster.max_running.get(name).copied(),
            rules: view.cluster.groups.get(name).cloned().unwrap_or_default(),
            why: worst.map(|it| it.why.verdict.clone()),
        }
    })
}

pub(super) async fn list_groups(client: &mut ApiClient, args: &ListArgs) -> Result<(), ApiError> {
    let list = ListFormat {
        reads: &[ViewTable::Services, ViewTable::Jobs],
        rows: |view| group_rows(view).map(|row| json!(row)).collect(),
        table: groups_table,
    };
    print_list(client, args, list).await
}

fn groups_table(view: &ClusterView, filter: &str) -> String {
    fn format_share<T: Display>(used: T, limit: Option<T>) -> String {
        limit.map_or_else(|| used.to_string(), |limit| format!("{used} of {limit}"))
    }
    let mut table = TextTable::new([
        "GROUP",
        "SERVICES",
        "HEALTHY",
        "INSTANCES",
        "CPU",
        "MEMORY",
        "WINDOWS",
        "JOBS",
        "WHY",
    ]);
    for row in group_rows(view) {
        let GroupRow { demand, rules, .. } = &row;
        table.add_match(
            filter,
            &row,
            [
                row.name.to_string(),
                row.services.join(" "),
                format!("{}/{}", row.healthy, row.wanted),
                format_share(demand.instances, rules.instances),
                format_share(demand.cpu, rules.cpu),
                format_share(demand.memory, rules.memory),
                rules.describe_windows(),
                row.max_running.map_or_else(
                    || row.jobs.len().to_string(),
                    |limit| format!("{}, {limit} at once", row.jobs.len()),
                ),
                row.why.clone().unwrap_or_default(),
            ],
        );
    }
    table.render_matches(filter, "no groups: a service joins one by `group: NAME` in its file")
}
