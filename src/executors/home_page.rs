//! Asks a container for its home page, as the front would for a visitor.

use hyper::Request;
use hyper::header::LOCATION;
use quorate_host::http_request::send_http_request;
use quorate_model::routes::{choose_sample_name, list_routes};
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_model::trials::PageAnswer;

use crate::probe_address::find_published_port;

/// Many home pages only lead to another page, such as that for the login.
const MAX_REDIRECTS: usize = 3;

/// The ports of the spec have to be resolved. The caller sets a timeout.
pub async fn ask_home_page(spec: &ServiceSpec) -> PageAnswer {
    fetch_status(spec).await.map_or(PageAnswer::None, PageAnswer::of_status)
}

async fn fetch_status(spec: &ServiceSpec) -> Option<u16> {
    // An application may fail on a name that it does not know.
    let routes = list_routes(&spec.labels).into_iter();
    let route = routes.min_by_key(|route| (!route.has_name(), route.is_wildcard()))?;
    let host = if route.host == "*" { "localhost".to_owned() } else { choose_sample_name(&route.host) };
    let root = route.root_path();
    fetch_page(spec, &host, route.has_name(), &root, root.clone()).await
}

/// The status with which a page answers, after the redirects within its site. The caller sets a timeout.
pub async fn ask_page(spec: &ServiceSpec, host: &str, path: &str) -> Option<u16> {
    fetch_page(spec, host, true, "/", path.to_owned()).await
}

async fn fetch_page(
    spec: &ServiceSpec,
    host: &str,
    is_https: bool,
    root: &str,
    mut path: String,
) -> Option<u16> {
    let Workload::Container(container) = &spec.workload else { return None };
    let address = find_published_port(container, spec.find_offered_port()?);
    let mut status = None;
    for _ in 0..=MAX_REDIRECTS {
        let request = Request::get(&path).header("host", host).header("user-agent", "quorate-probe");
        // Without this header, many frameworks only redirect to HTTPS.
        let request = request.header("x-forwarded-proto", if is_https { "https" } else { "http" });
        let Ok(request) = request.header("connection", "close").body(String::new()) else { break };
        let (stream, _) = address.connect().await.ok()?;
        let (response, _connection) = send_http_request(Box::new(stream), request).await.ok()?;
        status = Some(response.status().as_u16());
        let location = response.headers().get(LOCATION).filter(|_| response.status().is_redirection());
        match location.and_then(|it| find_own_path(it.to_str().ok()?, host, root)) {
            Some(next) if next != path => path = next.to_owned(),
            Some(_) | None => break,
        }
    }
    status
}

/// The path to which a redirect leads, if the same service has it.
fn find_own_path<'a>(location: &'a str, host: &str, root: &str) -> Option<&'a str> {
    let absolute = ["https://", "http://", "//"].iter().find_map(|scheme| location.strip_prefix(scheme));
    absolute.map_or(Some(location), |rest| rest.strip_prefix(host)).filter(|path| path.starts_with(root))
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_service};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_a_server_error_fails_also_behind_a_redirect_within_the_site() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let text = "name: web\nexecutor: docker\nlabels: {host: shop.example}\nspec: {image: web, ports: ['auto:80']}";
        let spec = parse_service(text, &SpecDefaults::default()).unwrap();
        let spec = spec.resolve_ports(&[listener.local_addr().unwrap().port()]);
        let cases: [(&[&str], PageAnswer); 6] = [
            (&["401 Unauthorized"], PageAnswer::Served),
            (&["404 Not Found"], PageAnswer::Served),
            (&["302 Found\r\nLocation: https://shop.example.org/"], PageAnswer::Served),
            (&["302 Found\r\nLocation: https://shop.example/login", "500 Oops"], PageAnswer::Error(500)),
            (&["503 Warming Up"], PageAnswer::Error(503)),
            (&["nonsense"], PageAnswer::None),
        ];
        for (heads, expected) in cases {
            let serve = async {
                for head in heads {
                    let (mut stream, _) = listener.accept().await.unwrap();
                    assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
                    stream.write_all(format!("HTTP/1.1 {head}\r\n\r\n").as_bytes()).await.unwrap();
                }
            };
            assert_eq!(tokio::join!(ask_home_page(&spec), serve).0, expected, "{heads:?}");
        }
    }
}
