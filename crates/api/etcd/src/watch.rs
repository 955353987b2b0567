//! The Watch service: many watches on one gRPC stream.
//!
//! Watches are only polled for events while the connection has room for a response. If a client
//! does not read, its watches lag, and the store ends them. They are then resumed from the history,
//! so memory is bounded and no event is lost.

mod stream;
mod watcher;

use futures::StreamExt;
use futures::stream::unfold;
use pontoon_grpc::{GrpcCall, HttpResponse, stream_response};

use crate::server::EtcdServer;
use stream::WatchStream;

impl EtcdServer {
    pub(crate) fn watch(self, call: GrpcCall, requires_leader: bool) -> HttpResponse {
        let watch_stream = WatchStream::new(self, call.into_messages(), requires_leader);
        let responses = unfold(Some(watch_stream), |watch_stream| async {
            let mut watch_stream = watch_stream?;
            match watch_stream.next().await {
                Ok(None) => None,
                Ok(Some(response)) => Some((Ok(response), Some(watch_stream))),
                Err(status) => Some((Err(status), None)),
            }
        });
        stream_response(responses.boxed())
    }
}
