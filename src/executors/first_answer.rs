//! Waits until the port behind a container's host name answers, so that a release that cannot serve does not count as good.
//!
//! A connection proves nothing: the engine's proxy accepts one for a closed port, and many servers listen before they have
//! loaded their application. So this sends a request, and accepts any answer. Unless that answer alone decides when a
//! serving container is stopped, a connection that stays open is enough, because a working site may ignore the request.

use std::time::Duration;

use quorate_model::routes::HOST_LABEL;
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_model::units::Millis;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use crate::probe_address::{ProbeAddress, find_published_port};

const INTERVAL: Duration = Duration::from_millis(200);
const MAX_INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The engine's proxy hangs up well within this time if nothing listens in the container.
const OPEN_FOR: Duration = Duration::from_secs(2);

pub(super) struct FirstRequest {
    address: ProbeAddress,
    text: String,
    /// If so, the instance is unhealthy once its patience is over. One that only has to listen gets a note instead, which
    /// fails its release but restarts nothing: it may be migrating its data.
    pub(super) needs_answer: bool,
    pub(super) container_port: u16,
    /// For how long the instance counts as starting.
    pub(super) patience: Millis,
}

impl FirstRequest {
    /// `None` if the instance need not answer. Its ports have to be resolved. `is_adopted` means that it ran before this
    /// node process did; an upgrade must not take it out of service.
    pub(super) fn for_instance(spec: &ServiceSpec, is_adopted: bool) -> Option<Self> {
        let Workload::Container(container) = &spec.workload else { return None };
        let needs_answer = spec.overlaps && spec.health.check.is_none();
        // The check of a Compose file runs inside the container, and says nothing about the routed port.
        let needs_listener = spec.looks_imported() && spec.job.is_none() && !is_adopted;
        let names = spec.labels.get(HOST_LABEL).filter(|_| needs_answer || needs_listener)?;
        let port = spec.find_offered_port()?;
        let deadline = spec.update.unwrap_or_default().deadline;
        // Applications report a request for an unknown name as an error.
        let host = names.split_whitespace().next()?.split([',', '/']).next()?.replace('*', "www");
        Some(Self {
            address: find_published_port(container, port),
            needs_answer,
            container_port: container.ports.iter().find(|it| it.host == port).map_or(port, |it| it.container),
            patience: if needs_answer { deadline } else { Millis(deadline.0.saturating_mul(2)) },
            text: format!("HEAD / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"),
        })
    }

    pub(super) async fn repeat_until_answered(&self) {
        let began = Instant::now();
        while !timeout(TIMEOUT, self.is_ready()).await.unwrap_or(false) {
            // The port may stay closed for as long as the instance runs.
            sleep((began.elapsed() / 100).clamp(INTERVAL, MAX_INTERVAL)).await;
        }
    }

    async fn is_ready(&self) -> bool {
        if self.needs_answer {
            return self.is_answered().await;
        }
        timeout(OPEN_FOR, self.is_answered()).await.unwrap_or(false) || self.stays_connected().await
    }

    async fn stays_connected(&self) -> bool {
        let Ok((mut stream, _)) = self.address.connect().await else { return false };
        !matches!(timeout(OPEN_FOR, stream.read_u8()).await, Ok(Err(_)))
    }

    async fn is_answered(&self) -> bool {
        let Ok((mut stream, _)) = self.address.connect().await else { return false };
        stream.write_all(self.text.as_bytes()).await.is_ok() && stream.read_u8().await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_service};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_new_container_of_a_project_has_to_listen_on_its_routed_port() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let text = "name: web\ngroup: shop\nexecutor: docker\nlabels: {host: shop.example}\n\
                    spec: {image: web, ports: ['auto:80']}";
        let mut spec = parse_service(text, &SpecDefaults::default()).unwrap();
        std::sync::Arc::make_mut(spec.container.get_or_insert_default()).keep_image_volumes = true;
        let spec = spec.resolve_ports(&[listener.local_addr().unwrap().port()]);
        assert!(FirstRequest::for_instance(&spec, true).is_none());
        let request = FirstRequest::for_instance(&spec, false).unwrap();
        assert_eq!((request.container_port, request.patience), (80, Millis(600_000)));
        for is_listening in [false, true] {
            let proxy = async {
                drop(listener.accept().await.unwrap());
                let connection = listener.accept().await.unwrap();
                is_listening.then_some(connection)
            };
            assert_eq!(tokio::join!(request.is_ready(), proxy).0, is_listening);
        }
    }

    #[tokio::test]
    async fn an_accepted_connection_is_no_answer_but_an_error_page_is() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let text = "name: web\nexecutor: docker\nlabels: {host: shop.example}\nupdate: {order: overlap}\n\
                    spec: {image: web, ports: ['auto:80']}";
        let spec = parse_service(text, &SpecDefaults::default()).unwrap();
        let spec = spec.resolve_ports(&[listener.local_addr().unwrap().port()]);
        let request = FirstRequest::for_instance(&spec, false).unwrap();
        for answer in ["", "HTTP/1.1 404 Not Found\r\n\r\n"] {
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut received = vec![0; request.text.len()];
                stream.read_exact(&mut received).await.unwrap();
                stream.write_all(answer.as_bytes()).await.unwrap();
            };
            assert_eq!(tokio::join!(request.is_answered(), serve).0, !answer.is_empty());
        }
    }
}
