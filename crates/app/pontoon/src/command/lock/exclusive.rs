//! An exclusive lock: the key PREFIX/.lock, acquired by the holder's session.

use anyhow::{anyhow, bail};
use http::{Method, StatusCode};
use pontoon_http::percent::encode_path;
use serde_json::Value;
use tokio::time::Instant;

use super::super::consul::pause_without_index;
use super::{LockSession, RETRY_PAUSE, with_deadline};

/// The flags by which Consul's clients recognize an exclusive lock.
const FLAG: u64 = 3_304_740_253_564_472_344;

/// The exclusive lock of a prefix.
pub(super) struct Exclusive {
    /// The percent-encoded key.
    key: String,
}

impl Exclusive {
    /// The lock of this prefix.
    pub(super) fn new(prefix: &str) -> Exclusive {
        Exclusive { key: format!("{}/.lock", encode_path(prefix)) }
    }

    /// Waits until the session holds the lock.
    pub(super) async fn acquire(
        &self,
        session: &LockSession,
        deadline: Option<Instant>,
    ) -> anyhow::Result<()> {
        loop {
            self.check_key(session).await?;
            let path = format!("/v1/kv/{}?acquire={}&flags={FLAG}", self.key, session.id);
            let response = session.consul.request(Method::PUT, &path, Vec::new()).await?;
            if response.json()? == Value::Bool(true) {
                return Ok(());
            }
            with_deadline(deadline, self.wait_for_release(session)).await?;
        }
    }

    /// Fails if the key exists but is not an exclusive lock, for example a semaphore.
    async fn check_key(&self, session: &LockSession) -> anyhow::Result<()> {
        let path = format!("/v1/kv/{}?consistent", self.key);
        let response = session.consul.request(Method::GET, &path, Vec::new()).await?;
        if response.status != StatusCode::NOT_FOUND && response.json()?[0]["Flags"] != FLAG {
            bail!(
                "the key {} is not an exclusive lock: if it belongs to a semaphore, add -n. \
                 Otherwise, use another prefix",
                self.key
            );
        }
        Ok(())
    }

    /// Waits until the lock is released. Consul's lock-delay may still prevent acquiring it.
    async fn wait_for_release(&self, session: &LockSession) -> anyhow::Result<()> {
        let mut index = 0;
        loop {
            let path = format!("/v1/kv/{}?index={index}", self.key);
            let response = session.consul.request(Method::GET, &path, Vec::new()).await?;
            let is_free = response.status == StatusCode::NOT_FOUND
                || response.json()?[0]["Session"].is_null();
            if is_free {
                tokio::time::sleep(RETRY_PAUSE).await;
                return Ok(());
            }
            index = response.index;
            pause_without_index(index).await;
        }
    }

    /// Waits until the session has lost the lock.
    pub(super) async fn watch(&self, session: &LockSession) -> anyhow::Error {
        let mut index = 0;
        loop {
            let path = format!("/v1/kv/{}?consistent&index={index}", self.key);
            // Ignore failed requests: the session's renewal detects an unreachable server.
            let Ok(response) = session.consul.request(Method::GET, &path, Vec::new()).await else {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            };
            let holder = match response.status {
                StatusCode::NOT_FOUND => Value::Null,
                _ => response.json().map_or(Value::Null, |entries| entries[0]["Session"].clone()),
            };
            if holder != Value::String(session.id.clone()) {
                return anyhow!("the key has another holder");
            }
            index = response.index;
            pause_without_index(index).await;
        }
    }

    /// Releases the lock and deletes its key, unless others wait for it. If this fails, the lock
    /// ends with the session.
    pub(super) async fn release(&self, session: &LockSession) {
        let release = format!("/v1/kv/{}?release={}&flags={FLAG}", self.key, session.id);
        let released = session.consul.request(Method::PUT, &release, Vec::new()).await;
        if let Ok(Ok(Value::Bool(true))) = released.map(|response| response.json()) {
            // The check-and-set fails if another client acquires the lock meanwhile.
            let path = format!("/v1/kv/{}", self.key);
            let response = session.consul.request(Method::GET, &path, Vec::new()).await;
            if let Ok(Ok(entries)) = response.map(|response| response.json())
                && entries[0]["Session"].is_null()
                && let Some(index) = entries[0]["ModifyIndex"].as_u64()
            {
                let path = format!("/v1/kv/{}?cas={index}", self.key);
                session.consul.request(Method::DELETE, &path, Vec::new()).await.ok();
            }
        }
    }
}
