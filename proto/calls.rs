//! The rules for each public API call, generated from the options in the `.proto` files, and the sending and
//! receiving of a [`Change`].

use prost::Message;
use prost::bytes::BufMut;
use quorate_model::access::Act;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic::codegen::StdError;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Response, Status};
use tonic_prost::ProstDecoder;

use crate::planned_change::Change;
use crate::{RestField, WriteOptions, WriteResponse};

/// One call of the public API. `CallRules` in `quorate.proto` describes the fields.
#[derive(Debug)]
pub struct Call {
    /// `SERVICE/METHOD`.
    pub name: &'static str,
    /// The act, which decides the role that a caller needs.
    pub act: Act,
    /// The REST routes, each as an HTTP method and a path.
    pub rest: &'static [&'static str],
    /// How a dry run is made, if the call has one.
    pub dry_run: Option<DryRun>,
    /// True if the work continues after the answer, although the answer names no operation.
    pub continues: bool,
}

/// How the dry run of a write is made.
#[derive(Debug, Clone, Copy)]
pub enum DryRun {
    /// By `PlanChanges`, with the request in this field of `PlannedChange`.
    Change(&'static str),
    /// By this other call, with the same request.
    Call(&'static str),
}

macro_rules! tables {
    (calls: $calls:expr, changes: [$(($variant:ident, $name:literal),)*], fields: $fields:expr) => {
        /// Every call of the public API.
        pub static CALLS: &[Call] = &$calls;
        static REST_FIELDS: &[(&str, i32)] = &$fields;

        impl Change {
            /// The write options of the request.
            pub fn options_mut(&mut self) -> &mut Option<WriteOptions> {
                match self {
                    $(Self::$variant(request) => &mut request.options,)*
                }
            }

            /// Makes the call that performs this change.
            pub async fn send<C>(mut self, channel: C, options: WriteOptions) -> Result<Response<WriteResponse>, Status>
            where
                C: GrpcService<Body, ResponseBody: tonic::codegen::Body<Error: Into<StdError>> + Send + 'static>,
            {
                *self.options_mut() = Some(options);
                let (path, bytes) = match self {
                    $(Self::$variant(request) => (concat!("/quorate.v1.", $name), request.encode_to_vec()),)*
                };
                let mut client = Grpc::new(channel);
                client.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))?;
                client.unary(Request::new(bytes), PathAndQuery::from_static(path), EncodedWrite).await
            }
        }
    };
}

/// Defines one handler for each row, which passes its request as a [`Change`] to the given expression. `change_handlers!`
/// supplies the rows of a service:
///
/// `change_handlers!(NodeService, |api, change| submit_change(&*api.0, change));`
///
/// `async_trait` does not look into macros, so the signature is written as that attribute would write it.
#[macro_export]
macro_rules! handlers_of_changes {
    ([$(($function:ident, $request:ident, $variant:ident),)*] |$api:ident, $change:ident| $submit:expr) => {$(
        fn $function<'this: 'future, 'future>(
            &'this self,
            request: ::tonic::Request<$crate::$request>,
        ) -> ::std::pin::Pin<Box<dyn Future<Output = $crate::CallResult<$crate::WriteResponse>> + Send + 'future>>
        where
            Self: 'future,
        {
            let $api = self;
            let $change = $crate::planned_change::Change::$variant(request.into_inner());
            Box::pin($submit)
        }
    )*};
}

include!(concat!(env!("OUT_DIR"), "/calls.rs"));

/// Returns the act of the call with this gRPC path. Only callers who know the cluster's secret may use any other path.
pub fn act_of_call(path: &str) -> Option<Act> {
    if path == "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo" {
        return Some(Act::Look);
    }
    let name = path.strip_prefix("/quorate.v1.")?;
    CALLS.iter().find(|call| call.name == name).map(|call| call.act)
}

/// Returns how REST treats the field with this full name.
pub fn rest_field(full_name: &str) -> RestField {
    let row = REST_FIELDS.iter().find(|(name, _)| *name == full_name);
    row.and_then(|(_, number)| RestField::try_from(*number).ok()).unwrap_or_default()
}

/// Sends a request that is already encoded, so that tonic's client is compiled once for all changes.
struct EncodedWrite;

impl Codec for EncodedWrite {
    type Encode = Vec<u8>;
    type Decode = WriteResponse;
    type Encoder = Self;
    type Decoder = ProstDecoder<WriteResponse>;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::default())
    }
}

impl Encoder for EncodedWrite {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, bytes: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_is_no_call_has_no_act() {
        assert_eq!(act_of_call("/quorate.v1.NodeService/DrainNode"), Some(Act::MoveWork));
        for path in [
            "NodeService/DrainNode",
            "/quorate.v1.NodeService/Drain",
            "/quorate.cluster.v1.NodeService/DrainNode",
        ] {
            assert_eq!(act_of_call(path), None, "{path}");
        }
    }

    #[test]
    fn every_dry_run_names_a_call_that_exists() {
        let named = CALLS
            .iter()
            .filter_map(|call| if let Some(DryRun::Call(name)) = call.dry_run { Some(name) } else { None });
        let named: Vec<&str> = named.collect();
        assert!(!named.is_empty());
        for name in named {
            assert!(CALLS.iter().any(|call| call.name == name && call.rest.is_empty()), "{name}");
        }
    }
}
