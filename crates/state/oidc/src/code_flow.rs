//! The authorization code flow with PKCE (RFC 7636). Its state, nonce and challenge are digests of
//! one secret, the verifier, which the browser keeps. So a sign-in that has begun takes no memory,
//! and any manager can finish it.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request};
use pontoon_http::percent::encode;
use serde_json::Value;

use crate::claims::OidcUser;
use crate::error::{OidcError, invalid};
use crate::https;
use crate::provider::{Provider, Published};
use crate::token::{IdToken, digest};

/// One sign-in of a browser.
pub struct CodeFlow<'f> {
    pub provider: &'f Arc<Provider>,
    /// At least 43 random characters of base64 for URLs.
    pub verifier: &'f str,
    /// Where the issuer sends the browser back to.
    pub redirect_uri: &'f str,
}

impl CodeFlow<'_> {
    /// The issuer's page at which the user signs in.
    ///
    /// # Errors
    /// When the issuer is down, or has no such page.
    pub async fn url(&self, now: i64) -> Result<String, OidcError> {
        let (published, settings) = (self.published(now).await?, &self.provider.settings);
        let endpoint = published.discovery.authorization_endpoint.as_deref().unwrap_or_default();
        let has_query = https::parse_url(endpoint).map_err(OidcError::Issuer)?.query().is_some();
        let others = settings.scopes.split([',', ' ']).filter(|s| !["", "openid"].contains(s));
        let scope = Vec::from_iter(["openid"].into_iter().chain(others)).join(" ");
        let query = form(&[
            ("response_type", "code"),
            ("client_id", &settings.client_id),
            ("redirect_uri", self.redirect_uri),
            ("scope", &scope),
            ("state", &self.derive("state")),
            ("nonce", &self.derive("nonce")),
            ("code_challenge", &digest(self.verifier)),
            ("code_challenge_method", "S256"),
        ]);
        Ok(format!("{endpoint}{}{query}", if has_query { '&' } else { '?' }))
    }

    /// The user for whom the issuer has sent the browser back with this code and state. A public
    /// client has no secret.
    ///
    /// # Errors
    /// When they are of another sign-in, the issuer refuses them, or its token is invalid.
    pub async fn finish(
        &self,
        code: &str,
        state: &str,
        client_secret: Option<&str>,
        now: i64,
    ) -> Result<OidcUser, OidcError> {
        if state != self.derive("state") {
            return Err(invalid("this browser tab has not begun this sign-in"));
        }
        let response = self.redeem(code, client_secret, now).await?;
        let token = response["id_token"].as_str().and_then(IdToken::parse);
        let token = token.ok_or_else(|| invalid("the issuer has sent no valid ID token"))?;
        let user = self.provider.verify(&token, now).await?;
        if token.claims.get("nonce").and_then(Value::as_str) != Some(&self.derive("nonce")) {
            return Err(invalid("the token is of another sign-in"));
        }
        Ok(user)
    }

    /// Sends the code to the issuer, and returns its response.
    async fn redeem(&self, code: &str, secret: Option<&str>, now: i64) -> Result<Value, OidcError> {
        let (published, settings) = (self.published(now).await?, &self.provider.settings);
        let methods = published.discovery.token_endpoint_auth_methods_supported.as_ref();
        let takes_basic = methods.is_none_or(|all| all.iter().any(|m| m == "client_secret_basic"));
        let mut request = Request::builder()
            .method(Method::POST)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", self.redirect_uri),
            ("code_verifier", self.verifier),
        ];
        let id = settings.client_id.as_str();
        match secret {
            Some(secret) if takes_basic => {
                let pair = STANDARD.encode(format!("{}:{}", encode(id), encode(secret)));
                request = request.header(AUTHORIZATION, format!("Basic {pair}"));
            }
            Some(secret) => fields.extend([("client_id", id), ("client_secret", secret)]),
            None => fields.push(("client_id", id)),
        }
        let endpoint = published.discovery.token_endpoint.as_deref().unwrap_or_default();
        let sent = https::send(&settings.ca, endpoint, request, form(&fields)).await;
        let (status, response) = sent.map_err(OidcError::Issuer)?;
        match response["error"].as_str() {
            Some(error) => Err(invalid(format!("the issuer has refused the code: {error:.64}"))),
            None if status.is_success() => Ok(response),
            None => Err(OidcError::Issuer(format!("request {endpoint}: {status}"))),
        }
    }

    async fn published(&self, now: i64) -> Result<Arc<Published>, OidcError> {
        let has_endpoints = |Published { discovery, .. }: &Published| {
            discovery.authorization_endpoint.is_some() && discovery.token_endpoint.is_some()
        };
        let published = self.provider.published(now, has_endpoints).await?;
        published.ok_or_else(|| invalid("the issuer offers no sign-in for browsers"))
    }

    fn derive(&self, purpose: &str) -> String {
        digest(&format!("{purpose} {}", self.verifier))
    }
}

fn form(fields: &[(&str, &str)]) -> String {
    let fields = fields.iter().map(|(name, value)| format!("{name}={}", encode(value)));
    Vec::from_iter(fields).join("&")
}
