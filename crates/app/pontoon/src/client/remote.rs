//! A cluster that a kubeconfig names, with the user's credentials.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderValue, Uri};
use pontoon_dial::tls::{self, Trust};
use pontoon_http::BoxedStream;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Fields that change how a client connects.
const UNSUPPORTED: [&str; 6] =
    ["as", "auth-provider", "exec", "insecure-skip-tls-verify", "proxy-url", "username"];

pub(crate) struct RemoteCluster {
    pub server: Uri,
    /// The header `Authorization`, for a user with a token.
    pub authorization: Option<HeaderValue>,
    name: ServerName<'static>,
    connector: TlsConnector,
}

/// A kubeconfig, and the directory that its paths are relative to.
type ConfigFile = (Value, PathBuf);

impl RemoteCluster {
    /// Reads a context, by default the current one. As for `kubectl`, the first file that has a name
    /// defines it.
    pub(crate) fn open(paths: &[PathBuf], context: Option<&str>) -> anyhow::Result<Self> {
        let files: Vec<ConfigFile> =
            paths.iter().map(|path| read(path)).collect::<Result<_, _>>()?;
        let current = files
            .iter()
            .find_map(|(file, _)| file["current-context"].as_str().filter(|name| !name.is_empty()));
        let context =
            context.or(current).context("it has no current context; name one with --context")?;
        let context = entry(&files, "context", context)?.0;
        let part = |kind: &str| entry(&files, kind, context[kind].as_str().unwrap_or_default());
        let (cluster, user) = (part("cluster")?, part("user")?);

        let is_set = |name: &&str| {
            [cluster.0, user.0].iter().any(|part| !part[name].is_null() && part[name] != false)
        };
        if let Some(name) = UNSUPPORTED.into_iter().find(is_set) {
            bail!(
                "`{name}` is not supported; use a certificate from `pontoon user add`, or a token"
            );
        }

        let server: Uri =
            cluster.0["server"].as_str().unwrap_or_default().parse().context("read `server`")?;
        let host = server
            .host()
            .filter(|_| server.scheme_str() == Some("https"))
            .context("`server` must begin with https://")?;
        let name = cluster.0["tls-server-name"].as_str().unwrap_or(host.trim_matches(['[', ']']));
        let trust = content(cluster, "certificate-authority")?
            .map_or_else(|| Trust::system_and(&[]), |pem| Trust::from_pem(&pem))?;

        let mut config = tls::client_config(trust)?;
        if let Some((chain, key)) =
            content(user, "client-certificate")?.zip(content(user, "client-key")?)
        {
            let chain = CertificateDer::pem_slice_iter(&chain)
                .collect::<Result<_, _>>()
                .context("read the certificate")?;
            let key = PrivateKeyDer::from_pem_slice(&key).context("read the key")?;
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(
                CertifiedKey::from_der(chain, key, &tls::provider())?,
            ));
        }

        let of_file =
            content(user, "tokenFile")?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let token = user.0["token"].as_str().map(str::to_owned).or(of_file);
        let authorization =
            token.map(|token| format!("Bearer {}", token.trim()).parse()).transpose()?;
        Ok(Self {
            name: name.to_owned().try_into()?,
            server,
            authorization,
            connector: Arc::new(config).into(),
        })
    }

    pub(crate) async fn connect(&self) -> anyhow::Result<BoxedStream> {
        let host = self.server.host().unwrap_or_default().trim_matches(['[', ']']);
        let connecting = async {
            let stream = TcpStream::connect((host, self.server.port_u16().unwrap_or(443))).await?;
            stream.set_nodelay(true)?;
            self.connector.connect(self.name.clone(), stream).await
        };
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        let stream = stream.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
        Ok(Box::new(stream.with_context(|| format!("reach the cluster at {}", self.server))?))
    }
}

fn read(path: &Path) -> anyhow::Result<ConfigFile> {
    let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    // The parser's error would show the lines around it, which may have a key.
    let file = serde_saphyr::from_str(&text)
        .ok()
        .with_context(|| format!("{} is not valid YAML", path.display()))?;
    Ok((file, path.parent().unwrap_or(path).to_owned()))
}

/// The context, cluster or user with this name.
fn entry<'f>(
    files: &'f [ConfigFile],
    kind: &str,
    name: &str,
) -> anyhow::Result<(&'f Value, &'f Path)> {
    let found = files.iter().find_map(|(file, directory)| {
        let item = file[format!("{kind}s")].as_array()?.iter().find(|item| item["name"] == name)?;
        Some((&item[kind], directory.as_path()))
    });
    found.with_context(|| format!("{kind} {name:?} not found"))
}

/// What is in the field `NAME-data`, or in the file that `NAME` names.
fn content((entry, directory): (&Value, &Path), name: &str) -> anyhow::Result<Option<Vec<u8>>> {
    if let Some(data) = entry[format!("{name}-data")].as_str() {
        return STANDARD
            .decode(data.trim())
            .map(Some)
            .with_context(|| format!("decode `{name}-data`"));
    }
    let path = entry[name].as_str().map(|path| directory.join(path));
    path.map(|path| std::fs::read(&path).with_context(|| format!("read {}", path.display())))
        .transpose()
}
