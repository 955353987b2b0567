//! Wraps [`client`] for tests: failures that no test expects panic.

use std::net::SocketAddr;

use bytes::Bytes;
use pontoon_grpc::client::{GrpcClient, GrpcError, GrpcStream};
use prost::Message;
use tokio::net::TcpStream;

use crate::client;

/// The gRPC status code and the message of a failed call. The code is `broken` if the connection
/// failed.
pub(super) type FailedStatus = (String, String);

/// gRPC status codes, as in [`FailedStatus`].
pub(super) const UNKNOWN: &str = "2";
pub(super) const INVALID_ARGUMENT: &str = "3";
pub(super) const PERMISSION_DENIED: &str = "7";
pub(super) const RESOURCE_EXHAUSTED: &str = "8";
pub(super) const UNAVAILABLE: &str = "14";

fn code_and_message(failure: GrpcError) -> FailedStatus {
    match failure {
        GrpcError::Status { code, message } => (code.to_string(), message),
        failure => ("broken".to_owned(), failure.to_string()),
    }
}

/// A connection to a server of the etcd API.
#[derive(Clone)]
pub(super) struct EtcdTestClient(GrpcClient);

impl EtcdTestClient {
    pub(super) async fn connect(address: SocketAddr) -> EtcdTestClient {
        EtcdTestClient(client::connect(address).await.unwrap())
    }

    /// Connects with this HTTP/2 flow-control window for each call: how many bytes the server may
    /// send before the client has read them.
    pub(super) async fn connect_with_window(address: SocketAddr, window: u32) -> EtcdTestClient {
        let stream = TcpStream::connect(address).await.unwrap();
        EtcdTestClient(client::from_stream(Box::new(stream), window).await.unwrap())
    }

    /// Makes a unary call.
    pub(super) async fn call<Req, Resp>(
        &self,
        path: &str,
        request: &Req,
    ) -> Result<Resp, FailedStatus>
    where
        Req: Message,
        Resp: Message + Default,
    {
        self.0.call(path, request).await.map_err(code_and_message)
    }

    /// Makes a unary call with any request body, even an invalid one.
    pub(super) async fn send(&self, path: &str, body: Bytes) -> Result<Bytes, FailedStatus> {
        let framed = self.0.send(path, body).await.map_err(code_and_message)?;
        // Without the prefix of the first message.
        Ok(framed.slice(framed.len().min(5)..))
    }

    /// Opens a bidirectional stream.
    pub(super) async fn stream(&self, path: &str, first: &impl Message) -> EtcdTestStream {
        EtcdTestStream(self.0.stream(path, first).await)
    }
}

/// A bidirectional stream, or the error with which the server rejected it.
pub(super) struct EtcdTestStream(Result<GrpcStream, GrpcError>);

impl EtcdTestStream {
    pub(super) async fn send(&self, message: &impl Message) {
        self.0.as_ref().unwrap().send(message).await.unwrap();
    }

    /// The next message. At the end of the stream, `Err(None)`; if it fails, `Err` with the
    /// failure.
    pub(super) async fn receive<Resp: Message + Default>(
        &mut self,
    ) -> Result<Resp, Option<FailedStatus>> {
        let message = match &mut self.0 {
            Ok(stream) => stream.receive().await,
            Err(failure) => Err(failure.clone()),
        };
        message.map_err(|failure| Some(code_and_message(failure)))?.ok_or(None)
    }
}
