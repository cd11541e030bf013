//! Reads a node's lists from within the test's process.
//!
//! Tests poll these lists many thousand times. Starting the program for each look would cost more processor time than
//! the nodes themselves use.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use quorate_host::local_discovery::NodeLockFile;
use serde_json::Value;

use crate::wait::SOON;

/// Whether a node answers after a round trip to a quorum, or from its own state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListSource {
    /// As `quorate nodes` does.
    Quorum,
    /// As `quorate nodes --local` does.
    Local,
}

/// Returns what `quorate NAME -o json` prints for the node in `data_dir`, or why the node did not answer.
///
/// The list is read by REST. An agent does not serve that, so it is asked with `run_program`, which gets the arguments.
pub fn fetch_list(
    data_dir: &Path,
    name: &str,
    source: ListSource,
    run_program: impl FnOnce(&[&str]) -> Result<Value, String>,
) -> Result<Value, String> {
    let is_local = source == ListSource::Local;
    let response = request(data_dir, "GET", &format!("{name}?local={is_local}"), "")
        .map_err(|error| error.to_string())?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("the node closed the connection")?;
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    if head.split(' ').nth(1) == Some("200") && json.is_object() {
        Ok(json)
    } else if json["error"]["code"] == "no_quorum" {
        Err(body.to_owned())
    } else if is_local {
        run_program(&[name, "--local"])
    } else {
        run_program(&[name])
    }
}

/// Asks for a change by REST, for a test that cannot afford a program which polls until the change is done.
#[track_caller]
pub fn post_change(data_dir: &Path, route: &str, body: &Value) {
    let response = request(data_dir, "POST", route, &body.to_string()).unwrap();
    assert_eq!(response.split(' ').nth(1), Some("200"), "{route} {body}: {response}");
}

fn request(
    data_dir: &Path,
    method: &str,
    route: &str,
    body: &str,
) -> Result<String, Box<dyn std::error::Error>> {
    let lock = NodeLockFile::read(data_dir)?.ok_or("the node has not started yet")?;
    let secret = std::fs::read_to_string(data_dir.join("secret"))?;
    let mut stream = TcpStream::connect(&lock.http)?;
    // The host of a frozen node accepts connections, but nothing answers them.
    stream.set_read_timeout(Some(if body.is_empty() { SOON / 6 } else { SOON }))?;
    let request = format!(
        "{method} /api/v1/{route} HTTP/1.0\r\nHost: node\r\nAuthorization: Bearer {}\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        secret.trim(),
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
