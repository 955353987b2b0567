//! The protocols by which Kubernetes' clients run commands, forward ports and read logs: several
//! channels over one connection. A WebSocket carries them in messages, SPDY/3.1 in streams, and
//! `kubectl port-forward` sends SPDY through a WebSocket. This crate does not know Kubernetes'
//! objects.
//!
//! [`CommandHandshake`] is for `exec` and `attach`, [`ForwardHandshake`] for `port-forward`, and
//! [`FeedHandshake`] for logs and watches. Each accepts the headers of a request and names the
//! response; the caller upgrades the connection and hands it over.
//!
//! [`ByteSocketHandshake`] and [`ByteSocketOffer`] carry Pontoon's own protocols in a WebSocket.
//! [`copy`] is what `pontoon cp` sends through `exec`.
//!
//! Nothing is buffered without a limit: while a reader of a channel is busy, its connection is not
//! read, and TCP makes the client wait.

mod byte_socket;
mod channel;
mod command;
mod connection;
pub mod copy;
mod feed;
mod handshake;
mod port_forward;
mod shared_stream;
mod spdy;
mod terminal_size;
mod websocket;

pub use byte_socket::{ByteSocketHandshake, ByteSocketOffer};
pub use channel::{ChannelReader, ChannelWriter};
pub use command::{CommandClient, CommandHandshake, CommandResult, RequestedStreams};
pub use feed::FeedHandshake;
pub use handshake::{HandshakeError, STREAM_PROTOCOL_VERSION};
pub use port_forward::{ConnectPort, ForwardHandshake};
pub use terminal_size::{TerminalSize, TerminalSizes};

/// How much data is sent in one message or frame.
pub const BLOCK_BYTES: usize = 32 * 1024;
