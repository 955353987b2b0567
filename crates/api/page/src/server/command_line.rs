//! The requests of `pontoon login LINK`, which come without a session.

use http::{Method, Request, Response};
use hyper::body::Incoming;
use jiff::Timestamp;
use pontoon_http::Body;
use pontoon_model::status::Status;
use serde_json::{Value, json};

use super::{OwnRequest, PageClient, PageConnection, PageServer, SIGN_IN_BYTES_MAX, read};
use crate::login::issue_certificate;
use crate::respond;

pub(super) const LOGIN_PATH: &str = "/login";

impl PageServer {
    /// `GET` names the cluster's CA, and `POST` exchanges a link for credentials.
    pub(super) async fn serve_login(
        &self,
        connection: &PageConnection,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Status> {
        let answer = match *request.method() {
            Method::GET => json!({"product": "pontoon", "ca": self.backend.ca()}),
            Method::POST => self.redeem(connection, request.into_body()).await?,
            _ => return Err(respond::method_not_allowed(request.method(), LOGIN_PATH)),
        };
        Ok(respond::json(answer.to_string()))
    }

    async fn redeem(&self, connection: &PageConnection, body: Incoming) -> Result<Value, Status> {
        let body = read(body, SIGN_IN_BYTES_MAX).await?;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let usage = || Status::bad_request("the body must be {\"once\": SECRET}");
        // Tickets are refused: any session can make them, and would outlast its sign-out.
        let session = self.sessions.use_link(body["once"].as_str().ok_or_else(usage)?).await?;
        (connection.on_signed_in)();

        let (record, ledger) = (&session.record, &session.ledger);
        let client = PageClient { grant: &record.grant, address: connection.address };
        let done =
            OwnRequest { method: &Method::POST, path: LOGIN_PATH, code: 200, is_read: false };
        self.backend.audit(client, &done);

        // The link is used up, and the session works without a certificate.
        let issued = issue_certificate(self.sessions.store(), &session).await;
        let issued = issued.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to issue a certificate for an invitation");
            None
        });
        let (certificate, certificate_key) = issued.unzip();
        let managers = self.backend.managers(ledger);
        Ok(json!({
            "user": record.grant.user,
            "expires": Timestamp::from_second(record.ends).ok(),
            "cookie": format!("{}={}", self.cookie_name, ledger.cookie(&session.id)),
            // The command line does not run all day to renew its key.
            "sessionKey": ledger.key_until(&session.id, record.ends),
            "certificate": certificate,
            "certificateKey": certificate_key,
            "apiPort": self.backend.api_port(),
            "managers": Vec::from_iter(managers.iter().map(|(_, address)| address.ip())),
        }))
    }
}
