//! Reads registry credentials from the files that `docker login` and `podman login` write, as described in
//! containers-auth.json(5). A file holds a login itself, or names the credential helper that has it.
//!
//! An entry for a part of a registry, which only Podman or an operator writes, comes first. Otherwise Docker gets the entry
//! that `docker pull` would send. Without one, Podman's other names of a registry apply, so one secret serves both engines.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bollard::BollardRequest;
use bollard::auth::DockerCredentials;
use http::HeaderValue;
use quorate_host::system::read_text;
use quorate_model::spec::ContainerEngine;
use serde::Deserialize;

use super::credential_helpers::ask_helper;

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct RegistryAuthFile {
    auths: Option<BTreeMap<String, RegistryLogin>>,
    cred_helpers: Option<BTreeMap<String, String>>,
    creds_store: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct RegistryLogin {
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
    #[serde(alias = "identityToken")]
    identitytoken: Option<String>,
    #[serde(alias = "registryToken")]
    registrytoken: Option<String>,
}

impl RegistryAuthFile {
    fn list_entries(&self) -> impl Iterator<Item = (&String, &RegistryLogin)> {
        self.auths.iter().flatten()
    }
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

/// The key under which `docker login` stores the login for an image.
fn name_docker_key(image: &str) -> &str {
    match image.split_once('/') {
        // Docker takes this name for a registry of its own.
        Some((host @ "registry-1.docker.io", _)) => host,
        _ if image_registry(image) == DOCKER_HUB => DOCKER_HUB_SERVER,
        _ => image_registry(image),
    }
}

/// Splits an entry's key into its host and its path, and says whether it is a URL.
fn split_key(key: &str) -> (&str, &str, bool) {
    let bare = key.trim_start_matches("https://").trim_start_matches("http://");
    let (host, path) = bare.split_once('/').unwrap_or((bare, ""));
    (
        host,
        path.trim_end_matches('/'),
        bare.len() < key.len() || bare.ends_with("/v1/") || bare.ends_with("/v2/"),
    )
}

/// The registry, or the path within a registry, that an entry's key covers. A URL covers its whole host. `None` for the
/// further URLs of Docker Hub, under which a login through the browser keeps tokens that the registry does not accept.
fn normalize_key(key: &str) -> Option<String> {
    let (host, path, is_url) = split_key(key);
    match (normalize_host(host), path) {
        (DOCKER_HUB, _) if is_url && !["", "v1", "v2"].contains(&path) => None,
        (host, _) if is_url || path.is_empty() => Some(host.to_owned()),
        (host, _) => Some(format!("{host}/{path}")),
    }
}

/// Returns the credentials for an image from the first file that has any, or else the reason why there are none.
pub(super) async fn find_credentials(
    files: &[PathBuf],
    engine: ContainerEngine,
    image: &str,
) -> Result<DockerCredentials, String> {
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
        if let Some((helper, server)) = find_helper(&file, engine, image) {
            match ask_helper(helper, server).await {
                Ok(Some(login)) => return Ok(address_login(login, engine, image)),
                // A password in the file is then left over from before the helper, and may be refused.
                Ok(None) => {
                    problem = Some(format!("docker-credential-{helper} has no login for {server}"));
                    continue;
                }
                Err(error) => problem = Some(format!("{error:#}")),
            }
        }
        if let Some(login) = find_inline_login(&file, engine, image) {
            return Ok(login);
        }
    }
    let files = Vec::from_iter(files.iter().map(|path| path.display().to_string()));
    Err(problem.unwrap_or_else(|| format!("there is none in {}", files.join(" or "))))
}

/// Returns the login for an image from the text of the cluster's secret. A credential helper that it names is never
/// run, because whoever may store a secret need not be allowed to run programs on the hosts.
pub(super) fn find_in_secret(
    text: &[u8],
    engine: ContainerEngine,
    image: &str,
) -> Result<Option<DockerCredentials>, String> {
    let file = parse_file(&String::from_utf8_lossy(text)).map_err(|error| error.to_string())?;
    Ok(find_inline_login(&file, engine, image))
}

/// The parser's own message could quote a secret, so an error names only the line.
fn parse_file(text: &str) -> io::Result<RegistryAuthFile> {
    serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| io::Error::other(format!("its JSON has a mistake in line {}", error.line())))
}

/// Returns the helper for an image, and the name under which the helper stores its registry's login.
fn find_helper<'f>(
    file: &'f RegistryAuthFile,
    engine: ContainerEngine,
    image: &'f str,
) -> Option<(&'f str, &'f str)> {
    let key = name_docker_key(image);
    let is_of_registry = |name: &&String| normalize_key(name).is_some_and(|it| it == image_registry(image));
    let helpers = || file.cred_helpers.iter().flatten().map(|(name, helper)| (helper, name));
    let exact = helpers().find(|(_, name)| *name == key).map(|(helper, _)| (helper, key));
    let similar =
        helpers().find(|(_, name)| is_of_registry(name)).map(|(helper, name)| (helper, name.as_str()));
    // An old Docker has stored the login under a URL.
    let names = || file.list_entries().map(|(name, _)| name);
    let is_under_key = key == DOCKER_HUB_SERVER || names().any(|name| name == key);
    let server = names().find(is_of_registry).filter(|_| !is_under_key).map_or(key, String::as_str);
    let store = file.creds_store.as_ref().filter(|helper| !helper.is_empty()).map(|helper| (helper, server));
    let (helper, server) = match engine {
        ContainerEngine::Docker => {
            let has_login = || find_docker_entry(file, image).and_then(read_login).is_some();
            exact.or(store).or(similar.filter(|_| !has_login()))?
        }
        ContainerEngine::Podman => exact.or(similar).or(store)?,
    };
    (!helper.is_empty()).then_some((helper.as_str(), server))
}

fn find_docker_entry<'f>(file: &'f RegistryAuthFile, image: &str) -> Option<&'f RegistryLogin> {
    file.auths.as_ref()?.get(name_docker_key(image))
}

fn find_inline_login(
    file: &RegistryAuthFile,
    engine: ContainerEngine,
    image: &str,
) -> Option<DockerCredentials> {
    let repository = full_repository(image);
    let covers = |name: &String| {
        repository.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    // An entry whose secrets are stored by a credential helper is empty.
    let logins = || file.list_entries().filter_map(|(key, entry)| Some((key, read_login(entry)?)));
    let ranked = logins().filter_map(|(key, login)| {
        let (.., is_url) = split_key(key);
        Some(((normalize_key(key).filter(covers)?.len(), !is_url), login))
    });
    let best = ranked.max_by_key(|(rank, _)| *rank);
    let is_for_part = best.as_ref().is_some_and(|((length, _), _)| *length > image_registry(image).len());
    let most_specific = best.map(|(_, login)| login);
    let login = match engine {
        ContainerEngine::Docker if !is_for_part => {
            // Docker's last resort is any entry of the host, whatever its path.
            let of_host = logins().find(|(key, _)| split_key(key).0 == name_docker_key(image));
            let exact = find_docker_entry(file, image).and_then(read_login);
            exact.or(most_specific).or(of_host.map(|(_, login)| login))
        }
        ContainerEngine::Docker | ContainerEngine::Podman => most_specific,
    };
    Some(address_login(login?, engine, image))
}

/// Docker's containerd store sends a login only to the server that it names.
fn address_login(login: DockerCredentials, engine: ContainerEngine, image: &str) -> DockerCredentials {
    let server = match engine {
        ContainerEngine::Docker => name_docker_key(image),
        ContainerEngine::Podman => image_registry(image),
    };
    DockerCredentials { serveraddress: Some(server.to_owned()), ..login }
}

fn read_login(entry: &RegistryLogin) -> Option<DockerCredentials> {
    let given = |text: Option<&str>| text.filter(|text| !text.is_empty()).map(str::to_owned);
    let plain = String::from_utf8(STANDARD.decode(entry.auth.as_deref().unwrap_or_default()).ok()?).ok()?;
    let (user, password) = match plain.split_once(':') {
        Some((user, password)) => (Some(user), Some(password.trim_matches('\0'))),
        None => (entry.username.as_deref(), entry.password.as_deref()),
    };
    let found = DockerCredentials {
        username: given(user),
        password: given(password),
        identitytoken: given(entry.identitytoken.as_deref()),
        registrytoken: given(entry.registrytoken.as_deref()),
        ..DockerCredentials::default()
    };
    (found.username.is_some() || found.identitytoken.is_some() || found.registrytoken.is_some())
        .then_some(found)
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
        find_inline_login(&parse_file(text).ok()?, ContainerEngine::Docker, image)
    }

    fn users(engine: ContainerEngine, entries: &[(&str, &str)]) -> impl Fn(&str) -> Option<String> + use<> {
        let auths: serde_json::Map<String, serde_json::Value> = entries
            .iter()
            .map(|(key, login)| ((*key).to_owned(), serde_json::json!({"auth": STANDARD.encode(login)})))
            .collect();
        let text = serde_json::json!({"auths": auths}).to_string();
        move |image| {
            let found = find_inline_login(&parse_file(&text).ok()?, engine, image)?;
            Some(format!("{}:{}", found.username?, found.password?))
        }
    }

    #[test]
    fn the_entry_of_the_images_registry_is_taken() {
        let user = users(
            ContainerEngine::Podman,
            &[
                ("https://index.docker.io/v1/", "hub:a"),
                ("here:5000", "me:p:w"),
                ("here:5000/team", "team:t"),
                ("https://old.example/v2/", "old:o"),
            ],
        );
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
        let user = users(
            ContainerEngine::Podman,
            &[
                ("quay.io", "all:1"),
                ("quay.io/vendor", "vendor:1"),
                ("quay.io/vendor/v1/image", "image:1"),
                ("docker.io/shop", "shop:1"),
                ("docker.io", "hub:1"),
            ],
        );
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
    fn docker_gets_the_entry_that_docker_pull_would_send() {
        let entries = [
            ("https://index.docker.io/v1/", "hub:1"),
            ("https://index.docker.io/v1/access-token", "access:1"),
            ("https://index.docker.io/v1/refresh-token", "refresh:1"),
            ("registry-1.docker.io", "direct:1"),
            ("a.example", "new:1"),
            ("a.example/team", "team:1"),
            ("https://a.example/v1/", "old:1"),
            ("b.example/team", "only:1"),
        ];
        let user = users(ContainerEngine::Docker, &entries);
        for (image, expected) in [
            ("ann/shop", "hub:1"),
            ("index.docker.io/ann/shop", "hub:1"),
            ("registry-1.docker.io/ann/shop", "direct:1"),
            ("a.example/shop", "new:1"),
            ("a.example/team/shop", "team:1"),
            ("b.example/other/shop", "only:1"),
        ] {
            assert_eq!(user(image).as_deref(), Some(expected), "{image}");
        }
        assert_eq!(user("a.example:5000/shop"), None);
        for engine in [ContainerEngine::Docker, ContainerEngine::Podman] {
            assert_eq!(users(engine, &entries[..3])("ann/shop").as_deref(), Some("hub:1"));
            assert_eq!(users(engine, &entries[1..3])("ann/shop"), None);
        }
        let text = r#"{"auths": {"a.example": {"username": "ann", "password": "p"}}}"#;
        assert_eq!(parse_credentials(text, "a.example/shop").unwrap().password.as_deref(), Some("p"));
    }

    #[test]
    fn docker_gets_the_helper_that_docker_pull_would_ask() {
        let text = r#"{"auths": {"a.example": {}, "https://a.example": {}}, "credsStore": "store",
            "credHelpers": {"b.example": "own", "c.example": "", "docker.io": "of-podman"}}"#;
        let file = parse_file(text).unwrap();
        let find = |image| find_helper(&file, ContainerEngine::Docker, image);
        assert_eq!(find("a.example/shop"), Some(("store", "a.example")));
        assert_eq!(find("b.example/shop"), Some(("own", "b.example")));
        assert_eq!(find("c.example/shop"), None);
        assert_eq!(find("ann/shop"), Some(("store", DOCKER_HUB_SERVER)));
        assert_eq!(find_helper(&file, ContainerEngine::Podman, "ann/shop"), Some(("of-podman", "docker.io")));
    }

    #[test]
    fn an_entry_whose_secrets_are_kept_elsewhere_is_no_login() {
        let text = r#"{"auths": {"here:5000": {}, "here:5000/a": {"auth": ""}}, "credsStore": "pass"}"#;
        assert!(parse_credentials(text, "here:5000/a/b").is_none());
        let text = r#"{"auths": {"here:5000": {"identitytoken": "t"}}}"#;
        assert_eq!(parse_credentials(text, "here:5000/a").unwrap().identitytoken.as_deref(), Some("t"));
    }
}
