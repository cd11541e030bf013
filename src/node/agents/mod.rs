//! Nodes without a log. An agent, or the leader of a cell, talks to its cluster's leader over one [`link`]. The leader
//! sends each of them its part of State.

pub(super) mod api_proxy;
pub(super) mod cell;
pub(super) mod leader_search;
pub(super) mod link;
pub(super) mod own_end;
pub(super) mod part_server;
pub(super) mod played;
