//! The limits of etcd's messages and connections.

use std::time::Duration;

use pontoon_grpc::{MessageLimits, ServerSettings};
use pontoon_http::server::{ConnectionLimits, Http2Limits};
use pontoon_store::RESPONSE_MAX;

/// The maximum size of a request: etcd's default (`--max-request-bytes`).
pub(crate) const REQUEST_MAX: usize = 1536 * 1024;

/// Like etcd, this allows for overhead beyond [`REQUEST_MAX`].
pub(crate) const MESSAGES: MessageLimits =
    MessageLimits { receive_max: REQUEST_MAX + 512 * 1024, send_max: RESPONSE_MAX };

pub(crate) const SERVER: ServerSettings = ServerSettings {
    connection: ConnectionLimits {
        head_timeout: Duration::from_secs(30),
        read_buffer: 16 << 10,
        http2: Some(Http2Limits {
            // Some clients open one stream for each watch.
            max_streams: 8192,
            max_header_bytes: 16 << 10,
            ping_after: Duration::from_secs(30),
            ping_timeout: Duration::from_secs(20),
        }),
    },
    messages: MESSAGES,
    stream_window: 1 << 20,
    connection_window: 4 << 20,
    send_buffer: 256 << 10,
};
