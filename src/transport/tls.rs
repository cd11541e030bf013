//! TLS for every connection of a cluster, with no setup. The key of the cluster's CA is derived from the cluster
//! secret, so every node issues its own certificate, and a server proves that it knows the secret before a client sends
//! it. Certificates effectively never expire. So there is no CA to keep and no certificate to distribute, and an
//! unencrypted cluster encrypts as soon as it is upgraded. A node that State knows to encrypt is never dialled without
//! TLS.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::Context;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use quorate_host::host_tls::crypto_provider;
use quorate_host::lock::lock;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256};
use tokio::net::TcpStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::ring::sign::any_supported_type;
use tokio_rustls::rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsConnector, TlsStream};
use tokio_util::either::Either;
use tower::service_fn;
use tower::util::ServiceFn;

use super::access_token::{CaPin, PinnedCa};
use super::cluster_ca::{ClusterCa, named};
use super::cluster_secret::ClusterSecret;

/// A name that every node certificate contains. Clients verify this name, because a node may be dialled at any address
/// that reaches it.
const NODE_NAME: &str = "node.quorate";

/// The ALPN protocols: gRPC libraries in other languages require h2, and health checks use HTTP/1.1.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// A connection, encrypted or not.
pub type MaybeTlsStream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

type Connecting = BoxFuture<'static, io::Result<TokioIo<MaybeTlsStream>>>;

/// Makes the connections of a gRPC channel.
pub type TlsChannelConnector = ServiceFn<Box<dyn FnMut(Uri) -> Connecting + Send>>;

/// Builds the server TLS configuration for a node that is reachable at these names and addresses.
pub fn make_server_config(secret: &ClusterSecret, hosts: &[String]) -> anyhow::Result<Arc<ServerConfig>> {
    let mut names: Vec<String> = [NODE_NAME, "localhost", "127.0.0.1", "::1"].map(str::to_owned).into();
    names.extend(hosts.iter().cloned());
    // Skip names that are not valid in a certificate. The node remains reachable by the others.
    names.retain(|name| CertificateParams::new([name.clone()]).is_ok());
    let certificate = NodeCertificate { secret: secret.clone(), names, made: Mutex::default() };
    certificate.current()?;
    let mut config = ServerConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(certificate));
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
    Ok(Arc::new(config))
}

/// A node's certificate, reissued when the cluster secret changes. Its private key never leaves the process.
#[derive(Debug)]
struct NodeCertificate {
    secret: ClusterSecret,
    names: Vec<String>,
    made: Mutex<Option<(u64, Arc<CertifiedKey>)>>,
}

impl NodeCertificate {
    fn current(&self) -> anyhow::Result<Arc<CertifiedKey>> {
        let version = self.secret.version();
        let mut cached = lock(&self.made);
        if let Some((_, certificate)) =
            cached.as_ref().filter(|(cached_version, _)| *cached_version == version)
        {
            return Ok(certificate.clone());
        }
        let certificate = Arc::new(self.make()?);
        *cached = Some((version, certificate.clone()));
        Ok(certificate)
    }

    /// Issues the certificate. During a rotation the old CA signs it, because curl, Python, Node and Go do not follow a
    /// cross-signature between two CAs of the same name. The chain also has that CA cross-signed by every other one,
    /// for Quorate's own clients, which may know only the new secret or a new token.
    fn make(&self) -> anyhow::Result<CertifiedKey> {
        // The library's default, P-384, makes a handshake several times as expensive, and a new leader does a handshake
        // with every agent.
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let authorities = ClusterCa::list_accepted(&self.secret)?;
        let (ca, others) = authorities.split_first().context("the cluster has no CA")?;
        let mut params = CertificateParams::new(self.names.clone())?;
        params.distinguished_name = named("Quorate node");
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let mut chain = vec![params.signed_by(&key, ca.issuer())?.der().clone(), ca.to_der()];
        for other in others {
            chain.extend([ca.cross_signed_by(other)?, other.to_der()]);
        }
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        Ok(CertifiedKey::new(chain, any_supported_type(&key.into())?))
    }
}

impl ResolvesServerCert for NodeCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current().inspect_err(|error| tracing::error!("no certificate can be made: {error:#}")).ok()
    }
}

/// The configuration for a client that has the secret. It trusts the CA of each accepted secret.
fn secret_client_config(secret: &ClusterSecret) -> anyhow::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    for ca in ClusterCa::list_accepted(secret)? {
        roots.add(ca.to_der())?;
    }
    let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(complete_client_config(config))
}

/// The configuration for a client that has a token instead of the secret. It trusts the CA that the token pins.
fn pinned_client_config(pin: CaPin) -> Result<ClientConfig, rustls::Error> {
    let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinnedCa::new(pin)))
        .with_no_client_auth();
    Ok(complete_client_config(config))
}

fn complete_client_config(mut config: ClientConfig) -> ClientConfig {
    config.alpn_protocols = vec![PROTOCOLS[0].to_vec()];
    // Connections are long-lived, so session resumption would never be used.
    config.resumption = Resumption::disabled();
    config
}

/// Dials the nodes of a cluster. Clones share what is known of their addresses.
#[derive(Clone)]
pub struct TlsDialer {
    secret: ClusterSecret,
    /// The cached connector, with the version of the secret that it was built for.
    connector: Arc<Mutex<Option<(u64, TlsConnector)>>>,
    /// The addresses of nodes that are known to support TLS. They are never dialled in plaintext.
    encrypting: Arc<Mutex<BTreeSet<String>>>,
    skips_loopback: Arc<AtomicBool>,
}

impl TlsDialer {
    pub fn new(secret: ClusterSecret) -> Self {
        Self { secret, connector: Arc::default(), encrypting: Arc::default(), skips_loopback: Arc::default() }
    }

    /// Leaves connections within this host unencrypted from now on.
    pub fn skip_on_loopback(&self) {
        self.skips_loopback.store(true, Ordering::Relaxed);
    }

    fn connector(&self) -> io::Result<TlsConnector> {
        let version = self.secret.version();
        let mut cached = lock(&self.connector);
        if let Some((_, connector)) = cached.as_ref().filter(|(cached_version, _)| *cached_version == version)
        {
            return Ok(connector.clone());
        }
        let config = match self.secret.ca_pin() {
            Some(pin) => pinned_client_config(pin).map_err(io::Error::other)?,
            None => secret_client_config(&self.secret).map_err(io::Error::other)?,
        };
        let connector = TlsConnector::from(Arc::new(config));
        *cached = Some((version, connector.clone()));
        Ok(connector)
    }

    /// Replaces the set of published addresses (`HOST:PORT`) whose nodes are known to support TLS.
    pub fn set_encrypting(&self, addresses: BTreeSet<String>) {
        *lock(&self.encrypting) = addresses;
    }

    fn is_encrypting(&self, address: &str) -> bool {
        lock(&self.encrypting).contains(address)
    }

    /// Wraps [`TlsDialer::connect`] in a connector, for a channel that reconnects after a failure.
    pub fn connector_to(&self, address: &str, target: &str) -> TlsChannelConnector {
        let dialer = self.clone();
        let address = Arc::<str>::from(address);
        let target = Arc::<str>::from(target);
        service_fn(Box::new(move |_: Uri| {
            let dialer = dialer.clone();
            let address = address.clone();
            let target = target.clone();
            async move { dialer.connect(&address, &target).await.map(TokioIo::new) }.boxed()
        }))
    }

    /// Connects to the node that publishes `address`, by dialling `target`.
    pub async fn connect(&self, address: &str, target: &str) -> io::Result<MaybeTlsStream> {
        self.encrypt(TcpStream::connect(target).await?, address, target).await
    }

    /// Encrypts a new connection. Release 0.1 has no TLS, so a node that responds in plaintext is dialled again without
    /// TLS, unless that node is known to support TLS.
    pub async fn encrypt(
        &self,
        stream: TcpStream,
        address: &str,
        target: &str,
    ) -> io::Result<MaybeTlsStream> {
        crate::socket_options::prefer_low_latency(&stream)?;
        if self.skips_loopback.load(Ordering::Relaxed) && is_loopback(stream.peer_addr()?.ip()) {
            return Ok(Either::Left(stream));
        }
        let name = ServerName::try_from(NODE_NAME).map_err(io::Error::other)?;
        match self.connector()?.connect(name, stream).await {
            Ok(stream) => Ok(Either::Right(Box::new(stream.into()))),
            // Release 0.1 has no tokens either, so a token is never sent in this fallback.
            Err(error)
                if is_plain_answer(&error)
                    && !self.is_encrypting(address)
                    && self.secret.ca_pin().is_none() =>
            {
                let stream = TcpStream::connect(target).await?;
                crate::socket_options::prefer_low_latency(&stream)?;
                warn_of_plain_peer(address, &stream);
                Ok(Either::Left(stream))
            }
            Err(error) => Err(explain_failure(address, self.secret.describe(), error)),
        }
    }
}

fn find_tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// True if the peer responded with something other than TLS.
fn is_plain_answer(error: &io::Error) -> bool {
    matches!(find_tls_error(error), Some(rustls::Error::InvalidMessage(_)))
}

/// The peer has a different secret: either this side's secret is wrong, or the peer is not a node of this cluster.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the {shown} is wrong: {address} has another")]
pub struct WrongSecret {
    /// The kind of credential that this side would have presented.
    pub shown: &'static str,
    pub address: String,
}

impl WrongSecret {
    /// Returns the `WrongSecret` in an error's source chain, if there is one.
    pub fn find<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a Self> {
        let chain = std::iter::successors(Some(error), |error| error.source());
        chain.filter_map(|error| error.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref()).next()
    }
}

fn explain_failure(address: &str, shown: &'static str, error: io::Error) -> io::Error {
    match find_tls_error(&error) {
        Some(rustls::Error::InvalidCertificate(_)) => io::Error::new(
            io::ErrorKind::PermissionDenied,
            WrongSecret { shown, address: address.to_owned() },
        ),
        Some(rustls::Error::InvalidMessage(_)) => io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{address} answers without TLS, which its node does not: something else listens there"),
        ),
        _ => io::Error::new(error.kind(), format!("{address}: {error}")),
    }
}

/// Warns once per address that the traffic to it is unencrypted.
fn warn_of_plain_peer(address: &str, stream: &TcpStream) {
    static TOLD: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let is_local = stream.peer_addr().is_ok_and(|peer| is_loopback(peer.ip()));
    if !is_local && lock(&TOLD).insert(address.to_owned()) {
        tracing::warn!(
            "{address} runs release 0.1, which does not encrypt: whoever can listen in on the network reads the cluster's \
             secret; upgrade it"
        );
    }
}

/// True if the address is a loopback address, including an IPv4-mapped IPv6 one.
pub(super) fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::derive_token;

    fn secret(text: &str) -> ClusterSecret {
        ClusterSecret::new(text).unwrap()
    }

    async fn listener() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (listener, address)
    }

    /// Serves connections in TLS with this secret's CA, and sends back what comes.
    async fn echo(secret: ClusterSecret) -> String {
        let (listener, address) = listener().await;
        tokio::spawn(async move {
            let config = make_server_config(&secret, &["a host".to_owned()]).unwrap();
            while let Ok((stream, _)) = listener.accept().await {
                if let Ok(mut stream) = TlsAcceptor::from(config.clone()).accept(stream).await {
                    let Ok(byte) = stream.read_u8().await else { continue };
                    stream.write_all(&[byte]).await.unwrap();
                    stream.shutdown().await.unwrap();
                }
            }
        });
        address
    }

    #[tokio::test]
    async fn those_who_know_the_secret_understand_one_another_and_nobody_else() {
        let address = echo(secret("a-secret-of-some-length")).await;
        let dialer = TlsDialer::new(secret("a-secret-of-some-length"));
        let mut stream = dialer.connect(&address, &address).await.unwrap();
        assert!(matches!(stream, Either::Right(_)));
        stream.write_all(&[7]).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 7);
        let address = echo(secret("another-secret-altogether")).await;
        let refused = dialer.connect(&address, &address).await.map(drop).unwrap_err();
        assert!(WrongSecret::find(&refused).is_some(), "{refused}");
    }

    #[tokio::test]
    async fn while_the_secret_changes_those_with_either_and_with_tokens_of_either_get_in() {
        let old = "the-old-secret-of-all";
        let new = "the-new-secret-of-all";
        let served = secret(old);
        let tokens = [old, new].map(|text| derive_token(&secret(text), "me/1").unwrap());
        let address = echo(served.clone()).await;
        let gets_in = async |text: &str| {
            let stream = TlsDialer::new(secret(text)).connect(&address, &address).await;
            stream.is_ok_and(|stream| matches!(stream, Either::Right(_)))
        };
        assert!(gets_in(old).await && !gets_in(new).await);
        served.change(new, Some(old)).unwrap();
        for text in [old, new, &tokens[0], &tokens[1]] {
            assert!(gets_in(text).await, "{text}");
        }
        served.change(new, None).unwrap();
        assert!(gets_in(new).await && gets_in(&tokens[1]).await);
        assert!(!gets_in(old).await && !gets_in(&tokens[0]).await);
    }

    #[tokio::test]
    async fn a_restored_cluster_is_trusted_by_old_tokens_and_by_whoever_has_its_new_secret() {
        let old = secret("the-old-secret-of-all");
        let token = derive_token(&old, "me/1").unwrap();
        let new = crate::inherit_ca_keys("the-new-secret-of-all", &crate::export_ca_keys(&old).unwrap());
        let address = echo(secret(&new)).await;
        for text in [&token, &new, &derive_token(&secret(&new), "me/2").unwrap()] {
            assert!(TlsDialer::new(secret(text)).connect(&address, &address).await.is_ok(), "{text}");
        }
        assert!(!secret(&new).is_match(b"Bearer the-old-secret-of-all"));
    }

    #[tokio::test]
    async fn a_node_that_encrypts_is_never_spoken_to_without() {
        let dialer = TlsDialer::new(secret("a-secret-of-some-length"));
        let plain = async || {
            let (listener, address) = listener().await;
            let serving = tokio::spawn(async move {
                for _ in 0..2 {
                    let Ok((mut stream, _)) = listener.accept().await else { return };
                    // As HTTP/2 begins.
                    let _ = stream.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await;
                    let _ = stream.read(&mut [0; 1_024]).await;
                }
            });
            (address, serving)
        };
        let (address, serving) = plain().await;
        assert!(matches!(dialer.connect(&address, &address).await.unwrap(), Either::Left(_)));
        serving.abort();
        let (address, serving) = plain().await;
        dialer.set_encrypting([address.clone()].into());
        let refused = dialer.connect(&address, &address).await.map(drop).unwrap_err();
        assert!(refused.to_string().contains("something else listens there"), "{refused}");
        serving.abort();
    }
}
