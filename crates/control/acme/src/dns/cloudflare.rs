//! The records of DNS-01 in a zone at Cloudflare, through version 4 of its API.

use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{Method, Request, StatusCode};
use instant_acme::BodyWrapper;
use pontoon_acme_state::config::{CloudflareLogin, Config};
use pontoon_acme_state::failure::Failure;
use pontoon_egress::status_may_pass;
use pontoon_http::percent::encode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::TxtRecord;
use crate::transport::{Answer, Transport};

/// The shortest time to live that all plans allow, in seconds.
const TTL: u32 = 60;
const RIGHTS: &str = "the token needs the permissions Zone:Read and DNS:Edit for the zone";

pub(crate) struct Cloudflare<'a> {
    url: &'a str,
    token: &'a str,
    transport: Transport,
}

#[derive(Deserialize)]
struct Zone {
    id: String,
    name: String,
}

#[derive(Deserialize)]
struct DnsRecord {
    id: String,
    name: String,
    content: String,
}

impl<'a> Cloudflare<'a> {
    pub(crate) async fn connect(url: &'a str, login: &'a CloudflareLogin) -> Result<Self, Failure> {
        let (server, server_roots) = (url.to_owned(), login.roots.clone());
        let transport =
            Transport::new(&Config { server, server_roots, ..Config::default() }).await?;
        Ok(Self { url: url.trim_end_matches('/'), token: &login.token, transport })
    }

    /// Fails unless the token can read some zone.
    pub(crate) async fn check_token(&self) -> Result<(), Failure> {
        let zones: Vec<Zone> = self.call(Method::GET, "/zones?status=active", None).await?;
        match zones.is_empty() {
            true => Err(Failure::refused(format!("Cloudflare shows no active zone; {RIGHTS}"))),
            false => Ok(()),
        }
    }

    /// The zone that has this name, and the target of the name's CNAME there.
    pub(super) async fn look_up(
        &self,
        name: &str,
    ) -> Result<Option<(String, Option<String>)>, Failure> {
        let Some(zone) = self.zone_of(name).await? else { return Ok(None) };
        let alias = self.records(&zone, "CNAME", name).await?.pop();
        let absolute = |name: &str| format!("{}.", name.trim_end_matches('.'));
        Ok(Some((absolute(&zone.name), alias.map(|alias| absolute(&alias.content)))))
    }

    pub(super) async fn add(&self, records: &[TxtRecord]) -> Result<(), Failure> {
        for record in records {
            let (zone, copies) = self.copies(record).await?;
            if copies.is_empty() {
                let (name, content) =
                    (record.name.trim_end_matches('.'), format!("\"{}\"", record.text));
                let body = json!({"type": "TXT", "name": name, "content": content, "ttl": TTL});
                self.call::<Value>(Method::POST, &records_path(&zone), Some(body)).await?;
            }
        }
        Ok(())
    }

    /// Finds the records by their content, because the answer with their ids may have been lost.
    pub(super) async fn remove(&self, records: &[TxtRecord]) -> Result<(), Failure> {
        for record in records {
            let (zone, copies) = self.copies(record).await?;
            for copy in copies {
                let path = format!("{}/{}", records_path(&zone), encode(&copy.id));
                self.call::<Value>(Method::DELETE, &path, None).await?;
            }
        }
        Ok(())
    }

    /// A record's zone, and its entries with the record's name and text.
    async fn copies(&self, record: &TxtRecord) -> Result<(Zone, Vec<DnsRecord>), Failure> {
        let gone = || Failure::refused(format!("Cloudflare has no zone {}; {RIGHTS}", record.zone));
        let zone = self.zone_of(&record.zone).await?.ok_or_else(gone)?;
        let mut found = self.records(&zone, "TXT", &record.name).await?;
        found.retain(|entry| entry.content.trim_matches('"') == record.text);
        Ok((zone, found))
    }

    /// The active zone with the longest part of this name.
    async fn zone_of(&self, name: &str) -> Result<Option<Zone>, Failure> {
        let mut candidate = name.trim_start_matches("_acme-challenge.").trim_end_matches('.');
        while let Some((_, parent)) = candidate.split_once('.') {
            let path = format!("/zones?status=active&name={}", encode(candidate));
            let zones: Vec<Zone> = self.call(Method::GET, &path, None).await?;
            if let Some(zone) = zones.into_iter().next() {
                return Ok(Some(zone));
            }
            candidate = parent;
        }
        Ok(None)
    }

    async fn records(
        &self,
        zone: &Zone,
        kind: &str,
        name: &str,
    ) -> Result<Vec<DnsRecord>, Failure> {
        let name = name.trim_end_matches('.');
        let path =
            format!("{}?per_page=1000&type={kind}&name={}", records_path(zone), encode(name));
        let mut records: Vec<DnsRecord> = self.call(Method::GET, &path, None).await?;
        records.retain(|record| record.name.eq_ignore_ascii_case(name));
        Ok(records)
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<T, Failure> {
        let body = body.map(|body| BodyWrapper::from(body.to_string().into_bytes()));
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.url))
            .header(AUTHORIZATION, format!("Bearer {}", self.token))
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, "pontoon")
            .body(body.unwrap_or_default());
        let request =
            request.map_err(|error| Failure::refused(format!("cannot ask Cloudflare: {error}")))?;

        let answer = self.transport.send(request).await;
        result_of(
            &answer.map_err(|why| Failure::unavailable(format!("cannot ask Cloudflare: {why}")))?,
        )
    }
}

fn records_path(zone: &Zone) -> String {
    format!("/zones/{}/dns_records", encode(&zone.id))
}

/// Unpacks an answer. After any failure the order goes on, so that none counts at the CA.
fn result_of<T: DeserializeOwned>(answer: &Answer) -> Result<T, Failure> {
    let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    if answer.status.is_success() && body.is_object() && body["success"] != false {
        let unreadable = |error| Failure::unavailable(format!("read Cloudflare's answer: {error}"));
        return T::deserialize(&body["result"]).map_err(unreadable);
    }

    let errors = body["errors"].as_array().into_iter().flatten();
    let mut parts = vec![format!("Cloudflare answers {}", answer.status)];
    parts.extend(errors.filter_map(|error| Some(error["message"].as_str()?.to_owned())));
    if answer.status != StatusCode::OK && !status_may_pass(answer.status) {
        parts.push(RIGHTS.to_owned());
    }
    Err(Failure { retry_after: answer.retry_after, ..Failure::unavailable(parts.join("; ")) })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_answer_has_a_result_or_says_why_not() {
        let retry_after = Some(Duration::from_secs(9));
        let read = |status: u16, body: &'static str| {
            let (status, body) = (status.try_into().unwrap(), body.into());
            result_of::<Value>(&Answer { status, body, retry_after, ..Answer::default() })
        };
        let refusal = r#"{"success": false, "errors": [{"code": 10000, "message": "denied"}]}"#;

        assert_eq!(read(200, r#"{"result": {"id": "a"}}"#).unwrap()["id"], "a");
        assert!(read(200, refusal).is_err() && read(200, "<html>").is_err());
        assert!(read(403, refusal).unwrap_err().message.ends_with(&format!("denied; {RIGHTS}")));
        let limited = read(429, refusal).unwrap_err();
        assert!(limited.message.ends_with("denied") && limited.retry_after == retry_after);
    }
}
