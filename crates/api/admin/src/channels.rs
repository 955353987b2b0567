//! Alert channels, on managers. A channel is a Secret, so the permissions on Secrets decide.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use pontoon_admin_types::services::alerts::{ChannelId, ChannelList, Failure, ListedChannel};
use pontoon_apiserver::{DeleteOptions, ListOptions};
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_dashboard::sessions::dashboard_url;
use pontoon_http::{Body, UrlQuery};
use pontoon_model::resource::{NAMESPACES, SECRETS};
use pontoon_model::status::Status;
use pontoon_model::validate::name::dns_label;
use pontoon_notify::channel::{CHANNELS_MAX, Channel, ChannelData, SECRET_PREFIX, StoredChannel};
use pontoon_notify::records::Records;
use pontoon_store::Read;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::caller::Caller;
use crate::history::response::variant_name;

const VIEW_TIMEOUT: Duration = Duration::from_secs(2);
const VIEW_PAUSE: Duration = Duration::from_millis(10);
/// How many test messages are under way at once.
static TESTS: Semaphore = Semaphore::const_new(8);
const TESTS_PER_USER: usize = 2;

/// Handles a request. `path` has the segments after `channels`, and `node` is this manager.
pub(crate) async fn serve(
    caller: Caller<'_>,
    node: &str,
    (method, path, query): (&Method, &[&str], &UrlQuery),
    body: Body,
) -> Result<Value, RpcError> {
    let (namespace, name, action) = match path {
        [] if method == Method::GET => return list(caller).await,
        [namespace, name, action @ ..] => (*namespace, *name, action),
        _ => return Err(RpcError::not_found(format!("{method} {path:?}: no such request"))),
    };
    if let Some(why) = dns_label(name).first() {
        return Err(RpcError::bad_request(format!("the channel name is invalid: {why}")));
    }

    let own = OneChannel { caller, node, namespace, name };
    match (method, action) {
        (&Method::PUT, []) => {
            let is_tested = query.first("test").is_none_or(|value| value != "false");
            own.save(read_json(body).await?, is_tested).await?;
        }
        (&Method::POST, ["test"]) => own.test_stored().await?,
        (&Method::DELETE, []) => own.delete().await?,
        _ => return Err(RpcError::not_found(format!("{method} {path:?}: no such request"))),
    }
    Ok(json!(ChannelId { namespace: namespace.to_owned(), name: name.to_owned() }))
}

async fn list(caller: Caller<'_>) -> Result<Value, RpcError> {
    // An empty view would say that there is no channel.
    if !caller.manager.view.is_synced() {
        caller.manager.with_quorum()?;
        return Err(RpcError::unavailable("this manager is starting; try again"));
    }

    let records = Records::new(&caller.manager.store);
    let outboxes = records.outboxes(caller.manager.best_read()).await?;
    let mut all = StoredChannel::all(&caller.manager.view.read());
    all.retain(|stored| caller.may("list", SECRETS, &stored.namespace));
    let mut failures = BTreeMap::new();
    for StoredChannel { uid, .. } in &all {
        failures.insert(uid.clone(), records.last_failure(uid, Read::Local).await?);
    }

    let describe = |StoredChannel { namespace, name, uid, channel }| {
        let (outbox, valid) =
            (outboxes.iter().find(|it| it.uid == uid), Result::as_ref(&channel).ok());
        ListedChannel {
            namespace,
            name,
            invalid: Result::as_ref(&channel).err().cloned(),
            kind: valid.map(|channel: &Channel| variant_name(channel.kind)),
            target: valid.map(Channel::target),
            logs: valid.is_some_and(|channel| channel.sends_logs),
            deployments: valid.is_some_and(|channel| channel.sends_deployments),
            refused: valid
                .zip(outbox)
                .and_then(|(channel, outbox)| channel.describe_refusals(&outbox.refused)),
            last_sent: outbox.and_then(|outbox| outbox.last_sent),
            failure: outbox
                .and_then(|outbox| outbox.failure.clone())
                .or_else(|| failures.get(&uid)?.clone()),
        }
    };
    Ok(json!(ChannelList { channels: all.into_iter().map(describe).collect() }))
}

struct OneChannel<'r> {
    caller: Caller<'r>,
    node: &'r str,
    namespace: &'r str,
    name: &'r str,
}

impl OneChannel<'_> {
    fn secret_name(&self) -> String {
        format!("{SECRET_PREFIX}{}", self.name)
    }

    fn explain(&self, status: Status) -> RpcError {
        match status.is_not_found() {
            true => RpcError::not_found(format!(
                "channel {:?} not found; see `pontoon notify ls`",
                self.name
            )),
            false => status.into(),
        }
    }

    async fn save(&self, data: ChannelData, is_tested: bool) -> Result<(), RpcError> {
        let Self { caller, namespace, .. } = *self;
        ["create", "update"]
            .into_iter()
            .try_for_each(|verb| caller.require(verb, SECRETS, namespace))?;
        let channel = Channel::parse(namespace, &data).map_err(RpcError::bad_request)?;
        if channel.sends_logs {
            caller.require_logs(namespace)?;
        }

        let objects = caller.manager.with_quorum()?.objects.as_user(Arc::new(caller.user.clone()));
        objects.get(NAMESPACES, None, namespace).await?;
        let mut all: Vec<Secret> =
            objects.list_as(Some(namespace), &ListOptions::default()).await?;
        all.retain(|it| {
            it.metadata.name.as_ref().is_some_and(|name| name.starts_with(SECRET_PREFIX))
        });
        let existing = all.iter().find(|it| it.metadata.name == Some(self.secret_name())).cloned();
        if existing.is_none() && all.len() >= CHANNELS_MAX {
            return Err(RpcError::conflict(format!(
                "a namespace can have at most {CHANNELS_MAX} channels"
            )));
        }
        if is_tested {
            self.test(&channel).await?.map_err(|Failure { message, .. }| {
                RpcError::conflict(format!(
                    "the test message failed, so the channel was not saved: {message}"
                ))
            })?;
        }

        let mut secret = existing.unwrap_or_default();
        (secret.metadata.namespace, secret.metadata.name) =
            (Some(namespace.to_owned()), Some(self.secret_name()));
        secret.data =
            Some(data.into_iter().map(|(key, value)| (key, ByteString(value.into()))).collect());
        let written = match secret.metadata.uid {
            Some(_) => objects.update_as(&secret).await?,
            None => objects.create_as(&secret).await?,
        };
        if let Some(uid) = written.metadata.uid.as_ref().filter(|_| is_tested) {
            self.record_test(uid, None).await;
        }
        self.wait_until_listed_as(StoredChannel::of(written)).await;
        Ok(())
    }

    /// The user gets a test's result even if it can't be stored, as without a quorum.
    async fn record_test(&self, uid: &str, failure: Option<Failure>) {
        let Ok(manager) = self.caller.manager.with_quorum() else { return };
        if let Err(error) = Records::new(&manager.store).set_last_failure(uid, failure).await {
            tracing::warn!(channel = self.name, error = error.message, "cannot record a test");
        }
    }

    /// The list is made from the view, which is a moment behind the store.
    async fn wait_until_listed_as(&self, wanted: Option<StoredChannel>) {
        let is_own = |it: &StoredChannel| it.namespace == self.namespace && it.name == self.name;
        let listed =
            || StoredChannel::all(&self.caller.manager.view.read()).into_iter().find(is_own);
        let deadline = Instant::now() + VIEW_TIMEOUT;
        while listed() != wanted && Instant::now() < deadline {
            sleep(VIEW_PAUSE).await;
        }
    }

    async fn test_stored(&self) -> Result<(), RpcError> {
        self.caller.require("update", SECRETS, self.namespace)?;
        let found =
            self.caller.manager.objects.get_as(Some(self.namespace), &self.secret_name()).await;
        let stored = StoredChannel::of(found.map_err(|status| self.explain(status))?);
        let invalid = |why: String| RpcError::conflict(format!("the channel is invalid: {why}"));
        let StoredChannel { uid, channel, .. } = stored.ok_or_else(|| invalid(String::new()))?;
        let result = self.test(&channel.map_err(invalid)?).await?;
        self.record_test(&uid, result.clone().err()).await;
        result.map_err(|Failure { message, .. }| {
            RpcError::conflict(format!("the test message failed: {message}"))
        })
    }

    /// The outer error means that no message was sent.
    async fn test(&self, channel: &Channel) -> Result<Result<(), Failure>, RpcError> {
        let _turn = self.caller.take_turn("test messages", TESTS_PER_USER)?;
        let (manager, _permit) = (self.caller.manager, TESTS.acquire().await);
        let dashboard = dashboard_url(&manager.store, self.node).await;
        let sent = pontoon_notify::send_test(&manager.view, channel, dashboard).await;
        Ok(sent.map_err(|message| Failure { since: Timestamp::now(), message }))
    }

    async fn delete(&self) -> Result<(), RpcError> {
        let Self { caller, namespace, .. } = *self;
        caller.require("delete", SECRETS, namespace)?;
        let objects = caller.manager.with_quorum()?.objects.as_user(Arc::new(caller.user.clone()));
        let (name, options) = (self.secret_name(), DeleteOptions::default());
        objects
            .delete(SECRETS, Some(namespace), &name, &options)
            .await
            .map_err(|it| self.explain(it))?;
        self.wait_until_listed_as(None).await;
        Ok(())
    }
}
