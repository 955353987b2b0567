//! `GET /events`: past events, then those that follow.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use jiff::Timestamp;
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::events::DockerEvent;
use pontoon_docker_types::filters::Filters;
use pontoon_engine::events::without_tag;
use pontoon_http::Body;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::{Instant, sleep_until};

use crate::server::DockerServer;

/// The filters. Some are types of objects, with the name or ID of one.
const FILTERS: &[&str] = &[
    "config",
    "container",
    "daemon",
    "event",
    "image",
    "label",
    "network",
    "node",
    "plugin",
    "scope",
    "secret",
    "service",
    "type",
    "volume",
];
/// The types of objects that are filters.
const KINDS: [&str; 8] =
    ["config", "container", "network", "node", "plugin", "secret", "service", "volume"];
/// Actions that continue with details, such as `health_status: healthy`.
const DETAILED_ACTIONS: [&str; 3] = ["exec_create", "exec_start", "health_status"];
const NANOSECONDS: i64 = 1_000_000_000;

pub(super) fn stream(server: &DockerServer, call: &DockerCall) -> DockerResult<Response<Body>> {
    let filters = Filters::parse(call.parameter("filters"), FILTERS)?;
    let [since, until] = [moment(call, "since")?, moment(call, "until")?];
    let (past, next) = server.engine.events.subscribe();
    // Without a time there are only new events.
    let has_time = since.or(until).is_some();
    let is_wanted = |event: &Arc<DockerEvent>| {
        let at = event.nanoseconds();
        has_time && since.is_none_or(|since| at >= since) && until.is_none_or(|until| at <= until)
    };
    let past = past.into_iter().filter(is_wanted).filter(|event| matches(event, &filters));
    let past: Vec<Arc<DockerEvent>> = past.collect();
    let now = i64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(i64::MAX);
    let left = until.map(|until| u64::try_from(until.saturating_sub(now)).unwrap_or(0));
    let end = left.map(|left| Instant::now() + Duration::from_nanos(left));
    let events = EventStream { past: past.into_iter(), next, filters, end };
    let mut response = Response::new(StreamBody::new(events.frames()).boxed_unsync());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

/// A parameter with a time, in nanoseconds: `SECONDS`, or `SECONDS.FRACTION`. Clients convert dates
/// and durations themselves.
pub(crate) fn moment(call: &DockerCall, name: &str) -> DockerResult<Option<i64>> {
    let Some(text) = call.parameter(name) else { return Ok(None) };
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let nanoseconds = || {
        let digits: String = fraction.chars().chain("000000000".chars()).take(9).collect();
        let seconds: i64 = seconds.parse().ok()?;
        seconds.checked_mul(NANOSECONDS)?.checked_add(digits.parse::<u32>().ok()?.into())
    };
    nanoseconds().map(Some).ok_or_else(|| {
        DockerError::bad_request(format!("{name}: {text:?} is not a time in seconds since 1970"))
    })
}

/// Whether an event matches all filters.
fn matches(event: &DockerEvent, filters: &Filters) -> bool {
    let (action, actor) = (event.action.as_str(), &event.actor);
    let (id, name) = (actor.id.as_str(), actor.attributes.get("name").map(String::as_str));
    let is_object =
        |wanted: &str| id.starts_with(wanted) || name.is_some_and(|name| name.starts_with(wanted));
    let is_action = |wanted: &str| {
        wanted == action
            || (DETAILED_ACTIONS.contains(&wanted)
                && action.strip_prefix(wanted).is_some_and(|rest| rest.starts_with(':')))
    };
    let image = if event.kind == "image" {
        name
    } else {
        actor.attributes.get("image").map(String::as_str)
    };
    let is_image = |wanted: &str| {
        [Some(id), image]
            .into_iter()
            .flatten()
            .any(|image| image == wanted || without_tag(image) == wanted)
    };
    filters.any("event", is_action)
        && filters.any("type", |kind| kind == event.kind)
        && filters.any("scope", |scope| scope == event.scope)
        && filters.any("image", is_image)
        && filters.labels("label", &actor.attributes)
        // No event is about the daemon.
        && filters.any("daemon", |_| event.kind == "daemon")
        && KINDS.iter().all(|kind| filters.any(kind, |wanted| *kind == event.kind && is_object(wanted)))
}

/// Records that the unused objects of a kind were removed, which has freed so many bytes.
pub(crate) fn record_prune(server: &DockerServer, kind: &'static str, bytes: u64) {
    let attributes = [("reclaimed".to_owned(), bytes.to_string())].into();
    server.engine.events.record(DockerEvent::local(kind, "prune", "", attributes));
}

struct EventStream {
    past: std::vec::IntoIter<Arc<DockerEvent>>,
    next: broadcast::Receiver<Arc<DockerEvent>>,
    filters: Filters,
    /// When the stream ends; `None` if it does not.
    end: Option<Instant>,
}

impl EventStream {
    /// The events as lines of JSON.
    fn frames(self) -> impl Stream<Item = io::Result<Frame<Bytes>>> + Send {
        futures::stream::unfold(self, |mut events| async move {
            let event = events.next().await?;
            let mut line = serde_json::to_vec(&*event).ok()?;
            line.push(b'\n');
            Some((Ok(Frame::data(Bytes::from(line))), events))
        })
    }

    async fn next(&mut self) -> Option<Arc<DockerEvent>> {
        if let Some(event) = self.past.next() {
            return Some(event);
        }
        loop {
            let end = self.end;
            let is_over = async {
                match end {
                    Some(end) => sleep_until(end).await,
                    None => std::future::pending().await,
                }
            };
            let received = tokio::select! {
                biased;
                () = is_over => return None,
                received = self.next.recv() => received,
            };
            match received {
                Ok(event) if matches(&event, &self.filters) => return Some(event),
                Ok(_) => {}
                Err(RecvError::Lagged(lost)) => {
                    tracing::debug!(lost, "a client reads events too slowly");
                }
                Err(RecvError::Closed) => return None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn event(
        kind: &'static str,
        action: &str,
        id: &str,
        attributes: &[(&str, &str)],
    ) -> DockerEvent {
        let attributes: BTreeMap<String, String> =
            attributes.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        DockerEvent::local(kind, action, id, attributes)
    }

    #[test]
    fn filters_select_events_as_in_docker() {
        let attributes =
            [("name", "web.1"), ("image", "registry:5000/nginx:1@sha256:0"), ("tier", "a")];
        let started = event("container", "start", "c0ffee", &attributes);
        let healthy = event("container", "health_status: healthy", "c0ffee", &attributes);
        let pulled = event("image", "pull", "nginx:1", &[("name", "nginx")]);
        for (filters, expected) in [
            ("{}", [true, true, true]),
            (r#"{"type": ["container"]}"#, [true, true, false]),
            (r#"{"event": ["start", "pull"]}"#, [true, false, true]),
            (r#"{"event": ["health_status"]}"#, [false, true, false]),
            (r#"{"container": ["c0f"]}"#, [true, true, false]),
            (r#"{"container": ["web"], "event": ["start"]}"#, [true, false, false]),
            (r#"{"service": ["web"]}"#, [false, false, false]),
            (r#"{"image": ["registry:5000/nginx"]}"#, [true, true, false]),
            (r#"{"image": ["nginx"]}"#, [false, false, true]),
            (r#"{"label": ["tier=a"]}"#, [true, true, false]),
            (r#"{"scope": ["swarm"]}"#, [false, false, false]),
        ] {
            let parsed = Filters::parse(Some(filters), FILTERS).unwrap();
            let found = [&started, &healthy, &pulled].map(|event| matches(event, &parsed));
            assert_eq!(found, expected, "{filters}");
        }
    }
}
