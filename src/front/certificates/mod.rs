//! The certificates of a front: who orders them, how each host gets them, and how Caddy finds them.
//!
//! The Caddy that serves visitors stores and orders nothing. It asks this process at each handshake, so no new
//! certificate needs a reload. A second Caddy runs beside the storage, and only while there is something to order.

mod bundle;
mod copier;
mod exchange;
mod issuer;
mod lookup;
mod order_round;
mod orders;
mod own;
mod pair_tls;
mod protocol;
mod schedule;
mod served;
mod storage;
#[cfg(test)]
mod tests;

pub(crate) use self::issuer::CertificateIssuer;
pub(crate) use self::lookup::FrontCertificates;
