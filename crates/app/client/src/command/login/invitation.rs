//! A login with the link of an invitation, whose secret ends with the digest of the cluster's CA.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::HOST;
use http::{Method, Uri};
use pontoon_admin_types::services::dashboard::{Credentials, LoginRequest, LoginServer};
use pontoon_dial::tls::{self, Trust};
use pontoon_http::{BoxedStream, client, full};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::client::kubeconfig::ClusterContext;
use crate::client::login::{ANY_MANAGER, DashboardSession, LOGIN_PATH, Login};
use crate::client::route::{CONNECT_TIMEOUT, connect_tcp, host_of, server_url, within};
use crate::client::{error_for_status, request};

/// The characters of a secret's random part, and of the digest after it.
const RANDOM_LENGTH: usize = 22;
const DIGEST_LENGTH: usize = 43;
const ANSWER_BYTES_MAX: usize = 64 << 10;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

struct Invitation<'l> {
    /// `https://HOST[:PORT]`
    origin: &'l str,
    url: Uri,
    secret: &'l str,
}

/// Uses up an invitation. Its secret goes only to a verified server.
pub(super) async fn redeem(link: &str) -> anyhow::Result<ClusterContext> {
    let invitation = Invitation::parse(link)?;
    let ca = invitation.fetch_ca().await?;
    let (stream, is_public) = invitation.connect_verified(&ca).await?;

    let body = json!(LoginRequest { once: invitation.secret.to_owned() }).to_string();
    let answer = invitation.ask(stream, Method::POST, body).await?;
    let given: Credentials = serde_json::from_value(answer).context("read the manager's answer")?;

    let (url, host) = (invitation.origin.to_owned(), host_of(&invitation.url));
    let login = Login {
        user: given.user,
        expires: given.expires,
        other_servers: given.managers.iter().map(|ip| server_url(ip, given.api_port)).collect(),
        session: Some(DashboardSession {
            url,
            is_public,
            cookie: given.cookie,
            key: given.session_key,
        }),
        ..Login::default()
    };
    Ok(ClusterContext {
        name: host.to_owned(),
        server: server_url(host, given.api_port),
        server_name: Some(ANY_MANAGER.to_owned()),
        ca: Some(ca.into_bytes()),
        certificate: given.certificate.map(String::into_bytes),
        key: given.certificate_key.map(String::into_bytes),
        token: None,
        namespace: None,
        login: Some(login),
    })
}

impl<'l> Invitation<'l> {
    fn parse(link: &'l str) -> anyhow::Result<Self> {
        let usage = "an invitation link looks like https://HOST/ui/#once=SECRET";
        let parts = link.split_once("/ui/#once=").filter(|_| link.starts_with("https://"));
        let (origin, secret) = parts.context(usage)?;
        ensure!(
            secret.is_ascii() && secret.len() == RANDOM_LENGTH + DIGEST_LENGTH,
            "the link is incomplete; copy all of it"
        );
        Ok(Self { origin, url: origin.parse().context(usage)?, secret })
    }

    /// Gets the CA from a server that is not verified yet.
    async fn fetch_ca(&self) -> anyhow::Result<String> {
        let origin = self.origin;
        let stream = self.connect(host_of(&self.url), Trust::Any).await.map_err(|error| {
            anyhow!(
                "could not reach {origin}: {error}. If a firewall blocks that port, serve the \
                 dashboard on port 443 by running `pontoon ui --host NAME` on a manager"
            )
        })?;
        let answer = self.ask(stream, Method::GET, String::new()).await;
        let answer = answer.with_context(|| format!("ask {origin} for its CA"))?;

        let LoginServer { ca, .. } = serde_json::from_value(answer).unwrap_or_default();
        ensure!(
            URL_SAFE_NO_PAD.encode(Sha256::digest(&ca)) == self.secret[RANDOM_LENGTH..],
            "this link doesn't match the CA of {origin}; ask for a new invitation. Either the \
             link is for a different cluster, or the CA was rotated"
        );
        Ok(ca)
    }

    /// Connects to a manager of this CA, or else to a host that a browser would trust. Returns
    /// whether it is the latter.
    async fn connect_verified(&self, ca: &str) -> anyhow::Result<(BoxedStream, bool)> {
        if let Ok(stream) = self.connect(ANY_MANAGER, Trust::from_pem(ca.as_bytes())?).await {
            return Ok((stream, false));
        }

        let connected = self.connect(host_of(&self.url), Trust::system_and(&[])?).await;
        let stream = connected.map_err(|error| {
            anyhow!(
                "could not verify {}: {error}. Your invitation link is still valid, so try again \
                 when `pontoon ingress ls` shows a certificate for this host. If you use a \
                 private CA, set $SSL_CERT_FILE to the CA certificate file",
                self.origin
            )
        })?;
        Ok((stream, true))
    }

    async fn connect(&self, name: &str, trust: Trust) -> std::io::Result<BoxedStream> {
        let stream = connect_tcp(&self.url, CONNECT_TIMEOUT).await?;
        Ok(Box::new(within(CONNECT_TIMEOUT, tls::connect(stream, name, trust, &[])).await?))
    }

    async fn ask(
        &self,
        stream: BoxedStream,
        method: Method,
        body: String,
    ) -> anyhow::Result<Value> {
        let mut request = request(method, LOGIN_PATH, full(body))?;
        request.headers_mut().insert(HOST, self.origin.trim_start_matches("https://").parse()?);

        let asking = async {
            let (response, _connection) = client::send(stream, request).await?;
            let body = error_for_status(response).await?.into_body();
            let bytes = client::read_body(body, ANSWER_BYTES_MAX).await?;
            serde_json::from_slice(&bytes).context("the response is not from Pontoon")
        };
        tokio::time::timeout(ANSWER_TIMEOUT, asking).await.context("wait for the manager")?
    }
}
