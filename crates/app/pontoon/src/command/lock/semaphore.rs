//! A semaphore, as in `consul lock -n`. Each contender holds the key PREFIX/SESSION with its
//! session. The value of PREFIX/.lock lists the holders of a slot by their sessions:
//! `{"Limit": 2, "Holders": {"SESSION": true}}`. It is changed by check-and-set.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Method, StatusCode};
use pontoon_http::percent::encode_path;
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::super::consul::pause_without_index;
use super::{LockSession, RETRY_PAUSE, with_deadline};

/// The flags by which Consul's clients recognize a semaphore.
const FLAG: u64 = 0xe0f6_9a2b_aa41_4de0;

/// A semaphore with `limit` slots.
pub(super) struct ConsulSemaphore {
    /// The key with the list of holders.
    key: String,
    /// The percent-encoded prefix of its keys.
    prefix: String,
    limit: u32,
}

/// The state of the semaphore.
struct SemaphoreState {
    /// The live sessions that hold a slot.
    holders: BTreeSet<String>,
    /// The ModifyIndex of PREFIX/.lock for the check-and-set, or 0 if that key does not exist.
    modify_index: u64,
    /// The index for the next blocking query.
    index: u64,
}

impl ConsulSemaphore {
    /// The semaphore of this prefix.
    pub(super) fn new(prefix: &str, limit: u32) -> ConsulSemaphore {
        ConsulSemaphore { key: format!("{prefix}/.lock"), prefix: encode_path(prefix), limit }
    }

    /// The path of a session's contender key.
    fn contender_path(&self, session: &LockSession) -> String {
        format!("/v1/kv/{}/{}", self.prefix, session.id)
    }

    /// Registers the session as a contender, and waits until it has a slot.
    pub(super) async fn acquire(
        &self,
        session: &LockSession,
        deadline: Option<Instant>,
    ) -> anyhow::Result<()> {
        let path = format!("{}?acquire={}&flags={FLAG}", self.contender_path(session), session.id);
        let registered = session.consul.request(Method::PUT, &path, Vec::new()).await?;
        if registered.json()? != Value::Bool(true) {
            bail!("the server did not register this session for the lock");
        }
        let mut state = self.read_state(session, 0).await?;
        loop {
            if state.holders.len() < self.limit as usize {
                state.holders.insert(session.id.clone());
                if self.write(session, &state).await? {
                    return Ok(());
                }
                // Another contender was faster. The key has changed, so the next blocking query
                // returns at once.
            }
            pause_without_index(state.index).await;
            state = with_deadline(deadline, self.read_state(session, state.index)).await?;
        }
    }

    /// Reads the state by a blocking query: once it has changed since `index`, or at once for 0.
    async fn read_state(
        &self,
        session: &LockSession,
        index: u64,
    ) -> anyhow::Result<SemaphoreState> {
        let path = format!("/v1/kv/{}/?recurse&consistent&index={index}", self.prefix);
        let response = session.consul.request(Method::GET, &path, Vec::new()).await?;
        let entries = match response.status {
            StatusCode::NOT_FOUND => Value::Null,
            _ => response.json()?,
        };
        let entries = || entries.as_array().into_iter().flatten();
        let live_sessions: BTreeSet<&str> =
            entries().filter_map(|entry| entry["Session"].as_str()).collect();
        let Some(lock) = entries().find(|entry| entry["Key"] == *self.key) else {
            return Ok(SemaphoreState {
                holders: BTreeSet::new(),
                modify_index: 0,
                index: response.index,
            });
        };
        if lock["Flags"].as_u64() != Some(FLAG) {
            bail!(
                "the lock is exclusive, so only one client can hold it: omit -n, or use another \
                 prefix"
            );
        }
        let value = STANDARD.decode(lock["Value"].as_str().unwrap_or_default());
        let value = value.context("read the lock's value")?;
        let content: Value = serde_json::from_slice(&value).context("read the lock's value")?;
        if content["Limit"] != self.limit {
            bail!(
                "the semaphore has a limit of {}: use -n {0}, or another prefix",
                content["Limit"]
            );
        }
        let holders = content["Holders"].as_object().into_iter().flat_map(Map::keys);
        let holders =
            holders.filter(|holder| live_sessions.contains(holder.as_str())).cloned().collect();
        let modify_index = lock["ModifyIndex"].as_u64().unwrap_or(0);
        Ok(SemaphoreState { holders, modify_index, index: response.index })
    }

    /// Writes the list of holders by check-and-set. Returns false on a conflict.
    async fn write(&self, session: &LockSession, state: &SemaphoreState) -> anyhow::Result<bool> {
        let holders = state.holders.iter().map(|holder| (holder.clone(), Value::Bool(true)));
        let content = json!({"Limit": self.limit, "Holders": holders.collect::<Map<_, _>>()});
        let path = format!("/v1/kv/{}/.lock?cas={}&flags={FLAG}", self.prefix, state.modify_index);
        let response =
            session.consul.request(Method::PUT, &path, content.to_string().into_bytes()).await?;
        Ok(response.json()? == Value::Bool(true))
    }

    /// Waits until the session has lost its slot.
    pub(super) async fn watch(&self, session: &LockSession) -> anyhow::Error {
        let mut index = 0;
        loop {
            // Ignore failed requests: the session's renewal detects an unreachable server.
            let Ok(state) = self.read_state(session, index).await else {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            };
            if !state.holders.contains(&session.id) {
                return anyhow!("this session no longer holds the lock");
            }
            index = state.index;
            pause_without_index(index).await;
        }
    }

    /// Releases the slot. If this fails, the slot ends with the session.
    pub(super) async fn release(&self, session: &LockSession) {
        while let Ok(mut state) = self.read_state(session, 0).await {
            let was_holder = state.holders.remove(&session.id);
            let result = match (was_holder, state.holders.is_empty()) {
                (false, _) => break,
                // The last holder deletes the list.
                (true, false) => self.write(session, &state).await,
                (true, true) => self.delete(session, &state).await,
            };
            let has_conflict = matches!(result, Ok(false));
            if !has_conflict {
                break;
            }
        }
        session
            .consul
            .request(Method::DELETE, &self.contender_path(session), Vec::new())
            .await
            .ok();
    }

    /// Deletes the list of holders by check-and-set. Returns false on a conflict.
    async fn delete(&self, session: &LockSession, state: &SemaphoreState) -> anyhow::Result<bool> {
        let path = format!("/v1/kv/{}/.lock?cas={}", self.prefix, state.modify_index);
        let response = session.consul.request(Method::DELETE, &path, Vec::new()).await?;
        Ok(response.json()? == Value::Bool(true))
    }
}
