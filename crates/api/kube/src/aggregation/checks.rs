//! Asks an aggregated server for its discovery again and again, and keeps the condition
//! `Available`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use http::header::{ACCEPT, HOST};
use http::{Method, Request};
use jiff::Timestamp;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{
    APIService, APIServiceCondition,
};
use pontoon_apiserver::Objects;
use pontoon_backoff::Schedule;
use pontoon_http::{client, full};
use pontoon_model::conditions::{self, ConditionExt, ConditionStatus};
use pontoon_model::object::time;
use pontoon_model::resource::API_SERVICES;
use pontoon_model::status::Status;
use pontoon_rbac::Identity;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::client::{Client, Unavailable, set_user};
use super::merge;
use super::remote::{AVAILABLE, Checked, Endpoint};

/// The pause after a check that has passed.
const INTERVAL: Duration = Duration::from_secs(10);
/// The pauses after those that have failed for the same reason. They grow only if a server was
/// asked.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(2), INTERVAL);
/// How often the message of a lasting failure is written. It may differ in each check.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest pause, however often a check is asked for.
const MIN_PAUSE: Duration = Duration::from_millis(250);
/// The time for one answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// One bad pod or lost answer does not make an API unavailable.
const ATTEMPTS: usize = 3;
/// The limit of an answer. Adapters for metrics list thousands of resources.
const MAX_BYTES: usize = 16 << 20;

/// Runs until it is dropped.
pub(super) async fn run(objects: Objects, client: Arc<Client>, checked: Arc<Checked>) {
    let (mut backoff, mut reported_at) = (BACKOFF.start(), Instant::now());
    loop {
        let result = check(&client, &checked).await;
        if objects.store().leadership().borrow().is_me {
            let renews_message = reported_at.elapsed() >= MESSAGE_INTERVAL;
            if renews_message {
                reported_at = Instant::now();
            }
            let reported = report(&objects, &checked.endpoint, &result, renews_message);
            if let Err(status) = reported.boxed().await {
                let name = checked.endpoint.name();
                tracing::debug!(name, error = status.message, "cannot update an APIService");
            }
        }
        sleep(MIN_PAUSE).await;
        if !result.as_ref().is_err_and(|error| error.reason == Unavailable::FAILED) {
            backoff.reset();
        }
        let pause = if result.is_ok() { INTERVAL } else { backoff.next_delay() };
        timeout(pause, checked.wake.notified()).await.ok();
    }
}

async fn check(client: &Client, checked: &Checked) -> Result<(), Unavailable> {
    let endpoint = &checked.endpoint;
    let path = format!("/{}", endpoint.path());
    let mut answer = call(client, endpoint, Method::GET, &path).await;
    for _ in 1..ATTEMPTS {
        if answer.is_err() {
            answer = call(client, endpoint, Method::GET, &path).await;
        }
    }
    let list = answer.inspect_err(|_| checked.findings().is_current = false)?;
    // As in Kubernetes, a server that answers anything is available.
    let resources = merge::resources(endpoint, &list);
    {
        let mut findings = checked.findings();
        findings.is_current = resources.is_some();
        if resources.is_some() {
            findings.resources = resources;
        }
    }
    if let Ok(index) = call(client, endpoint, Method::GET, "/openapi/v3").await {
        checked.findings().schema_url = schema_url(endpoint, &index);
    }
    Ok(())
}

/// The URL of the group version's schema in the server's index, if that leads to the server.
fn schema_url(endpoint: &Endpoint, index: &[u8]) -> Option<String> {
    let (index, path) = (serde_json::from_slice::<Value>(index).ok()?, endpoint.path());
    let url = index["paths"][&path]["serverRelativeURL"].as_str()?;
    (url.split('?').next()?.strip_prefix("/openapi/v3/")? == path).then(|| url.to_owned())
}

/// Sends a request in the manager's own name, and returns the body of a successful response.
pub(super) async fn call(
    client: &Client,
    endpoint: &Endpoint,
    method: Method,
    path: &str,
) -> Result<Bytes, Unavailable> {
    let failed = |why: &dyn std::fmt::Display| Unavailable::failed(why.to_string());
    let getting = async {
        let stream = client.connect(endpoint).await?;
        let request = Request::builder().method(method).uri(path).header(HOST, endpoint.host());
        let request = request.header(ACCEPT, "application/json").body(full(""));
        let mut request = request.map_err(|e| failed(&e))?;
        let identity = Identity::new("system:kube-aggregator", ["system:masters".to_owned()]);
        set_user(request.headers_mut(), &identity).map_err(|status| failed(&status.message))?;
        let (response, _connection) =
            client::send(stream, request).await.map_err(|e| failed(&e))?;
        let code = response.status();
        let body = client::read_body(response.into_body(), MAX_BYTES).await;
        if !code.is_success() {
            let why = body.ok().and_then(|body| message_of(&body)).unwrap_or_default();
            let failure = failed(&format!("bad status {code}{why}"));
            return Err(Unavailable { code: Some(code), ..failure });
        }
        body.map_err(|e| failed(&e))
    };
    let result = timeout(TIMEOUT, getting.boxed()).await;
    let late = |_| Err(failed(&format!("no response within {} s", TIMEOUT.as_secs())));
    result.unwrap_or_else(late).map_err(|mut error| {
        if error.reason == Unavailable::FAILED {
            let url = format!("https://{}:{}{path}", endpoint.host(), endpoint.port);
            error.message = format!("failing or missing response from {url}: {}", error.message);
        }
        error
    })
}

/// A colon and the start of the message, if the body is a `Status` with one.
fn message_of(body: &[u8]) -> Option<String> {
    let status: Value = serde_json::from_slice(body).ok()?;
    Some(format!(": {:.300}", status["message"].as_str()?))
}

/// Writes the result of a check, unless the APIService has got another endpoint meanwhile.
async fn report(
    objects: &Objects,
    endpoint: &Endpoint,
    result: &Result<(), Unavailable>,
    renews_message: bool,
) -> Result<(), Status> {
    let stored = objects.get_local(API_SERVICES, None, &endpoint.name()).await?;
    let typed = stored.typed::<APIService>().ok();
    let Some(typed) = typed.filter(|typed| Endpoint::of(typed).as_ref() == Some(endpoint)) else {
        return Ok(());
    };
    let has_reason = |reason: &str| {
        let mut conditions = typed.status.iter().flat_map(|s| s.conditions.iter().flatten());
        conditions.any(|found| found.is(AVAILABLE) && found.is_false() && found.reason() == reason)
    };
    match result {
        Err(why)
            if why.reason == Unavailable::FAILED && !renews_message && has_reason(why.reason) =>
        {
            Ok(())
        }
        Ok(()) => {
            set_available(objects, typed, ConditionStatus::True, "Passed", "all checks passed")
                .await
        }
        Err(why) => {
            set_available(objects, typed, ConditionStatus::False, why.reason, &why.message).await
        }
    }
}

/// Writes the condition `Available` if it differs, and keeps the others.
pub(super) async fn set_available(
    objects: &Objects,
    mut object: APIService,
    status: ConditionStatus,
    reason: &str,
    message: &str,
) -> Result<(), Status> {
    let all = object.status.get_or_insert_default().conditions.get_or_insert_default();
    let new = APIServiceCondition {
        type_: AVAILABLE.to_owned(),
        status: status.to_string(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(time(Timestamp::now())),
    };
    let new = conditions::keep_transition_time(new, all.iter());
    if conditions::find(all.iter(), AVAILABLE) == Some(&new) {
        return Ok(());
    }

    conditions::replace(all, new);
    objects.update_status_as(&object).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::message_of;

    #[test]
    fn a_refusal_has_the_start_of_the_servers_message() {
        let status = serde_json::json!({"message": "ä".repeat(999)}).to_string();
        assert_eq!(message_of(status.as_bytes()), Some(format!(": {}", "ä".repeat(300))));
        assert_eq!(message_of(b"<html>"), None);
    }
}
