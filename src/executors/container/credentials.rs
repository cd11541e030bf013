//! Reads registry credentials from the files that `docker login` and `podman login` write, as described in
//! containers-auth.json(5). A file holds a login itself, or names the credential helper that has it.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bollard::BollardRequest;
use bollard::auth::DockerCredentials;
use http::HeaderValue;
use quorate_host::system::read_text;
use serde::Deserialize;

use super::credential_helpers::ask_helper;

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct RegistryAuthFile {
    auths: BTreeMap<String, RegistryLogin>,
    cred_helpers: Option<BTreeMap<String, String>>,
    creds_store: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct RegistryLogin {
    auth: Option<String>,
    identitytoken: Option<String>,
}

/// Docker's own registry, as images and these files name it.
const DOCKER_HUB: &str = "docker.io";
/// The name under which `docker login` stores the login for that registry.
const DOCKER_HUB_SERVER: &str = "https://index.docker.io/v1/";
const DOCKER_HUB_HOSTS: [&str; 3] = [DOCKER_HUB, "index.docker.io", "registry-1.docker.io"];

/// The header that carries credentials to an engine.
const AUTH_HEADER: &str = "x-registry-auth";

pub(super) fn image_registry(image: &str) -> &str {
    split_registry(image).0
}

fn split_registry(image: &str) -> (&str, &str) {
    match image.split_once('/') {
        Some((first, path)) if first.contains(['.', ':']) || first == "localhost" => {
            (normalize_host(first), path)
        }
        _ => (DOCKER_HUB, image),
    }
}

fn normalize_host(host: &str) -> &str {
    if DOCKER_HUB_HOSTS.contains(&host) { DOCKER_HUB } else { host }
}

/// An image's whole name without tag and digest, such as `docker.io/library/nginx`.
pub(super) fn full_repository(image: &str) -> String {
    let (registry, path) = split_registry(image);
    let path = path.split_once('@').map_or(path, |(path, _)| path);
    let path = match path.rsplit_once(':') {
        Some((path, tag)) if !tag.contains('/') => path,
        _ => path,
    };
    let library = if registry == DOCKER_HUB && !path.contains('/') { "library/" } else { "" };
    format!("{registry}/{library}{path}")
}

/// Normalises an entry's key to a registry, or a path within a registry. A URL such as `https://index.docker.io/v1/` is
/// reduced to its host.
fn normalize_key(key: &str) -> String {
    let bare = key.trim_start_matches("https://").trim_start_matches("http://");
    let is_address = bare.len() < key.len() || bare.ends_with("/v1/") || bare.ends_with("/v2/");
    let (host, path) = bare.split_once('/').unwrap_or((bare, ""));
    let host = normalize_host(host);
    let path = path.trim_end_matches('/');
    if is_address || path.is_empty() { host.to_owned() } else { format!("{host}/{path}") }
}

/// Returns the credentials for an image from the first file that has any, or else the reason why there are none.
pub(super) async fn find_credentials(files: &[PathBuf], image: &str) -> Result<DockerCredentials, String> {
    let registry = image_registry(image);
    let mut problem = None;
    for path in files {
        let file = match read_text(path).and_then(|text| parse_file(&text)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => {
                problem.get_or_insert(format!("{} cannot be read: {error}", path.display()));
                continue;
            }
        };
        if let Some((helper, server)) = find_helper(&file, registry) {
            match ask_helper(helper, server).await {
                Ok(login) => {
                    return Ok(DockerCredentials { serveraddress: Some(registry.to_owned()), ..login });
                }
                Err(error) => problem = Some(format!("{error:#}")),
            }
        }
        if let Some(login) = find_inline_login(&file, image) {
            return Ok(login);
        }
    }
    let files = Vec::from_iter(files.iter().map(|path| path.display().to_string()));
    Err(problem.unwrap_or_else(|| format!("there is none in {}", files.join(" or "))))
}

/// Returns the login for an image from the text of the cluster's secret. A credential helper that it names is never
/// run, because whoever may store a secret need not be allowed to run programs on the hosts.
pub(super) fn find_in_secret(text: &[u8], image: &str) -> Result<Option<DockerCredentials>, String> {
    let file = parse_file(&String::from_utf8_lossy(text)).map_err(|error| error.to_string())?;
    Ok(find_inline_login(&file, image))
}

/// The parser's own message could quote a secret, so an error names only the line.
fn parse_file(text: &str) -> io::Result<RegistryAuthFile> {
    serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| io::Error::other(format!("its JSON has a mistake in line {}", error.line())))
}

/// Returns the helper for a registry, and the name under which the helper stores the registry's login.
fn find_helper<'f>(file: &'f RegistryAuthFile, registry: &'f str) -> Option<(&'f str, &'f str)> {
    let own = file.cred_helpers.iter().flatten().find(|(key, _)| normalize_key(key) == registry);
    let (helper, server) = match own {
        Some((key, helper)) => (helper, key.as_str()),
        None if registry == DOCKER_HUB => (file.creds_store.as_ref()?, DOCKER_HUB_SERVER),
        None => {
            let key = file.auths.keys().find(|key| normalize_key(key) == registry);
            (file.creds_store.as_ref()?, key.map_or(registry, String::as_str))
        }
    };
    (!helper.is_empty()).then_some((helper.as_str(), server))
}

/// Returns the most specific matching entry.
fn find_inline_login(file: &RegistryAuthFile, image: &str) -> Option<DockerCredentials> {
    let repository = full_repository(image);
    let covers = |name: &str| {
        repository.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let entries = file.auths.iter().filter_map(|(key, entry)| {
        let name = normalize_key(key);
        // An entry whose secrets are stored by a credential helper is empty.
        let credentials = read_login(entry)?;
        covers(&name).then_some((name.len(), credentials))
    });
    let (_, credentials) = entries.max_by_key(|(length, _)| *length)?;
    Some(DockerCredentials { serveraddress: Some(image_registry(image).to_owned()), ..credentials })
}

fn read_login(entry: &RegistryLogin) -> Option<DockerCredentials> {
    let plain = String::from_utf8(STANDARD.decode(entry.auth.as_deref().unwrap_or_default()).ok()?).ok()?;
    let (user, password) = plain.split_once(':').unwrap_or_default();
    let given = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
    let found = DockerCredentials {
        username: given(user),
        password: given(password.trim_end_matches('\0')),
        identitytoken: entry.identitytoken.clone().filter(|token| !token.is_empty()),
        ..DockerCredentials::default()
    };
    (found.username.is_some() || found.identitytoken.is_some()).then_some(found)
}

/// Re-encodes a request's credentials as URL-safe base64, which engines expect. The client library writes standard
/// base64, and an engine that cannot decode the header silently pulls anonymously.
pub(super) fn encode_for_engine(mut request: BollardRequest) -> BollardRequest {
    if let Some(value) = request.headers_mut().get_mut(AUTH_HEADER)
        && let Ok(text) = value.to_str()
        && let Ok(url_safe) = HeaderValue::from_str(&text.replace('+', "-").replace('/', "_"))
    {
        *value = url_safe;
    }
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_credentials(text: &str, image: &str) -> Option<DockerCredentials> {
        find_inline_login(&parse_file(text).ok()?, image)
    }

    fn users(entries: &[(&str, &str)]) -> impl Fn(&str) -> Option<String> {
        let auths: serde_json::Map<String, serde_json::Value> = entries
            .iter()
            .map(|(key, login)| ((*key).to_owned(), serde_json::json!({"auth": STANDARD.encode(login)})))
            .collect();
        let text = serde_json::json!({"auths": auths}).to_string();
        move |image| {
            let found = parse_credentials(&text, image)?;
            Some(format!("{}:{}", found.username?, found.password?))
        }
    }

    #[test]
    fn the_entry_of_the_images_registry_is_taken() {
        let user = users(&[
            ("https://index.docker.io/v1/", "hub:a"),
            ("here:5000", "me:p:w"),
            ("here:5000/team", "team:t"),
            ("https://old.example/v2/", "old:o"),
        ]);
        let pair = |pair: &str| Some(pair.to_owned());
        for image in
            ["busybox:1", "docker.io/library/busybox", "registry-1.docker.io/a/b@sha256:0", "there/x.y:1"]
        {
            assert_eq!(user(image), pair("hub:a"), "{image}");
        }
        assert_eq!(user("here:5000/x:1"), pair("me:p:w"));
        assert_eq!(user("here:5000/team/x"), pair("team:t"));
        assert_eq!(user("here:5000/teams/x"), pair("me:p:w"));
        assert_eq!(user("old.example/x"), pair("old:o"));
        assert_eq!(user("there.example/x"), None);
        assert!(parse_credentials("no json", "x").is_none());
    }

    #[test]
    fn the_longest_part_of_the_name_wins_whatever_it_is_called() {
        let user = users(&[
            ("quay.io", "all:1"),
            ("quay.io/vendor", "vendor:1"),
            ("quay.io/vendor/v1/image", "image:1"),
            ("docker.io/shop", "shop:1"),
            ("docker.io", "hub:1"),
        ]);
        for (image, expected) in [
            ("quay.io/other/image:2", "all:1"),
            ("quay.io/victor/image", "all:1"),
            ("quay.io/vendor/image:2", "vendor:1"),
            ("quay.io/vendor/v1/image:2@sha256:0", "image:1"),
            ("quay.io/vendor/v1/images", "vendor:1"),
            ("shop/web:3", "shop:1"),
            ("nginx", "hub:1"),
        ] {
            assert_eq!(user(image).as_deref(), Some(expected), "{image}");
        }
    }

    #[test]
    fn an_entry_whose_secrets_are_kept_elsewhere_is_no_login() {
        let text = r#"{"auths": {"here:5000": {}, "here:5000/a": {"auth": ""}}, "credsStore": "pass"}"#;
        assert!(parse_credentials(text, "here:5000/a/b").is_none());
        let text = r#"{"auths": {"here:5000": {"identitytoken": "t"}}}"#;
        assert_eq!(parse_credentials(text, "here:5000/a").unwrap().identitytoken.as_deref(), Some("t"));
    }
}
