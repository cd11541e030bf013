//! Groups of services: one row for each, and their rules.

use std::collections::BTreeMap;
use std::fmt::Display;

use clap::Subcommand;
use quorate_core::group::{GroupDemand, GroupRules};
use quorate_core::ids::GroupName;
use quorate_core::view::{ClusterView, ServiceView, Severity};
use serde::Serialize;
use serde_json::json;

use super::actions::{report_write, write_call};
use super::client::ApiClient;
use super::cluster::parse_assignments;
use super::show::{ListArgs, ListFormat, print_list};
use super::table::TextTable;
use crate::api::error::ApiError;
use crate::api::proto::cluster_service_client::ClusterServiceClient;
use crate::api::proto::{SetGroupRequest, WriteOptions};
use crate::output_format::OutputFormat;

#[derive(Debug, Subcommand)]
pub(super) enum GroupCommand {
    /// Change rules of a group; the others stay
    #[command(after_help = "Examples:
  quorate group set shop cpu=4 memory=8g instances=20
  quorate group set shop windows='Mon-Fri 22:00-02:00; Sat 08:00-12:00'     in UTC
  quorate group set shop memory=none")]
    Set {
        /// As `group:` in service files has it
        group: String,
        /// cpu, memory, instances, windows, or max_running for its jobs
        #[arg(required = true, value_name = "NAME=VALUE")]
        changes: Vec<String>,
    },
}

impl GroupCommand {
    pub(super) fn to_request(&self, options: Option<WriteOptions>) -> Result<SetGroupRequest, ApiError> {
        let Self::Set { group, changes } = self;
        Ok(SetGroupRequest {
            group: group.clone(),
            values: parse_assignments(changes, "memory=8g")?,
            options,
        })
    }
}

pub(super) async fn set_group(
    client: &mut ApiClient,
    output: OutputFormat,
    command: &GroupCommand,
) -> Result<(), ApiError> {
    let request = command.to_request(Some(client.write_options()))?;
    let answer = write_call!(client, ClusterServiceClient::set_group, request.clone())?;
    report_write(client, output, &format!("changed group {}", request.group), answer, None).await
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
    /// Of the service that is worst off, unless all are well.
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
    for (group, service) in
        view.services.values().filter_map(|service| Some((service.group.as_ref()?, service)))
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
                    .map(|it| &*it.spec)
                    .chain(jobs().map(|it| &*it.spec)),
            ),
            jobs: jobs().map(|it| it.name.as_str()).collect(),
            max_running: view.cluster.max_running.get(name).copied(),
            rules: view.cluster.groups.get(name).cloned().unwrap_or_default(),
            why: worst.map(|it| it.why.verdict.clone()),
        }
    })
}

pub(super) async fn list_groups(
    client: &mut ApiClient,
    output: OutputFormat,
    args: &ListArgs,
) -> Result<(), ApiError> {
    print_list(
        client,
        output,
        args,
        ListFormat { rows: |view| group_rows(view).map(|row| json!(row)).collect(), table: groups_table },
    )
    .await
}

fn groups_table(view: &ClusterView, filter: &str) -> String {
    fn format_share<T: Display>(used: T, most: Option<T>) -> String {
        most.map_or_else(|| used.to_string(), |most| format!("{used} of {most}"))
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
    for row in group_rows(view).filter(|row| json!(row).to_string().contains(filter)) {
        let GroupRow { demand, rules, .. } = &row;
        table.add_row([
            row.name.to_string(),
            row.services.join(" "),
            format!("{}/{}", row.healthy, row.wanted),
            format_share(demand.instances, rules.instances),
            format_share(demand.cpu, rules.cpu),
            format_share(demand.memory, rules.memory),
            rules.describe_windows(),
            row.max_running.map_or_else(
                || row.jobs.len().to_string(),
                |most| format!("{}, {most} at once", row.jobs.len()),
            ),
            row.why.unwrap_or_default(),
        ]);
    }
    table.render("no groups: a service joins one by `group: NAME` in its file")
}
