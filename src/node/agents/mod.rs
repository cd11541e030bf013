//! Nodes without a log. An agent, and the leader of a cell, speak to their cluster's leader over one [`link`]; that serves
//! them their parts of State.

pub(super) mod api_proxy;
pub(super) mod cell;
pub(super) mod leader_search;
pub(super) mod link;
pub(super) mod own_end;
pub(super) mod part_server;
pub(super) mod played;
