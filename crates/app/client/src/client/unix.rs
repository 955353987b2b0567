//! This computer, on Linux and macOS.

use std::io;
use std::path::Path;

use pontoon_http::BoxedStream;

pub(crate) async fn connect_socket(path: &Path) -> io::Result<BoxedStream> {
    Ok(Box::new(tokio::net::UnixStream::connect(path).await?))
}

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

pub(crate) fn user_name() -> String {
    std::env::var("USER").unwrap_or_default()
}

pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
