//! The part of Caddy's configuration that passes a request to an instance.
//!
//! A GET or HEAD goes straight to an instance from the SRV records, and asks the gate only if that fails. Any other request
//! asks the gate first, and has a second attempt only if the first could not connect.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::gate::{AGAIN_PATH, BUFFERED_PATH, GATE_SOCKET, STREAMED_PATH, TARGET_HEADER, URI_HEADER};
use crate::probes::DIAL_LIMIT;

/// Shorter than the limit of any usual server, such as gunicorn's two seconds, so that no request is sent into a connection
/// that the server is just closing. It also leaves few connections to a host that dies.
const IDLE_LIMIT: &str = "750ms";
/// Well within `WITHDRAWAL_TIME`.
const RECORD_LIFETIME: &str = "100ms";
const PEER_ADDRESS: &str = "{http.request.remote.host}";

pub(crate) struct ProxyTarget {
    /// What Caddy asks the records and the gate for.
    pub(crate) target: String,
    pub(crate) records: SocketAddr,
    pub(crate) keeps_streams: bool,
    /// True if extra lines may have set `X-Real-IP`. The visitor's own header is dropped before them.
    pub(crate) keeps_real_ip: bool,
    /// The operations on the headers of the application's response.
    pub(crate) response_headers: Value,
}

impl ProxyTarget {
    pub(crate) fn build_routes(&self) -> Vec<Value> {
        let reads = json!({"method": ["GET", "HEAD"], "header": {"Content-Length": null}});
        let mut routes = vec![
            json!({"match": [reads], "handle": [self.pass_read()]}),
            json!({"handle": [self.pass_change()]}),
        ];
        if self.keeps_real_ip {
            let unset = json!({"not": [{"header_regexp": {"X-Real-Ip": {"pattern": "."}}}]});
            let set = json!({"handler": "headers", "request": {"set": {"X-Real-Ip": [PEER_ADDRESS]}}});
            routes.insert(0, json!({"match": [unset], "handle": [set]}));
        }
        routes
    }

    fn pass_read(&self) -> Value {
        let resolver = json!({"addresses": [format!("udp/{}", self.records)]});
        let name = format!("{}.invalid.", self.target);
        let mut proxy = self.build_proxy();
        proxy["upstreams"] = json!([]);
        proxy["dynamic_upstreams"] =
            json!({"source": "srv", "name": name, "refresh": RECORD_LIFETIME, "resolver": resolver});
        proxy["transport"]["resolver"] = resolver;
        let again = json!({"handle": [self.ask_gate(AGAIN_PATH), self.build_fresh_proxy()]});
        json!({"handler": "subroute", "routes": [{"handle": [proxy]}], "errors": {"routes": [again]}})
    }

    fn pass_change(&self) -> Value {
        // A failed attempt to connect closes the body, unless that is in memory. Reading it into a variable puts it there
        // in every version of Caddy. The limit of 1 MB is what a client can also occupy with headers.
        let short = json!({"header_regexp": {"Content-Length": {"pattern": "^[0-9]{1,6}$"}}});
        let buffer = json!({"handler": "vars", "body": "{http.request.body}"});
        // Go itself repeats such a request if a kept connection breaks.
        let repeatable = json!([{"header": {"Idempotency-Key": []}}, {"header": {"X-Idempotency-Key": []}}]);
        let routes = json!([
            {"match": [short], "handle": [buffer, self.ask_gate(BUFFERED_PATH)]},
            {"match": [{"not": [short]}], "handle": [self.ask_gate(STREAMED_PATH)]},
            {"match": repeatable, "handle": [self.build_fresh_proxy()]},
            {"handle": [self.build_proxy()]},
        ]);
        let mut unsent = short;
        unsent["expression"] = json!("{http.error.message}.startsWith('dial ')");
        let failure = json!({"handler": "error", "status_code": "{http.error.status_code}", "error": "the instance did not answer"});
        // The limit of `request_body` fails a streamed body, and cuts a buffered one short.
        let too_large = json!([
            {"expression": "{http.error.message}.endsWith('request body too large')"},
            {"expression": "{http.error.message}.contains(' with Body length ')"},
        ]);
        let errors = json!([
            {"match": [unsent], "handle": [self.ask_gate(AGAIN_PATH), self.build_fresh_proxy()]},
            {"match": too_large, "handle": [{"handler": "error", "status_code": 413}]},
            {"handle": [failure]},
        ]);
        json!({"handler": "subroute", "routes": routes, "errors": {"routes": errors}})
    }

    /// After a 200, the next handler runs. Any other answer goes to the visitor.
    fn ask_gate(&self, path: &str) -> Value {
        let remember = json!({"handler": "vars", "backend": "{http.reverse_proxy.header.Backend}"});
        let set = json!({TARGET_HEADER: [self.target], URI_HEADER: ["{http.request.uri}"]});
        let mut gate = pass_to_gate(path);
        gate["headers"]["request"]["set"] = set;
        gate["handle_response"] =
            json!([{"match": {"status_code": [200]}, "routes": [{"handle": [remember]}]}]);
        gate
    }

    fn build_proxy(&self) -> Value {
        let keep_alive = json!({"idle_timeout": IDLE_LIMIT, "max_idle_conns_per_host": 1024});
        let dial_timeout = format!("{}ms", DIAL_LIMIT.as_millis());
        // The proxy always sets the header, because it drops those that a visitor lists in `Connection`.
        let real_ip = if self.keeps_real_ip { "{http.request.header.X-Real-Ip}" } else { PEER_ADDRESS };
        let request = json!({"set": {"X-Real-Ip": [real_ip]}});
        let mut proxy = json!({
            "handler": "reverse_proxy",
            "upstreams": [{"dial": "{http.vars.backend}"}],
            "headers": {"request": request, "response": self.response_headers},
            "transport": {"protocol": "http", "dial_timeout": dial_timeout, "keep_alive": keep_alive},
        });
        if self.keeps_streams {
            proxy["stream_close_delay"] = json!("24h");
        }
        proxy
    }

    fn build_fresh_proxy(&self) -> Value {
        let mut proxy = self.build_proxy();
        proxy["transport"]["keep_alive"] = json!({"enabled": false});
        proxy
    }
}

pub(crate) fn pass_to_gate(path: &str) -> Value {
    json!({
        "handler": "reverse_proxy",
        "upstreams": [{"dial": format!("unix/{GATE_SOCKET}")}],
        // With this method, Caddy leaves the body unread.
        "rewrite": {"method": "GET", "uri": format!("{path}?")},
        "headers": {"request": {"delete": ["Connection", "Upgrade", "Expect", "Cookie", "Authorization"]}},
    })
}
