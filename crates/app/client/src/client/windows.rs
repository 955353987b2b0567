//! This computer, on Windows, which is never a node.

use std::future::{Ready, ready};
use std::io;
use std::path::Path;

use pontoon_http::BoxedStream;

pub(crate) fn connect_socket(_path: &Path) -> Ready<io::Result<BoxedStream>> {
    ready(Err(io::ErrorKind::Unsupported.into()))
}

pub(crate) fn is_root() -> bool {
    false
}

pub(crate) fn user_name() -> String {
    std::env::var("USERNAME").unwrap_or_default()
}

pub(crate) fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}
