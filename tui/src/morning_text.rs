//! Words what a team checks each morning: releases, requests, backups, certificates and disks. A list of texts has the
//! longest form first.

use quorate_model::units::WallMs;
use quorate_paint::format;
use quorate_paint::graph::share_role;
use quorate_paint::theme::TextRole;
use quorate_view::{
    BackupStanding, DiskMorning, MorningFacts, NodeView, ProjectReleaseView, ServiceMorning, SiteMorning,
};

use crate::rows::{TableRow, nodes};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The facts of a service, or of all services of a project.
#[derive(Debug, Default)]
pub(crate) struct RowMorning<'a> {
    pub release: Option<(u64, Option<WallMs>)>,
    pub is_of_project: bool,
    pub backup: BackupStanding,
    /// The site whose certificate expires first.
    pub site: Option<&'a SiteMorning>,
}

impl<'a> RowMorning<'a> {
    pub fn of(row: &TableRow, facts: &'a MorningFacts) -> Self {
        match row {
            TableRow::Service(service) => match facts.services.get(&service.name) {
                Some(known) => {
                    Self { release: Some((known.release, known.released_at)), ..Self::merge(&[known]) }
                }
                // The version of a project's service would be taken for the project's release.
                None if service.group.is_some() => Self::default(),
                None => {
                    let at = service.versions.first().map(|version| version.at);
                    Self { release: Some((service.version.0, at)), ..Self::default() }
                }
            },
            TableRow::Fold(fold) if fold.group().is_some() => {
                // The backups of some services must not pass for those of all.
                let members = fold.services.iter().chain(fold.stack_owner());
                let all: Option<Vec<_>> = members.map(|member| facts.services.get(&member.name)).collect();
                Self::merge(&all.unwrap_or_default())
            }
            _ => Self::default(),
        }
    }

    fn merge(parts: &[&'a ServiceMorning]) -> Self {
        let of_project = parts.iter().find(|part| part.project.is_some());
        let sites = parts.iter().copied().flat_map(|part| &part.sites);
        Self {
            release: of_project.map(|part| (part.release, part.released_at)),
            is_of_project: of_project.is_some(),
            backup: parts.iter().map(|part| part.backup).fold(BackupStanding::NoData, BackupStanding::worse),
            site: sites.min_by_key(|site| site.certificate_until.map_or(u64::MAX, |until| until.0)),
        }
    }

    /// Words the release for a plain line, in which the word `release` precedes it.
    pub fn word_release(&self, now: WallMs) -> Vec<String> {
        Vec::from_iter(self.release.map(|(number, at)| match at {
            Some(at) => format!("{number}, {} ago", format_age(now.duration_since(at).0)),
            None => number.to_string(),
        }))
    }

    /// Words the release for its column. A release that is unfinished or held has changed what runs, so the number of its
    /// predecessor never stands alone.
    pub fn label_release(&self, newer: Option<&ProjectReleaseView>, now: WallMs) -> (Vec<String>, TextRole) {
        if let Some(release) = newer {
            let number = release.number;
            if release.is_held() {
                let texts = [" failed", " fail", ""].map(|word| format!("#{number}{word}"));
                return (texts.into(), TextRole::Critical);
            }
            if release.failure.is_none() {
                let texts = [" deploying", " starts", ""].map(|word| format!("#{number}{word}"));
                return (texts.into(), TextRole::Accent);
            }
        }
        let Some((number, at)) = self.release else { return (Vec::new(), TextRole::Base) };
        let Some(at) = at else { return (vec![format!("#{number}")], TextRole::Base) };
        let (count, unit) = measure_age(now.duration_since(at).0);
        let texts = vec![
            format!("#{number}  {count} {unit} ago"),
            format!("#{number}  {count} {unit}"),
            format!("#{number} {count} {unit}"),
            format!("#{number} {count}{}", &unit[..1]),
            format!("#{number}"),
        ];
        (texts, TextRole::Base)
    }

    pub fn word_backup(&self, now: WallMs) -> (Vec<String>, TextRole) {
        let age = |at: WallMs| format_age(now.duration_since(at).0);
        match self.backup {
            BackupStanding::NoData => (Vec::new(), TextRole::Dim),
            BackupStanding::NotSet => (vec!["none".to_owned()], TextRole::Warning),
            BackupStanding::Pending => (vec!["not taken yet".to_owned(), "due".to_owned()], TextRole::Notice),
            BackupStanding::Taken { at } => (vec![format!("{} ago", age(at)), age(at)], TextRole::Base),
            BackupStanding::Late { at: None } => {
                (vec!["late, never taken".to_owned(), "never".to_owned()], TextRole::Warning)
            }
            BackupStanding::Late { at: Some(at) } => (
                vec![format!("late, {} ago", age(at)), format!("! {}", age(at)), "late".to_owned()],
                TextRole::Warning,
            ),
        }
    }

    /// Such as `https://shop.example, certificate for 61 days`.
    pub fn word_site(&self, now: WallMs) -> Vec<String> {
        let Some(site) = self.site else { return Vec::new() };
        let host = format::clean(&site.host);
        let Some(until) = site.certificate_until else { return vec![host] };
        let validity = match until.0.saturating_sub(now.0) {
            0 => "expired".to_owned(),
            left @ 1..DAY_MS => format!("for {}", format_age(left)),
            left => format!("for {}", format::count_noun((left / DAY_MS) as usize, "day")),
        };
        vec![
            format!("https://{host}, certificate {validity}"),
            format!("{host}, certificate {validity}"),
            host,
        ]
    }
}

/// No age is finer than a minute, so that an idle screen seldom changes.
fn measure_age(ms: u64) -> (u64, &'static str) {
    match ms / HOUR_MS {
        0 => ((ms / MINUTE_MS).max(1), "min"),
        hours @ 1..48 => (hours, "h"),
        hours => (hours / 24, "d"),
    }
}

pub(crate) fn format_age(ms: u64) -> String {
    let (count, unit) = measure_age(ms);
    format!("{count} {unit}")
}

pub(crate) fn word_rate(in_minute: u64) -> Vec<String> {
    match in_minute {
        0 => vec!["0/s".to_owned()],
        1..60 => vec![format!("{in_minute}/min"), "<1/s".to_owned()],
        _ => vec![
            format!("{}/s", in_minute.saturating_add(30) / 60),
            format!("{}k/s", in_minute.saturating_add(30_000) / 60_000),
        ],
    }
}

/// Words the share of failed requests. Only no failure at all reads as 0.
pub(crate) fn word_error_share(errors: u64, requests: u64) -> Vec<String> {
    let whole = requests.max(errors).max(1);
    match errors.saturating_mul(1_000).saturating_add(whole / 2) / whole {
        _ if errors == 0 => vec!["0".to_owned()],
        0 => vec!["<0.1%".to_owned(), "<.1%".to_owned()],
        tenths @ 1..100 => vec![format!("{}.{}%", tenths / 10, tenths % 10)],
        tenths => vec![format!("{}%", tenths / 10)],
    }
}

/// Returns a node's disk that fills first. The view has less history than the outlook, but has every node.
pub(crate) fn find_disk(node: &NodeView, facts: &MorningFacts) -> Option<DiskMorning> {
    facts.disks.get(&node.name).copied().or_else(|| {
        let tightest = quorate_view::find_tightest_disk(&node.file_systems);
        (tightest.is_some() || node.resources.usage.disk_total.0 > 0).then(|| DiskMorning {
            used_percent: nodes::disk_percent(node).min(100) as u8,
            full_in_ms: tightest.and_then(|disk| disk.full_in_ms),
        })
    })
}

pub(crate) fn word_disk(disk: DiskMorning) -> (Vec<String>, TextRole) {
    let used = format!("{}%", disk.used_percent);
    let role = share_role(disk.used_percent.into());
    let Some(left_ms) = disk.full_in_ms.filter(|ms| *ms <= 365 * DAY_MS) else { return (vec![used], role) };
    // Days are rounded as in the alert about a disk.
    let (count, unit) = measure_age(if left_ms < 2 * DAY_MS { left_ms } else { left_ms + DAY_MS / 2 });
    let texts = vec![
        format!("{used}, full in {count} {unit}"),
        format!("{used}, {count} {unit}"),
        format!("{used} {count}{}", &unit[..1]),
        used,
    ];
    (texts, if role == TextRole::Base && left_ms < 7 * DAY_MS { TextRole::Warning } else { role })
}

/// Counts the last day's deploys of projects and of lone services, if a node has answered with any facts.
pub(crate) fn count_deploys(facts: &MorningFacts) -> Option<String> {
    match facts.releases_in_day {
        0 if facts.services.is_empty() => None,
        0 => Some("no deploy".to_owned()),
        count => Some(format::count_noun(count as usize, "deploy")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_requests_and_few_errors_never_read_as_none() {
        assert_eq!([0, 1, 2_040].map(|count| word_rate(count).remove(0)), ["0/s", "1/min", "34/s"]);
        let shares = [0, 1, 120, 10_000].map(|errors| word_error_share(errors, 10_000).remove(0));
        assert_eq!(shares, ["0", "<0.1%", "1.2%", "100%"]);
    }
}
