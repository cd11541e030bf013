//! The names of services, on hosts that each have their own firewall, /etc and container engine.

mod benchmark;
mod containers;
mod egress;
mod installed;
mod named_hosts;
mod networks;
mod private_ports;
mod processes;
mod project_databases;
