//! The recipes for PostgreSQL and Redis on three hosts, judged by clients on a fourth that stays connected to all of them.

mod benchmark;
mod clients;
mod connection;
mod faults;
mod patroni;
mod replica_set;
