//! What the graphs show and how the operator moves through them. `trends` fetches their data, and `widgets::chart_stack`
//! draws them.

pub(crate) mod chart_set;
pub(crate) mod layout;
pub(crate) mod release_effects;
pub(crate) mod state;
pub(crate) mod steering;
