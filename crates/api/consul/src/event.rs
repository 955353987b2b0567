//! `/v1/event/`: user events.
//!
//! Consul broadcasts events by gossip, and each agent keeps those for its node. Here the latest are
//! in the store, in one order for all nodes, and are filtered when they are read.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use pontoon_store::{Compare, DeleteRange, KeyValue, Put, Range, Read, Txn, WatchRequest};
use regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use uuid::Uuid;

use crate::agent::client_services;
use crate::call::ConsulCall;
use crate::catalog::record::ServiceInstance;
use crate::error::ApiError;
use crate::keyspace;
use crate::permission::Permission;
use crate::response::ApiResponse;

/// The number of events that are stored, as in Consul.
const EVENTS_MAX: u64 = 256;
/// The limit on attempts to append an event, which fail after a conflict.
const ATTEMPTS: usize = 1000;
/// The memory limit of a compiled filter.
const FILTER_BYTES: usize = 128 << 10;
/// The limit on cached regular expressions.
const PATTERNS_MAX: usize = 32;

/// An event, as it is stored and in responses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct UserEvent {
    #[serde(rename = "ID")]
    id: Uuid,
    name: String,
    /// In base64; `null` if empty.
    payload: Option<String>,
    /// Regular expressions for the names of nodes and services, and for tags. An empty one matches
    /// everything.
    node_filter: String,
    service_filter: String,
    tag_filter: String,
    /// The version of the event format: always 1.
    version: u64,
    /// The Lamport time, by which events are stored.
    #[serde(rename = "LTime")]
    time: u64,
}

impl UserEvent {
    pub(crate) fn decode(kv: &KeyValue) -> Result<UserEvent, ApiError> {
        let damaged = "the stored event is damaged or from a newer version";
        serde_json::from_slice(&kv.value).map_err(|_| ApiError::failed(damaged))
    }

    /// Whether the event is for a node with these services.
    fn matches_node<'c>(
        &self,
        node: &str,
        mut services: impl Iterator<Item = &'c ServiceInstance>,
        patterns: &mut Patterns,
    ) -> bool {
        if !patterns.matches(&self.node_filter, [node]) {
            return false;
        }
        self.service_filter.is_empty()
            || services.any(|service| {
                let tags = service.tags.iter().map(String::as_str);
                patterns.matches(&self.service_filter, [service.name.as_str()])
                    && (self.tag_filter.is_empty() || patterns.matches(&self.tag_filter, tags))
            })
    }

    /// Consul's index of an event, which is derived from its id.
    fn index(&self) -> u64 {
        let (high, low) = self.id.as_u64_pair();
        high ^ low
    }
}

pub(crate) async fn fire(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let name = call.path_param("Missing name")?;
    call.require(Permission::EventWrite(&name))?;
    let [node, service, tag] = filters(&call)?;
    let mut event = UserEvent {
        id: Uuid::new_v4(),
        name,
        payload: (!call.body.is_empty()).then(|| STANDARD.encode(&call.body)),
        node_filter: node,
        service_filter: service,
        tag_filter: tag,
        version: 1,
        time: 0,
    };
    for _ in 0..ATTEMPTS {
        event.time = next_time(&call).await?;
        if write(&call, &event).await? {
            // As in Consul, the response has no LTime.
            event.time = 0;
            return call.json(&event);
        }
    }
    Err(ApiError::Busy("too many concurrent events; try again".to_owned()))
}

/// The event's filters for nodes, services and tags, in this order.
fn filters(call: &ConsulCall) -> Result<[String; 3], ApiError> {
    let filters = ["node", "service", "tag"].map(|name| (name, call.query.text(name).into_owned()));
    for (name, pattern) in &filters {
        if let Err(error) = compile(pattern) {
            return Err(ApiError::Failed(format!("Invalid {name} filter: {error}")));
        }
    }
    let [(_, node), (_, service), (_, tag)] = filters;
    if !tag.is_empty() && service.is_empty() {
        return Err(ApiError::failed("Cannot provide tag filter without service filter"));
    }
    Ok([node, service, tag])
}

/// The Lamport time for the next event: one more than that of the last.
async fn next_time(call: &ConsulCall) -> Result<u64, ApiError> {
    let range = Range { keys_only: true, ..Range::prefix(keyspace::EVENTS) };
    let response = call.store().range(range, Read::Linearizable).await?;
    let last = response.kvs.last().map(|kv| &kv.key[keyspace::EVENTS.len()..]);
    let last = last.and_then(|digits| std::str::from_utf8(digits).ok());
    let last = last.and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or(0);
    Ok(last + 1)
}

/// Appends an event and deletes the oldest. Returns false if another event has its time already.
async fn write(call: &ConsulCall, event: &UserEvent) -> Result<bool, ApiError> {
    let value = serde_json::to_vec(event);
    let value = value.map_err(|error| ApiError::Failed(format!("write an event: {error}")))?;
    let key = keyspace::event(event.time);
    let mut txn =
        Txn::new().when(Compare::absent(key.clone())).then(Put::new(key, Bytes::from(value)));
    if let Some(oldest_kept) = (event.time + 1).checked_sub(EVENTS_MAX) {
        let end = Some(keyspace::event(oldest_kept));
        txn = txn.then(DeleteRange { end, ..DeleteRange::key(keyspace::EVENTS) });
    }
    Ok(call.commit(txn).await?.succeeded)
}

/// Lists events. Blocks if the client has seen the latest one.
pub(crate) async fn list(call: ConsulCall) -> Result<ApiResponse, ApiError> {
    let options = call.options()?;
    let deadline = Instant::now() + options.wait;
    loop {
        let (events, revision) = matching_events(&call).await?;
        let index = events.last().map_or(1, UserEvent::index);
        // The indexes of events are not ordered, so only equality counts.
        if index != options.index || Instant::now() >= deadline {
            return Ok(call.json(&events)?.with_index(index));
        }
        drop(events);
        let new_events = WatchRequest::prefix(keyspace::EVENTS).from(revision + 1);
        // The revision may have been compacted by now.
        let Ok(mut watch) = call.store().watch(new_events) else { continue };
        // After an event or the timeout, the events are read again.
        if let Ok(None) = tokio::time::timeout_at(deadline, watch.next()).await {
            return Err(ApiError::failed("the store has stopped"));
        }
    }
}

/// The readable events for the node whose agent responds, with the requested name, and the revision
/// of the read.
async fn matching_events(call: &ConsulCall) -> Result<(Vec<UserEvent>, u64), ApiError> {
    let response = call.store().range(Range::prefix(keyspace::EVENTS), Read::Local).await?;
    let (catalog, _) = call.server.catalog(Read::Local).await?;
    let (name, mut patterns) = (call.query.text("name"), Patterns::default());
    let mut events = Vec::with_capacity(response.kvs.len());
    for kv in &response.kvs {
        let event = UserEvent::decode(kv)?;
        let is_requested = name.is_empty() || event.name == name;
        if is_requested
            && call.authz.allows(Permission::EventRead(&event.name))
            && event.matches_node(
                call.node(),
                client_services(&catalog, call.node()),
                &mut patterns,
            )
        {
            events.push(event);
        }
    }
    Ok((events, response.revision))
}

fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern).size_limit(FILTER_BYTES).build()
}

/// Caches compiled regular expressions; `None` for an invalid one.
#[derive(Default)]
struct Patterns(HashMap<String, Option<Regex>>);

impl Patterns {
    /// Whether one of the strings matches. An empty pattern matches everything. An invalid one,
    /// which is rejected when an event is fired, matches nothing.
    fn matches<'t>(&mut self, pattern: &str, texts: impl IntoIterator<Item = &'t str>) -> bool {
        if pattern.is_empty() {
            return true;
        }
        if !self.0.contains_key(pattern) {
            if self.0.len() >= PATTERNS_MAX {
                self.0.clear();
            }
            self.0.insert(pattern.to_owned(), compile(pattern).ok());
        }
        let compiled = self.0.get(pattern).and_then(Option::as_ref);
        compiled.is_some_and(|compiled| texts.into_iter().any(|text| compiled.is_match(text)))
    }
}
