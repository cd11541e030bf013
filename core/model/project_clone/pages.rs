//! Chooses the pages that a rehearsal requests, from the access logs of the original, and compares their answers.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::front::name_page;

pub const MAX_PAGES: usize = 20;
/// A page such as `/orders/*` may break only on some rows.
const PATHS_PER_PAGE: usize = 3;
/// These would crowd the pages out, and their names often change with each release.
const ASSET_ENDINGS: &str =
    "avif css eot gif ico jpeg jpg js map mjs mp3 mp4 otf png svg ttf wasm webm webp woff woff2";

/// A GET without a query or cookies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageRequest {
    /// The service's name within its project.
    pub service: String,
    pub host: String,
    pub path: String,
}

impl PageRequest {
    /// Such as `GET /orders/*`. It has no part that may be an identifier or a token, since the log of CI shows it.
    pub fn name(&self) -> String {
        name_page("GET", &self.path)
    }
}

/// Counts the requests that were answered well.
#[derive(Debug, Default)]
pub struct PageCounts(BTreeMap<PageRequest, u64>);

impl PageCounts {
    /// Reads a line such as `2026-02-28T14:30:05.120Z 203.0.113.9 GET shop.example/cart 200 512B 12ms shop-web/0`.
    pub fn add_line(&mut self, service: &str, line: &str) {
        let [_, _, "GET", address, status, ..] = Vec::from_iter(line.split(' '))[..] else { return };
        let Some((host, path)) = address.find('/').map(|at| address.split_at(at)) else { return };
        let ending = path.rsplit_once('.').map(|(_, ending)| ending.to_ascii_lowercase());
        let is_asset = ending.is_some_and(|ending| ASSET_ENDINGS.split(' ').any(|known| known == ending));
        // The front has cut a path that ends in dots.
        if matches!(status.parse(), Ok(200..400_u16)) && !is_asset && !path.ends_with("...") {
            let request =
                PageRequest { service: service.to_owned(), host: host.to_owned(), path: path.to_owned() };
            *self.0.entry(request).or_default() += 1;
        }
    }

    /// The most requested paths of the most requested pages. `homes` are always among them.
    pub fn choose(mut self, homes: Vec<PageRequest>) -> Vec<PageRequest> {
        for home in homes {
            self.0.insert(home, u64::from(u32::MAX));
        }
        let mut pages: BTreeMap<(String, String), Vec<(u64, PageRequest)>> = BTreeMap::new();
        for (request, count) in self.0 {
            pages.entry((request.service.clone(), request.name())).or_default().push((count, request));
        }
        let mut pages = Vec::from_iter(pages.into_values());
        pages.sort_by_key(|paths| Reverse(paths.iter().map(|(count, _)| count).sum::<u64>()));
        let chosen = pages.into_iter().take(MAX_PAGES).flat_map(|mut paths| {
            paths.sort_by_key(|(count, _)| Reverse(*count));
            paths.into_iter().take(PATHS_PER_PAGE).map(|(_, request)| request)
        });
        chosen.collect()
    }
}

/// The HTTP status of an answer; `None` if there was none.
pub type PageStatus = Option<u16>;

/// A page that answers differently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageDifference {
    pub page: String,
    pub before: PageStatus,
    pub after: PageStatus,
}

fn is_failure(status: PageStatus) -> bool {
    status.is_none_or(|status| status >= 500)
}

impl PageDifference {
    pub fn is_broken(&self) -> bool {
        is_failure(self.after) && !is_failure(self.before)
    }
}

/// The answers of one release.
pub type PageAnswers = BTreeMap<PageRequest, PageStatus>;

/// Returns the number of pages that both releases were asked for, and the worst difference of each page that has one.
/// Broken pages come first.
pub(super) fn compare_pages(before: &PageAnswers, after: &PageAnswers) -> (u32, Vec<PageDifference>) {
    let mut pages: BTreeMap<(&str, String), Option<PageDifference>> = BTreeMap::new();
    for (request, &before) in before {
        let Some(&after) = after.get(request) else { continue };
        let worst = pages.entry((&request.service, request.name())).or_default();
        let difference = PageDifference { page: request.name(), before, after };
        if before != after && worst.as_ref().is_none_or(|known| !known.is_broken() && difference.is_broken())
        {
            *worst = Some(difference);
        }
    }
    let count = u32::try_from(pages.len()).unwrap_or(u32::MAX);
    let mut differences = Vec::from_iter(pages.into_values().flatten());
    differences.sort_by_key(|difference| !difference.is_broken());
    (count, differences)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(path: &str) -> PageRequest {
        PageRequest { service: "web".to_owned(), host: "shop.example".to_owned(), path: path.to_owned() }
    }

    #[test]
    fn only_pages_that_visitors_have_read_are_chosen() {
        let mut counts = PageCounts::default();
        let mut add = |times, method: &str, path: &str, status| {
            let line =
                format!("2026-02-28T14:30:05.120Z - {method} shop.example{path} {status} 5B 1ms shop-web/0");
            (0..times).for_each(|_| counts.add_line("web", &line));
        };
        add(90, "POST", "/pay", 200);
        add(90, "GET", "/wp-admin", 404);
        add(90, "GET", "/app.3f2a.JS", 200);
        add(5, "GET", "/cart", 200);
        (1..=9).for_each(|order| add(order, "GET", &format!("/orders/{order}"), 200));
        for page in 0..100 {
            add(1, "GET", &format!("/{}/{}", "a".repeat(page / 10), "b".repeat(page % 10)), 200);
        }
        let chosen = counts.choose(vec![request("/")]);
        assert_eq!(chosen[..5], ["/", "/orders/9", "/orders/8", "/orders/7", "/cart"].map(request));
        assert_eq!(chosen.len(), MAX_PAGES + PATHS_PER_PAGE - 1);
    }

    #[test]
    fn a_page_is_broken_if_any_of_its_paths_has_worked_and_fails() {
        let requests = ["/", "/about", "/orders/1", "/orders/2", "/old"].map(request);
        let before = [Some(200), Some(200), Some(200), Some(200), Some(500)];
        let after = [Some(200), Some(301), Some(404), None, Some(503)];
        let [before, after] = [before, after]
            .map(|statuses| PageAnswers::from_iter(requests.clone().into_iter().zip(statuses)));
        let (count, differences) = compare_pages(&before, &after);
        let found = Vec::from_iter(differences.iter().map(|it| (it.page.as_str(), it.is_broken())));
        assert_eq!(
            (count, found),
            (4, vec![("GET /orders/*", true), ("GET /about", false), ("GET /old", false)])
        );
    }
}
