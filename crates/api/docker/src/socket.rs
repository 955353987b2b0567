//! Serves the connection of a client to the node's socket.

mod head_first;

use std::io;

use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_audit::RequestAudit;
use pontoon_cluster::listen;
use pontoon_grpc::GrpcCall;
use pontoon_http::Body;
use tokio::net::UnixStream;

use crate::build::buildkit;
use crate::server::DockerServer;
use head_first::{HeadFirst, StreamNotice, StreamRequest};

/// Handles the requests of a client until it disconnects.
pub fn serve_client(server: DockerServer, stream: UnixStream) -> BoxFuture<'static, ()> {
    let notice = StreamNotice::default();
    Box::pin(listen::serve_http(HeadFirst::new(stream, notice.clone()), move |request| {
        handle(server.clone(), notice.request(&request), request)
    }))
}

/// Handles a request, and writes it to the audit log.
async fn handle(
    server: DockerServer,
    stream: Option<StreamRequest>,
    request: Request<Incoming>,
) -> Response<Body> {
    if request.uri().path().starts_with("/moby.buildkit.") {
        let response =
            buildkit::handle(server, GrpcCall::new(request, buildkit::MESSAGE_LIMITS)).await;
        return response.map(|body| body.map_err(io::Error::other).boxed_unsync());
    }

    let audit = RequestAudit::begin_docker(&request);
    let request = request.map(|body| body.map_err(io::Error::other).boxed_unsync());
    let response = audit.finish(server.handle(request).await);
    if let Some(stream) = stream {
        stream.answer(&response);
    }
    response
}
