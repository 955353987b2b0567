//! gRPC over HTTP/2, on any stream: TCP, TLS or a Unix socket. Messages are `prost`'s, and there is
//! no generated code: a server routes calls by their paths, and a client names the path.
//!
//! On the wire, each message has a prefix of five bytes: a compression flag and its length. A
//! response ends with trailers that contain the status; an error before the first message is sent
//! as headers only.

// We don't use `tonic`. It needs `protoc` or generated files, brings `tower`, and boxes each call's
// service, body and future, and the cost of a call is what store benchmarks measure. There is no
// compression, which etcd clients don't request by default.

mod call;
pub mod client;
mod framing;
mod messages;
mod response_body;
mod server;
mod status;
mod timeout;

pub use call::{
    GrpcCall, HttpResponse, MessageLimits, error_response, stream_response, unary,
    unary_spawn_large,
};
pub use framing::{decode, frame};
pub use messages::ClientMessages;
pub use response_body::GrpcResponseBody;
pub use server::{ServerSettings, serve};
pub use status::{Code, GRPC_STATUS, GrpcStatus, code_name};
pub use timeout::call_timeout;
