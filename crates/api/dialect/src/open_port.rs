//! A port that a dialect opens before the member starts, and serves afterwards.

use std::net::SocketAddr;

use parking_lot::Mutex;
use pontoon_cluster::listen::{self, ListenError};
use tokio::net::TcpListener;

/// An open port that is not served yet.
pub struct OpenPort(Mutex<Option<TcpListener>>);

impl OpenPort {
    /// Opens the port.
    ///
    /// # Errors
    /// When it is taken or may not be opened.
    pub async fn open(address: SocketAddr) -> Result<Self, ListenError> {
        Ok(Self(Mutex::new(Some(listen::bind(address).await?))))
    }

    /// The listener; `None` from the second call on.
    pub fn take(&self) -> Option<TcpListener> {
        self.0.lock().take()
    }
}
