//! Parses requests for the figures behind the graphs, and bounds their cost.

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::units::WallMs;
use quorate_proto::GetTrendsRequest;
use quorate_proto::error::ApiError;
use quorate_trends::{TrendQuery, TrendSpan, TrendSubject};

use crate::what_if::{check_length, parse_names};

pub(crate) const SPANS: [(&str, TrendSpan); 3] =
    [("1h", TrendSpan::Hour), ("24h", TrendSpan::Day), ("7d", TrendSpan::Week)];
const MAX_SUMMED_SERVICES: usize = 10_000;
/// The points of all series together. With that many, an answer still fits gRPC's usual limit of 4 MiB.
const MAX_POINTS: u32 = 30_000;

pub(super) fn parse_query(request: &GetTrendsRequest) -> Result<TrendQuery, ApiError> {
    let span = parse_span(&request.span)?;
    let nodes: Vec<NodeId> = parse_names(&request.nodes, "nodes")?;
    let services: Vec<ServiceName> = parse_names(&request.services, "services")?;
    let sums = check_length(&request.sums, "sums")?;
    if sums.iter().flat_map(|sum| sum.split(',')).count() > MAX_SUMMED_SERVICES {
        let remedy = format!("ask for at most {MAX_SUMMED_SERVICES} at a time");
        return Err(ApiError::usage("the sums have too many services for one request", remedy));
    }
    let mut subjects = Vec::from_iter(
        services
            .into_iter()
            .map(|service| TrendSubject { name: service.to_string(), services: vec![service] }),
    );
    for sum in sums {
        subjects.push(parse_sum(sum)?);
    }
    let most = MAX_POINTS / (subjects.len() + nodes.len()).max(1) as u32;
    let wanted =
        if request.points == 0 { span.length().0 / span.step().0 } else { u64::from(request.points) };
    let points = if wanted > u64::from(most) { most } else { request.points };
    let until = (request.until_ms > 0).then_some(WallMs(request.until_ms));
    Ok(TrendQuery { span, until, points, subjects, nodes })
}

fn parse_span(text: &str) -> Result<TrendSpan, ApiError> {
    match SPANS.iter().find(|(word, _)| *word == text) {
        Some((_, span)) => Ok(*span),
        None if text.is_empty() => Ok(TrendSpan::default()),
        None => Err(ApiError::usage("the graphs have no such span", "write 1h, 24h or 7d")),
    }
}

fn parse_sum(text: &str) -> Result<TrendSubject, ApiError> {
    let Some((name, list)) = text.rsplit_once('=') else {
        return Err(ApiError::usage("a sum has no name", "write NAME=SERVICE,SERVICE"));
    };
    let mut services = list.split_terminator(',').map(str::parse).collect::<Result<Vec<ServiceName>, _>>()?;
    services.sort();
    services.dedup();
    Ok(TrendSubject { name: name.to_owned(), services })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_sums(sum: &str, count: usize) -> Result<TrendQuery, ApiError> {
        parse_query(&GetTrendsRequest { sums: vec![sum.to_owned(); count], ..Default::default() })
    }

    #[test]
    fn a_sum_may_have_any_name_and_counts_each_service_once() {
        let subject = parse_sum("zone=a=web,db,web").unwrap();
        assert_eq!((subject.name.as_str(), subject.services.len()), ("zone=a", 2));
        assert!(parse_sum("web").is_err() && parse_sum("a=../web").is_err());
    }

    #[test]
    fn many_series_get_fewer_points_and_too_many_are_refused() {
        assert_eq!(parse_sums("a=web", 50).unwrap().points, 0);
        assert_eq!(parse_sums("a=web", 250).unwrap().points, 120);
        assert!(parse_sums("a=web", 257).is_err());
        assert!(parse_sums(&format!("a={}web", "web,".repeat(100)), 100).is_err());
    }

    #[test]
    fn a_span_is_written_as_its_label_without_the_space() {
        for span in TrendSpan::ALL {
            assert_eq!(parse_span(&span.label().replace(' ', "")).unwrap(), span);
        }
        assert!(parse_span("2h").is_err());
    }
}
