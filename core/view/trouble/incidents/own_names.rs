//! Keeps the services that Quorate adds by itself, such as `shop.stack` and `db.address`, out of incidents. Their trouble
//! belongs to what the operator has deployed.

use quorate_model::ids::ServiceName;
use quorate_model::text::clean_line;

use crate::model::cluster::{ClusterView, ServiceView};

const MAX_TEXT_BYTES: usize = 300;

/// Lists the operator's services that suffer from this one's trouble.
pub(super) fn list_represented<'a>(view: &'a ClusterView, service: &'a ServiceView) -> Vec<&'a ServiceView> {
    let service = service
        .spec
        .origin
        .address_of
        .as_ref()
        .and_then(|it| view.services.get(it))
        .map_or(service, |it| &**it);
    if service.spec.stack.is_none() {
        return vec![service];
    }
    view.list_stack_members(&service.name).into_iter().map(|member| &**member).collect()
}

/// `shop` for `shop.stack`, and `db` for `db.address`.
pub(super) fn find_own_name(view: &ClusterView, name: &ServiceName) -> ServiceName {
    let added = view.services.get(name).filter(|service| service.is_helper());
    let own =
        added.and_then(|it| it.spec.origin.address_of.clone().or_else(|| name.stack_name().parse().ok()));
    own.unwrap_or_else(|| name.clone())
}

pub(super) fn cut_sentence(text: &str) -> String {
    cut_text(text, MAX_TEXT_BYTES)
}

pub(super) fn cut_text(text: &str, max_bytes: usize) -> String {
    let mut line = clean_line(text);
    if line.len() > max_bytes {
        line.truncate(line.floor_char_boundary(max_bytes));
        line.push_str("...");
    }
    line
}
