//! The part of Caddy's configuration that passes a request to the hop. A request takes exactly one of these proxies.

use serde_json::{Value, json};

use crate::hop::{
    CHAIN_HEADER, CLOSING_HEADER, FAILURE_HEADER, GRPC_SOCKET, HTTP_SOCKET, HopProtocol, QUERY_HEADER,
    TARGET_HEADER,
};
use crate::routing::RequestTarget;

/// The variable that keeps the `X-Forwarded-For` with which a request arrived.
pub(crate) const CHAIN_VARIABLE: &str = "forwarded_chain";

pub(crate) struct HopProxy<'a> {
    pub(crate) target: RequestTarget<'a>,
    pub(crate) keeps_streams: bool,
    pub(crate) passes_chain: bool,
    /// True if the service's lines have `handle_errors`, which then also gets the hop's own 502 and 504.
    pub(crate) raises_errors: bool,
    /// True if those lines pass an error on to a proxy. A connection to the hop that is opened late could then lead there.
    pub(crate) precedes_proxy: bool,
}

impl HopProxy<'_> {
    pub(crate) fn build_routes(&self) -> Vec<Value> {
        // gRPC-Web has another type, and is ordinary HTTP.
        let types = ["application/grpc", "application/grpc+*", "application/grpc;*"];
        let is_grpc = json!({"header": {"Content-Type": types}, "method": ["POST"]});
        vec![
            json!({"match": [is_grpc], "handle": [self.build_proxy(HopProtocol::Grpc)]}),
            json!({"handle": [self.build_proxy(HopProtocol::Http)]}),
        ]
    }

    pub(crate) fn build_proxy(&self, protocol: HopProtocol) -> Value {
        let mut request =
            json!({TARGET_HEADER: [self.target.to_string()], QUERY_HEADER: ["{http.request.uri.query}"]});
        if matches!(self.target, RequestTarget::Service { .. }) {
            // The service's lines may have set this header, and Caddy drops those that a visitor lists in `Connection`.
            request["X-Real-Ip"] = json!(["{http.request.header.X-Real-Ip}"]);
        }
        if self.passes_chain {
            request[CHAIN_HEADER] = json!([format!("{{http.vars.{CHAIN_VARIABLE}}}")]);
        }
        let closing = json!({
            "require": {"headers": {CLOSING_HEADER: ["1"]}},
            "set": {"Connection": ["close"]},
            "delete": [CLOSING_HEADER],
        });
        let (socket, mut transport) = match protocol {
            HopProtocol::Http => {
                // Without this header, hyper would drop the trailers of an answer.
                request["Te"] = json!(["trailers"]);
                let keep_alive = json!({"enabled": !self.precedes_proxy, "max_idle_conns_per_host": 1024, "idle_timeout": "30s"});
                // Caddy asks the visitor for an announced body only once the hop has asked for it.
                (
                    HTTP_SOCKET,
                    json!({"protocol": "http", "keep_alive": keep_alive, "expect_continue_timeout": "2m"}),
                )
            }
            HopProtocol::Grpc => (GRPC_SOCKET, json!({"protocol": "http", "versions": ["h2c", "2"]})),
        };
        // Go would ask for gzip on behalf of a visitor who has not, and unpack the answer.
        transport["compression"] = json!(false);
        let mut proxy = json!({
            "handler": "reverse_proxy",
            "upstreams": [{"dial": format!("unix/{socket}")}],
            "headers": {"request": {"set": request}, "response": closing},
            "rewrite": {"uri": "?"},
            "transport": transport,
        });
        if self.keeps_streams {
            proxy["stream_close_delay"] = json!("24h");
        }
        if self.raises_errors {
            let raise = |status: u16| {
                let failure = json!({"status_code": [status], "headers": {FAILURE_HEADER: ["1"]}});
                json!({"match": failure, "routes": [{"handle": [{"handler": "error", "status_code": status}]}]})
            };
            proxy["handle_response"] = json!([raise(502), raise(504)]);
        }
        proxy
    }

    /// The same routes as one handler, behind a service's own lines. Their `request_body` fails a body that is too large.
    pub(crate) fn build_handler(&self) -> Value {
        let too_large = json!({"expression": "{http.error.message}.endsWith('request body too large')"});
        let errors = json!([
            {"match": [too_large], "handle": [{"handler": "error", "status_code": 413}]},
            {"handle": [{"handler": "error", "status_code": "{http.error.status_code}", "error": "the request has failed"}]},
        ]);
        json!({"handler": "subroute", "routes": self.build_routes(), "errors": {"routes": errors}})
    }
}
