//! Tests `quorate demo` as people and scripts run it: with real processes, none of which may be left behind.

mod containers;
mod cuts;
mod ends;
mod live;
mod past;
mod ports;
mod rig;
mod scenarios;
