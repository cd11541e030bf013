//! Pulls images from a test registry on loopback that accepts only one account.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bollard::query_parameters::RemoveImageOptions;
use quorate_executors::{ContainerExecutor, EngineAccess};
use quorate_host::ports::Executor;
use quorate_model::spec::PullPolicy;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::life::changed;
use super::{Bed, Kind};

/// The standard base64 encoding of this login, and of the JSON around it, has characters that URL-safe base64 lacks.
const LOGIN: &str = "jörg:p~~~???>>>ÿÿÿ";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// The registry's manifest, its blobs by digest, and the number of requests with a wrong login.
struct Registry {
    manifest: Vec<u8>,
    blobs: BTreeMap<String, Vec<u8>>,
    strangers: Mutex<u32>,
}

fn digest(bytes: &[u8]) -> String {
    let hex: String = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}

/// Returns a layer with one file of this size.
fn layer(folder: &Path, name: &str, size: usize) -> Vec<u8> {
    std::fs::write(folder.join(name), vec![b'x'; size]).unwrap();
    Command::new("tar").arg("-C").arg(folder).args(["-cf", "-", name]).output().unwrap().stdout
}

impl Registry {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let layers = [("a", 200_000), ("b", 900_000)].map(|(name, size)| layer(folder.path(), name, size));
        let config = json!({
            "architecture": "amd64", "os": "linux", "config": {},
            "rootfs": {"type": "layers", "diff_ids": layers.iter().map(|one| digest(one)).collect::<Vec<_>>()},
        });
        let config = config.to_string().into_bytes();
        let about = |kind: &str, bytes: &[u8]| json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "size": bytes.len(), "digest": digest(bytes)});
        let manifest = json!({
            "schemaVersion": 2, "mediaType": MANIFEST, "config": about("config.v1+json", &config),
            "layers": layers.iter().map(|one| about("layer.v1.tar", one)).collect::<Vec<_>>(),
        });
        let blobs = layers.into_iter().chain([config]).map(|one| (digest(&one), one)).collect();
        Self { manifest: manifest.to_string().into_bytes(), blobs, strangers: Mutex::default() }
    }
}

async fn answer(State(registry): State<Arc<Registry>>, uri: Uri, headers: HeaderMap) -> Response {
    let login = format!("Basic {}", STANDARD.encode(LOGIN));
    match headers.get("authorization") {
        Some(given) if given.as_bytes() == login.as_bytes() => {}
        given => {
            *registry.strangers.lock().unwrap() += u32::from(given.is_some());
            let ask = [
                ("www-authenticate", "Basic realm=\"test\""),
                ("docker-distribution-api-version", "registry/2.0"),
            ];
            return (StatusCode::UNAUTHORIZED, ask, "{}").into_response();
        }
    }
    let path = uri.path();
    let last = path.rsplit('/').next().unwrap_or_default();
    if path.contains("/manifests/") {
        let digest = digest(&registry.manifest);
        let headers = [("content-type", MANIFEST), ("docker-content-digest", digest.as_str())];
        return (headers, registry.manifest.clone()).into_response();
    }
    match registry.blobs.get(last) {
        Some(blob) => ([("content-type", "application/octet-stream")], blob.clone()).into_response(),
        None if path == "/v2/" => "{}".into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// The repository's own login takes precedence over the registry's general login, and progress is reported up to the
/// last layer.
pub async fn it_is_pulled_with_the_login_of_its_repository(kind: Kind) {
    let bed = Bed::new(kind).await;
    let registry = Arc::new(Registry::new());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let served = Router::new().fallback(answer).with_state(registry.clone());
    let serving = tokio::spawn(async move { axum::serve(listener, served).await });
    let folder = tempfile::tempdir().unwrap();
    let file: PathBuf = folder.path().join("auth.json");
    let auth = |login: &str| json!({"auth": STANDARD.encode(login)});
    let logins = json!({"auths": {&host: auth("other:o"), format!("{host}/team/v1"): auth(LOGIN)}});
    std::fs::write(&file, logins.to_string()).unwrap();
    let access = EngineAccess { credential_files: vec![file], ..bed.engine().access() };
    let executor = ContainerExecutor::new(kind.engine().unwrap(), access);
    let image = format!("{host}/team/v1/web:1");
    let start = changed(bed.plain("web", "1.5", "true"), |one| {
        one.image.clone_from(&image);
        one.pull = PullPolicy::Always;
    });
    let said = Mutex::new(Vec::new());
    let pulled = executor.prepare_start(&start, &|text| said.lock().unwrap().push(text)).await;
    let options = RemoveImageOptions { force: true, ..RemoveImageOptions::default() };
    let _ = bed.engine().docker.remove_image(&image, Some(options), None).await;
    serving.abort();
    let said = said.into_inner().unwrap();
    println!("{kind:?}: {said:#?}");
    assert_eq!((pulled, *registry.strangers.lock().unwrap()), (Ok(()), 0));
    // Podman counts the image's configuration as one more layer.
    let last = if kind == Kind::Docker { "layer 2 of 2" } else { "layer 3 of 3" };
    assert!(said.last().unwrap().contains(last), "{said:?}");
}
