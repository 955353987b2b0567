//! The requests of `pontoon login LINK`, which come without a session.

use http::{Method, Request, Response};
use hyper::body::Incoming;
use jiff::Timestamp;
use pontoon_admin_types::services::dashboard::{Credentials, LoginRequest, LoginServer};
use pontoon_http::Body;
use pontoon_model::status::Status;
use serde_json::{Value, json};

use super::{
    DashboardClient, DashboardConnection, DashboardServer, OwnRequest, SIGN_IN_BYTES_MAX, read,
};
use crate::login::issue_certificate;
use crate::respond;

pub(super) const LOGIN_PATH: &str = "/login";

impl DashboardServer {
    /// `GET` names the cluster's CA, and `POST` exchanges a link for credentials.
    pub(super) async fn serve_login(
        &self,
        connection: &DashboardConnection,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Status> {
        let answer = match *request.method() {
            Method::GET => {
                json!(LoginServer { product: "pontoon".to_owned(), ca: self.backend.ca() })
            }
            Method::POST => self.redeem(connection, request.into_body()).await?,
            _ => return Err(respond::method_not_allowed(request.method(), LOGIN_PATH)),
        };
        Ok(respond::json(answer.to_string()))
    }

    async fn redeem(
        &self,
        connection: &DashboardConnection,
        body: Incoming,
    ) -> Result<Value, Status> {
        let body = read(body, SIGN_IN_BYTES_MAX).await?;
        let usage = |_| Status::bad_request("the body must be {\"once\": SECRET}");
        let LoginRequest { once } = serde_json::from_slice(&body).map_err(usage)?;
        // Tickets are refused: any session can make them, and would outlast its sign-out.
        let session = self.sessions.use_link(&once).await?;
        (connection.on_signed_in)();

        let (record, ledger) = (&session.record, &session.ledger);
        let client = DashboardClient { grant: &record.grant, address: connection.address };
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
        Ok(json!(Credentials {
            user: record.grant.user.clone(),
            expires: Timestamp::from_second(record.ends).ok(),
            cookie: format!("{}={}", self.cookie_name, ledger.cookie(&session.id)),
            // The command line does not run all day to renew its key.
            session_key: ledger.key_until(&session.id, record.ends),
            certificate,
            certificate_key,
            api_port: self.backend.api_port(),
            managers: managers.iter().map(|(_, address)| address.ip().to_string()).collect(),
        }))
    }
}
