//! An issuer and its fronts over real connections. The issuer is never listed as healthy to itself, so it orders nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_model::front::{
    COPIES_PORT, FrontEndpoint, FrontInstance, FrontIssuer, FrontPair, FrontProblem, FrontRole, FrontRoutes,
    FrontSpec, HEALTH_PORT, HTTP_PORT, RoutedService,
};
use quorate_model::routes::list_routes;
use tempfile::{TempDir, tempdir};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::copier::IssuerLink;
use super::issuer::CertificateIssuer;
use super::lookup::FrontCertificates;
use super::protocol::{FAILURES_PATH, IssuedFiles, IssuerOffer, OrderLog};
use super::served::ServedCopies;
use super::storage::CaddyStorage;

const AUTHORITY: &str = "127.0.0.1-1-dir";

fn make_spec(role: FrontRole) -> FrontSpec {
    FrontSpec { role, acme_ca: Some("https://127.0.0.1:1/dir".to_owned()), ..FrontSpec::default() }
}

fn make_files(name: &str, until_year: i32) -> IssuedFiles {
    let mut parameters = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    parameters.not_after = rcgen::date_time_ymd(until_year, 1, 1);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    IssuedFiles { chain: parameters.self_signed(&key).unwrap().pem(), key: key.serialize_pem() }
}

fn make_pair() -> FrontPair {
    let IssuedFiles { chain, key } = make_files("pair.invalid", 3000);
    FrontPair { certificate: chain, key }
}

fn write_file(folder: &Path, path: &str, text: &str) {
    let path = folder.join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn store_certificate(storage: &Path, name: &str) -> String {
    let files = make_files(name, 3000);
    write_file(storage, &format!("certificates/{AUTHORITY}/{name}/{name}.crt"), &files.chain);
    write_file(storage, &format!("certificates/{AUTHORITY}/{name}/{name}.key"), &files.key);
    files.to_pem()
}

fn with_hosts(base: &FrontRoutes, hosts: &str) -> Arc<FrontRoutes> {
    let routes = Vec::from_iter(list_routes(&BTreeMap::from([("host".to_owned(), hosts.to_owned())])));
    let services =
        BTreeMap::from([("web".parse().unwrap(), RoutedService { routes, ..RoutedService::default() })]);
    Arc::new(FrontRoutes { services, ..base.clone() })
}

struct TestIssuer {
    folder: TempDir,
    routes: watch::Sender<Arc<FrontRoutes>>,
    front_routes: FrontRoutes,
    _running: CertificateIssuer,
}

async fn start_issuer(folder: TempDir, hosts: &str) -> TestIssuer {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [http, copies] = listeners.map(|listener| listener.local_addr().unwrap().port());
    let ports = [(HTTP_PORT, http), (COPIES_PORT, copies), (HEALTH_PORT, 0)]
        .map(|(name, port)| (name.to_owned(), port));
    let instance =
        FrontInstance { listen: "127.0.0.1".to_owned(), ports: ports.into(), ..FrontInstance::default() };
    let base = FrontRoutes { instance, pair: Some(make_pair()), ..FrontRoutes::default() };
    let (routes, receiver) = watch::channel(with_hosts(&base, hosts));
    let spec = make_spec(FrontRole::Issuer);
    let running = CertificateIssuer::start(folder.path(), folder.path(), &spec, receiver).await.unwrap();
    let [http, copies] =
        [http, copies].map(|port| FrontEndpoint { host: "127.0.0.1".to_owned(), port, is_local: true });
    let front_routes = FrontRoutes { issuer: Some(FrontIssuer { http, copies }), ..base };
    TestIssuer { folder, routes, front_routes, _running: running }
}

async fn ask(front: &FrontCertificates, path: &str, login: &str) -> String {
    let mut stream = TcpStream::connect(front.challenge_address()).await.unwrap();
    let login = STANDARD.encode(login);
    let request = format!("GET {path} HTTP/1.0\r\nHost: a.example\r\nAuthorization: Basic {login}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer.split_once("\r\n\r\n").unwrap().1.to_owned()
}

async fn look_up(front: &FrontCertificates, name: &str) -> String {
    let url = front.lookup_url();
    let (login, _) = url.strip_prefix("http://").unwrap().split_once('@').unwrap();
    ask(front, &format!("/?cipher_suites=1302&server_name={name}"), login).await
}

/// The limit is shorter than a request for changes waits, so the issuer has to announce the certificate.
async fn await_bundle(front: &FrontCertificates, name: &str, wanted: &str) {
    let began = Instant::now();
    while look_up(front, name).await != wanted {
        assert!(began.elapsed() < Duration::from_secs(20), "{name} is not served");
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_front_gets_each_new_certificate_and_serves_it_without_the_issuer() {
    let storage = tempdir().unwrap();
    let [first, second] = ["a.example", "b.example"].map(|name| store_certificate(storage.path(), name));
    let issuer = start_issuer(storage, "a.example").await;
    let folder = tempdir().unwrap();
    let spec = make_spec(FrontRole::EveryNode);
    let routes = watch::Sender::new(with_hosts(&issuer.front_routes, "a.example b.example"));
    let front = FrontCertificates::start(folder.path(), None, &spec, routes.subscribe()).await.unwrap();
    await_bundle(&front, "A.example", &first).await;
    assert_eq!(ask(&front, "/?server_name=a.example", "front:wrong").await, "");
    assert_eq!(look_up(&front, "b.example").await, "");
    issuer.routes.send_modify(|routes| *routes = with_hosts(routes, "a.example b.example"));
    await_bundle(&front, "b.example", &second).await;

    let challenge = r#"{"token": "abc", "keyAuthorization": "abc.def"}"#;
    write_file(issuer.folder.path(), &format!("acme/{AUTHORITY}/challenge_tokens/a.example.json"), challenge);
    assert_eq!(ask(&front, "/.well-known/acme-challenge/abc", "").await, "abc.def");
    assert_eq!(ask(&front, "/.well-known/acme-challenge/other", "").await, "");

    drop((issuer, front));
    routes.send_replace(Arc::default());
    let front = FrontCertificates::start(folder.path(), None, &spec, routes.subscribe()).await.unwrap();
    assert_eq!(look_up(&front, "b.example").await, second);
}

#[tokio::test]
async fn an_issuer_forgets_the_order_that_its_death_has_interrupted() {
    let storage = tempdir().unwrap();
    let left = [
        format!("acme/{AUTHORITY}/challenge_tokens/gone.example.json"),
        "locks/issue_cert_gone.example.lock".to_owned(),
    ];
    let account = format!("acme/{AUTHORITY}/users/default/default.key");
    left.iter().chain([&account]).for_each(|path| write_file(storage.path(), path, "{}"));
    let issuer = start_issuer(storage, "a.example").await;
    assert_eq!(left.map(|path| issuer.folder.path().join(path).exists()), [false, false]);
    assert!(issuer.folder.path().join(account).exists());
}

#[tokio::test]
async fn single_files_are_offered_under_the_current_pair() {
    let storage = tempdir().unwrap();
    let stored = store_certificate(storage.path(), "a.example");
    let issuer = start_issuer(storage, "a.example").await;
    let routes = with_hosts(&issuer.front_routes, "a.example b.example");
    let offer = IssuerLink::find(&routes).unwrap().fetch_files().await.unwrap();
    assert_eq!(Vec::from_iter(offer.certificates.values().map(IssuedFiles::to_pem)), [stored]);
    issuer.routes.send_modify(|routes| Arc::make_mut(routes).pair = Some(make_pair()));
    assert!(IssuerLink::find(&routes).unwrap().fetch_files().await.is_err());
}

#[tokio::test]
async fn a_single_front_serves_its_storage_at_once_and_prefers_an_own_certificate() {
    let temporary = tempdir().unwrap();
    let folder = temporary.path();
    let [stored, _] = ["a.example", "www.shop.example"].map(|name| store_certificate(folder, name));
    let [own, renewed] = [3000, 3001].map(|year| make_files("*.shop.example", year).to_pem());
    write_file(folder, "own/bought.pem", &own);
    write_file(folder, "own/half.pem", &make_files("a.example", 3000).chain);
    let certificates = vec!["bought".parse().unwrap(), "half".parse().unwrap()];
    let spec = FrontSpec { certificates, ..make_spec(FrontRole::Single) };
    let routes = watch::Sender::new(with_hosts(&FrontRoutes::default(), "a.example www.shop.example"));
    let front = FrontCertificates::start(folder, Some(folder), &spec, routes.subscribe()).await.unwrap();
    assert_eq!(look_up(&front, "a.example").await, stored);
    assert_eq!(look_up(&front, "www.shop.example").await, own);
    assert!(
        matches!(&front.list_problems()[..], [FrontProblem::BadCertificate { secret, .. }] if secret == "half")
    );
    write_file(folder, "own/bought.pem", &renewed);
    await_bundle(&front, "www.shop.example", &renewed).await;
}

#[test]
fn a_copy_outlasts_a_missing_expired_or_mismatched_offer_but_not_its_name() {
    let folder = tempdir().unwrap();
    let good = make_files("a.example", 3000);
    write_file(folder.path(), "served/a.example.pem", &good.to_pem());
    let served = ServedCopies::open(folder.path()).unwrap();
    let mismatched = IssuedFiles { key: good.key.clone(), ..make_files("a.example", 3001) };
    for files in [None, Some(make_files("a.example", 2020)), Some(mismatched)] {
        let certificates = BTreeMap::from_iter(files.map(|files| ("a.example".to_owned(), files)));
        served
            .adopt(&IssuerOffer::new(certificates, BTreeMap::new()), &["a.example".to_owned()].into())
            .unwrap();
        assert_eq!(served.find("a.example"), Some(good.to_pem()));
    }
    served.adopt(&IssuerOffer::default(), &BTreeSet::new()).unwrap();
    assert_eq!(served.find("a.example"), None);
    assert!(!folder.path().join("served/a.example.pem").exists());
}

#[test]
fn only_a_certificate_without_its_key_is_removed_before_an_order() {
    let folder = tempdir().unwrap();
    let names = ["a.example", "b.example"];
    let [other, _] = names.map(|name| store_certificate(folder.path(), name));
    write_file(folder.path(), &format!("certificates/{AUTHORITY}/b.example/b.example.key"), &other);
    let storage = CaddyStorage::open(folder.path(), make_spec(FrontRole::Issuer).directory()).unwrap();
    storage.remove_leftovers(&names.map(str::to_owned)).unwrap();
    let is_kept =
        |name: &str| folder.path().join(format!("certificates/{AUTHORITY}/{name}/{name}.crt")).exists();
    assert_eq!(names.map(is_kept), [true, false]);
}

#[test]
fn a_failed_order_has_the_reason_of_the_authority_in_each_version_of_caddy() {
    let read_log = |text: &str| {
        let mut log = OrderLog::default();
        text.lines().for_each(|line| log.read_line(line));
        log.failures
    };
    let failures = read_log(
        r#"{"logger":"tls.issuance.acme.acme_client","msg":"validating authorization","identifier":"old","error":"403"}
        {"logger":"tls.obtain","identifier":"old","error":"no solvers available"}
        {"logger":"tls.obtain","msg":"will retry","error":"[old] Obtain: no solvers available"}
        {"msg":"validating authorization","identifier":"new","problem":{}}
        {"logger":"tls.renew","identifier":"new","error":"no\nroute"}
        {"logger":"tls.obtain","msg":"will retry","error":"[local] does not qualify"}
        plain text"#,
    );
    let wanted = [("old", "403"), ("new", "no route"), ("local", "[local] does not qualify")];
    assert_eq!(failures, BTreeMap::from(wanted.map(|(name, reason)| (name.to_owned(), reason.to_owned()))));
    let offer = IssuerOffer::new(BTreeMap::new(), failures.clone());
    assert_eq!(read_log(&offer.find_file(FAILURES_PATH).unwrap()), failures);
}

#[test]
fn an_account_is_replaced_only_if_the_authority_refuses_it() {
    let is_refused = |error: &str| {
        let mut log = OrderLog::default();
        let line = serde_json::json!({"logger": "tls.obtain", "identifier": "shop.example", "error": error});
        log.read_line(&line.to_string());
        log.is_account_refused()
    };
    assert!(is_refused("HTTP 400 urn:ietf:params:acme:error:malformed - JWS verification error: bad key"));
    assert!(!is_refused("HTTP 400 urn:ietf:params:acme:error:malformed - Invalid identifiers requested"));

    let folder = TempDir::new().unwrap();
    let (own, other) =
        ("acme/ca.example-dir/users/default/default.key", "acme/other-dir/users/default/default.key");
    write_file(folder.path(), own, "key");
    write_file(folder.path(), other, "key");
    CaddyStorage::open(folder.path(), "https://ca.example/dir").unwrap().remove_accounts();
    assert_eq!([own, other].map(|path| folder.path().join(path).exists()), [false, true]);
}
