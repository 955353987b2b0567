//! gRPC on the Unix sockets of plugins. The address of a socket has 108 bytes at most, and a
//! kubelet's directory can lie deep. So sockets are reached through a file descriptor.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use pontoon_grpc::client::{ClientSettings, GrpcClient, GrpcError, call_once};
use pontoon_grpc::{MessageLimits, ServerSettings};
use pontoon_http::BoxedStream;
use pontoon_http::client::http2::Http2Settings;
use pontoon_http::server::{ConnectionLimits, Http2Limits};
use pontoon_tree::path_of;
use prost::Message;
use rustix::fs::{Mode, OFlags};
use tokio::net::{UnixListener, UnixStream};

/// The maximum size of a message, which is grpc-go's default.
const MESSAGE_MAX: usize = 4 << 20;
const WINDOW: u32 = 1 << 16;
const IDLE: Duration = Duration::from_secs(60);

/// The settings of a server on such a socket.
pub const SERVER: ServerSettings = ServerSettings {
    connection: ConnectionLimits {
        head_timeout: IDLE,
        read_buffer: 8192,
        http2: Some(Http2Limits {
            max_streams: 64,
            max_header_bytes: 16 << 10,
            ping_after: IDLE,
            ping_timeout: IDLE,
        }),
    },
    messages: MessageLimits { receive_max: MESSAGE_MAX, send_max: MESSAGE_MAX },
    stream_window: WINDOW,
    connection_window: WINDOW,
    send_buffer: 1 << 16,
};

/// Opens a connection that lasts, as streams need it.
///
/// # Errors
/// If nobody listens at the socket.
pub async fn connect(socket: &Path) -> Result<GrpcClient, GrpcError> {
    GrpcClient::new(dial(socket).await?, client_settings()).await
}

/// Makes one call on a connection of its own, so a plugin that has restarted gets the next one.
///
/// # Errors
/// If the plugin returns an error, or none in time. The call may then be under way still.
pub async fn call<Resp: Message + Default>(
    socket: &Path,
    path: &str,
    request: &impl Message,
    timeout: Duration,
) -> Result<Resp, GrpcError> {
    let call = async { call_once(dial(socket).await?, client_settings(), path, request).await };
    let silent = |_| GrpcError::Transport(format!("no answer in {} s", timeout.as_secs()));
    tokio::time::timeout(timeout, Box::pin(call)).await.map_err(silent)?
}

/// Opens a socket, in the place of an earlier one.
///
/// # Errors
/// If its directory is missing, or cannot be written.
pub fn listen(socket: &Path) -> io::Result<UnixListener> {
    let (Some(directory), Some(name)) = (socket.parent(), socket.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let directory = open(directory)?;

    match std::fs::remove_file(socket) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => UnixListener::bind(path_of(&directory).join(name)),
    }
}

async fn dial(socket: &Path) -> Result<BoxedStream, GrpcError> {
    let failed = |error| GrpcError::Transport(format!("connect to {}: {error}", socket.display()));
    let file = open(socket).map_err(failed)?;
    Ok(Box::new(UnixStream::connect(path_of(&file)).await.map_err(failed)?))
}

fn open(path: &Path) -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)
}

fn client_settings() -> ClientSettings {
    ClientSettings {
        base: "http://localhost".to_owned(),
        user_agent: "pontoon",
        response_max: MESSAGE_MAX,
        http2: Http2Settings { stream_window: WINDOW, connection_window: WINDOW, keep_alive: None },
    }
}
