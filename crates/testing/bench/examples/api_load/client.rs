//! Connections to the server.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

pub(crate) const JSON: &str = "application/json";

pub(crate) type Res<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The server, and the certificates for it.
pub(crate) struct LoadedServer {
    address: SocketAddr,
    tls: TlsConnector,
}

impl LoadedServer {
    pub(crate) fn new(address: &str, credentials: &Path) -> Res<LoadedServer> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_file_iter(credentials.join("ca.pem"))? {
            roots.add(certificate?)?;
        }
        let certificates = CertificateDer::pem_file_iter(credentials.join("cert.pem"))?;
        let certificates = certificates.collect::<Result<Vec<_>, _>>()?;
        let key = PrivateKeyDer::from_pem_file(credentials.join("key.pem"))?;
        let mut config = ClientConfig::builder_with_provider(pontoon_dial::tls::provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(certificates, key)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(LoadedServer { address: address.parse()?, tls: TlsConnector::from(Arc::new(config)) })
    }

    pub(crate) async fn connect(&self) -> Res<LoadClient> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let stream = self.tls.connect(ServerName::from(self.address.ip()), stream).await?;
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(LoadClient { sender, server: self.address })
    }
}

/// A connection.
pub(crate) struct LoadClient {
    sender: SendRequest<Full<Bytes>>,
    server: SocketAddr,
}

impl LoadClient {
    /// Sends a request, whose body is not sent if it is null. Returns the head of the response.
    pub(crate) async fn open(
        &mut self,
        method: Method,
        path: &str,
        content_type: &str,
        body: &Value,
    ) -> Res<Response<Incoming>> {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let request = Request::builder()
            .method(method)
            .uri(format!("https://{}{path}", self.server))
            .header("accept", JSON)
            .header("content-type", content_type)
            .body(Full::new(body))?;
        self.sender.ready().await?;
        Ok(self.sender.send_request(request).await?)
    }

    /// Sends a request, and returns the response when all of it has arrived.
    pub(crate) async fn send(
        &mut self,
        method: Method,
        path: &str,
        content_type: &str,
        body: &Value,
    ) -> Res<(StatusCode, Bytes)> {
        let response = self.open(method, path, content_type, body).await?;
        let status = response.status();
        Ok((status, response.into_body().collect().await?.to_bytes()))
    }

    /// Sends a request that must succeed.
    pub(crate) async fn change(
        &mut self,
        method: Method,
        path: &str,
        content_type: &str,
        body: &Value,
    ) -> Res<()> {
        let (status, response) = self.send(method, path, content_type, body).await?;
        if status.is_success() {
            return Ok(());
        }
        Err(format!("{path}: {status}: {}", String::from_utf8_lossy(&response)).into())
    }
}
