//! The HTTP [`client`], and what the HTTP servers of all APIs share: connections with timeouts and
//! limits, queries, percent-encoding, and the owner of a connection on loopback.

mod body;
pub mod client;
mod connection;
mod frames;
mod linger;
#[cfg(target_os = "linux")]
mod loopback;
pub mod nested;
#[cfg(target_os = "linux")]
mod node_proxy;
pub mod percent;
mod query;
pub mod server;
pub mod site_check;

use tokio::io::{AsyncRead, AsyncWrite};

pub use body::{Body, full};
pub use connection::{HttpConnection, NewRequests, in_own_task};
#[cfg(target_os = "linux")]
pub use loopback::LoopbackConnection;
#[cfg(target_os = "linux")]
pub use node_proxy::NodeProxy;
pub use query::UrlQuery;

/// A byte stream in both directions.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// The one type of stream that clients and servers work on.
pub type BoxedStream = Box<dyn ByteStream>;
