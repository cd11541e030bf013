//! Turns an admin's lines for one service into a handler. Caddy parses and validates them alone, in a process of its own,
//! and only the resulting routes are used. So they cannot change the configuration of another name.

use std::time::Duration;

use anyhow::ensure;
use quorate_host::subprocess::{ProgramCall, run_program};
use serde_json::{Value, json};

const LINES_FILE: &str = "run/lines";
const CHECK_LIMIT: Duration = Duration::from_secs(20);

pub(crate) async fn adapt_lines(lines: &str) -> anyhow::Result<Value> {
    // Caddy overlooks an open brace at the end of a file. The second block makes that an error.
    std::fs::write(LINES_FILE, format!("http:// {{\n{lines}\n}}\n:81 {{\n}}\n"))?;
    let mut call = ProgramCall::new("caddy")
        .args(["adapt", "--validate", "--adapter", "caddyfile", "--config", LINES_FILE])
        .env("XDG_CONFIG_HOME", ".")
        .env("XDG_DATA_HOME", ".");
    call.max_output_bytes = ProgramCall::MAX_METADATA_BYTES;
    let output = run_program(call, CHECK_LIMIT).await?;
    let is_log =
        |line: &str| line.starts_with(r#"{"level":"info""#) || line.starts_with(r#"{"level":"warn""#);
    let reason = Vec::from_iter(output.stderr.lines().filter(|line| !is_log(line))).join(" ");
    ensure!(!reason.contains("unrecognized directive: :81"), "a brace is not closed");
    ensure!(output.status.success(), "{}", extract_message(&reason));
    extract_handler(serde_json::from_str(&output.stdout)?)
}

/// Depending on its version, Caddy prints an error as text or as JSON.
pub(crate) fn extract_message(text: &str) -> String {
    let entry: Value = serde_json::from_str(text).unwrap_or_default();
    let message = entry["error"].as_str().or(entry["msg"].as_str()).unwrap_or(text);
    message.trim_start_matches("Error: ").chars().take(1_000).collect()
}

fn extract_handler(mut adapted: Value) -> anyhow::Result<Value> {
    let servers = json!({"srv0": {"listen": [":80"]}, "srv1": {"listen": [":81"]}});
    let mut handler = json!({"handler": "subroute", "routes": []});
    if let Some(server) = adapted.pointer_mut("/apps/http/servers/srv0").and_then(Value::as_object_mut) {
        for key in ["routes", "errors"] {
            if let Some(value) = server.remove(key) {
                handler[key] = value;
            }
        }
    }
    // Caddy wraps lines with a `host` matcher in one terminal route, which would keep all requests from the proxy.
    if let Some([Value::Object(only)]) = handler["routes"].as_array_mut().map(Vec::as_mut_slice)
        && !only.contains_key("match")
    {
        only.remove("terminal");
    }
    // Any other terminal route comes from a named site block.
    let has_other_site =
        handler["routes"].as_array().into_iter().flatten().any(|route| route.get("terminal").is_some());
    ensure!(
        !has_other_site && adapted == json!({"apps": {"http": {"servers": servers}}}),
        "only directives that handle requests are allowed; tls, log, bind and other site blocks would affect other names"
    );
    // An error that no line answers would go on to the proxy: past a refusal, or for a second time.
    if let Some(routes) = handler.pointer_mut("/errors/routes").and_then(Value::as_array_mut) {
        routes.push(json!({"handle": [{"handler": "error", "status_code": "{http.error.status_code}"}]}));
    } else {
        handler["errors"] = Value::Null;
    }
    close_side_connections(&mut handler);
    Ok(handler)
}

/// After a proxy such as `forward_auth`, the request goes on to the hop. Caddy has one address to dial for both, so a
/// connection that is opened late could lead to the wrong one. That cannot happen if each request waits for its own.
fn close_side_connections(value: &mut Value) {
    if value.get("handler").is_some_and(|handler| handler == "reverse_proxy")
        && value.get("handle_response").is_some()
    {
        if value["transport"].is_null() {
            value["transport"] = json!({"protocol": "http"});
        }
        if value["transport"]["protocol"] == "http" {
            value["transport"]["keep_alive"] = json!({"enabled": false});
        }
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(close_side_connections),
        Value::Object(fields) => fields.values_mut().for_each(close_side_connections),
        _ => {}
    }
}

pub(crate) fn has_handler(value: &Value, name: &str) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| has_handler(item, name)),
        Value::Object(fields) => {
            value["handler"] == name || fields.values().any(|field| has_handler(field, name))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_handlers_of_one_site_are_accepted() {
        let extract = |server: Value| {
            extract_handler(
                json!({"apps": {"http": {"servers": {"srv0": server, "srv1": {"listen": [":81"]}}}}}),
            )
        };
        let routes = json!([{"handle": [{"handler": "encode"}]}]);
        assert_eq!(extract(json!({"listen": [":80"], "routes": routes})).unwrap()["routes"], routes);
        let with_errors = extract(json!({"listen": [":80"], "errors": {"routes": routes}})).unwrap();
        assert_eq!(with_errors["errors"]["routes"][1]["handle"][0]["handler"], "error");
        assert!(extract(json!({"listen": ["10.0.0.1:80"]})).is_err());
        assert!(extract(json!({"listen": [":80"], "logs": {}})).is_err());
        let wrapped = extract(json!({"listen": [":80"], "routes": [{"terminal": true}]})).unwrap();
        assert_eq!(wrapped["routes"], json!([{}]));
        let named = json!({"match": [{"host": ["a.example"]}], "terminal": true});
        assert!(extract(json!({"listen": [":80"], "routes": [named]})).is_err());
    }

    #[test]
    fn a_proxy_that_a_request_passes_on_its_way_keeps_no_connections() {
        let passed = json!({"handler": "reverse_proxy", "handle_response": []});
        let mut handler = json!({"routes": [{"handle": [passed, {"handler": "reverse_proxy"}]}]});
        close_side_connections(&mut handler);
        let handlers = &handler["routes"][0]["handle"];
        assert_eq!(handlers[0]["transport"], json!({"protocol": "http", "keep_alive": {"enabled": false}}));
        assert_eq!(handlers[1], json!({"handler": "reverse_proxy"}));
    }
}
