//! The specification of the cluster: its labels and the limit of the task history. The other
//! settings have fixed values, which clients read and send back.

use http::{Response, StatusCode};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::respond;
use pontoon_go_compat::json as go_json;
use pontoon_http::Body;
use pontoon_model::docker::{SwarmSettings, annotation};
use pontoon_model::names::{ANNOTATION_DOCKER_UPDATED, ANNOTATION_SWARM, NAMESPACE_SYSTEM};
use pontoon_model::object::Object;
use pontoon_model::resource::NAMESPACES;
use serde_json::{Value, json};

use crate::host::ClusterAccess;
use crate::server::SwarmServer;
use crate::version;

/// The tasks that Swarm keeps for a slot by default.
const TASK_HISTORY: i64 = 5;
/// Why managers are not locked.
pub(super) const AUTOLOCK: &str = "autolock is not available; `pontoon secrets-key rotate` encrypts Secrets on the managers' \
     disks, and docs/how-it-works/security.md says what protects the rest";
const CERTIFICATES: &str =
    "the certificate authority is the cluster's own; `pontoon ca rotate` replaces it";
const EXPIRY: &str = "nodes renew their certificates after 60 of their 90 days";
const RAFT: &str = "raft and heartbeats cannot be configured";

/// The settings that cannot be changed: their path, their value, and the error for other values.
const FIXED: [(&str, FixedSetting, &str); 13] = [
    ("/Name", FixedSetting::Text("default"), "the specification's name is always \"default\""),
    ("/Raft/SnapshotInterval", FixedSetting::Number(10_000), RAFT),
    ("/Raft/KeepOldSnapshots", FixedSetting::Number(0), RAFT),
    ("/Raft/LogEntriesForSlowFollowers", FixedSetting::Number(500), RAFT),
    ("/Raft/ElectionTick", FixedSetting::Number(10), RAFT),
    ("/Raft/HeartbeatTick", FixedSetting::Number(1), RAFT),
    ("/Dispatcher/HeartbeatPeriod", FixedSetting::Number(5_000_000_000), RAFT),
    ("/CAConfig/NodeCertExpiry", FixedSetting::Number(90 * 24 * 3_600_000_000_000), EXPIRY),
    ("/CAConfig/ExternalCAs", FixedSetting::Absent, CERTIFICATES),
    ("/CAConfig/SigningCACert", FixedSetting::Absent, CERTIFICATES),
    ("/CAConfig/ForceRotate", FixedSetting::Absent, CERTIFICATES),
    ("/TaskDefaults/LogDriver", FixedSetting::Absent, "set --log-driver for each service"),
    ("/EncryptionConfig/AutoLockManagers", FixedSetting::Flag(false), AUTOLOCK),
];

/// The value of a setting that cannot be changed.
#[derive(Clone, Copy)]
enum FixedSetting {
    Text(&'static str),
    Number(i64),
    Flag(bool),
    /// The setting is missing in responses.
    Absent,
}

impl FixedSetting {
    fn value(self) -> Value {
        match self {
            Self::Text(text) => json!(text),
            Self::Number(number) => json!(number),
            Self::Flag(flag) => json!(flag),
            Self::Absent => Value::Null,
        }
    }
}

/// The specification for clients.
pub(super) fn spec(settings: &SwarmSettings) -> Value {
    let history = settings.task_history_limit.unwrap_or(TASK_HISTORY);
    let mut spec = json!({
        "Labels": settings.labels,
        "Orchestration": {"TaskHistoryRetentionLimit": history},
        "TaskDefaults": {},
    });
    for (pointer, fixed, _) in
        FIXED.iter().filter(|(_, fixed, _)| !matches!(fixed, FixedSetting::Absent))
    {
        let mut place = &mut spec;
        for name in pointer.split('/').skip(1) {
            place = &mut place[name];
        }
        *place = fixed.value();
    }
    spec
}

/// Reads a specification of a client. Missing fields and zero mean the default.
pub(super) fn parse(spec: &Value) -> DockerResult<SwarmSettings> {
    let at = |pointer: &str| {
        pointer.split('/').skip(1).try_fold(spec, |value, name| go_json::member(value, name))
    };
    for (pointer, fixed, advice) in FIXED {
        let value = at(pointer).unwrap_or(&Value::Null);
        let is_default = match value {
            Value::Null => true,
            Value::Bool(flag) => !flag,
            Value::Number(number) => number.as_f64() == Some(0.0),
            Value::String(text) => text.is_empty(),
            Value::Array(list) => list.is_empty(),
            Value::Object(fields) => fields.is_empty(),
        };
        if !is_default && *value != fixed.value() {
            let name = pointer.trim_start_matches('/').replace('/', ".");
            return Err(DockerError::unsupported(format!("{name}: {advice}")));
        }
    }
    let mut labels = at("/Labels").cloned().unwrap_or_default();
    let history = at("/Orchestration/TaskHistoryRetentionLimit").and_then(Value::as_i64);
    Ok(SwarmSettings {
        labels: go_json::decode(&mut labels)
            .map_err(|error| DockerError::bad_request(format!("Labels: {error}")))?,
        task_history_limit: history.filter(|limit| *limit != TASK_HISTORY),
    })
}

/// The settings of the cluster, which the namespace `kube-system` has.
pub(super) fn of(namespace: &Namespace) -> SwarmSettings {
    annotation(namespace.metadata.annotations.as_ref(), ANNOTATION_SWARM).unwrap_or_default()
}

/// Writes the settings. Also writes the time, so that each update has a new version, as in Swarm.
/// Fails if the namespace has changed since `revision`, which is `None` for a new cluster.
pub(super) async fn write(
    access: &ClusterAccess,
    settings: &SwarmSettings,
    revision: Option<u64>,
) -> DockerResult<()> {
    let (text, now) = (json!(settings).to_string(), Timestamp::now().to_string());
    let annotations = json!({ANNOTATION_SWARM: text, ANNOTATION_DOCKER_UPDATED: now});
    let mut patch = json!({"metadata": {"annotations": annotations}});
    if let Some(revision) = revision {
        patch["metadata"]["resourceVersion"] = json!(revision.to_string());
    }
    let (patch, options) = (Patch::Merge(patch), WriteOptions::by("docker"));
    let written = access
        .objects
        .patch(NAMESPACES, None, NAMESPACE_SYSTEM, &patch, WrittenPart::None, &options)
        .await;
    let written = written.map_err(|status| {
        if status.is_conflict() { version::out_of_sequence() } else { status.into() }
    })?;
    access.view.apply_written(written);
    Ok(())
}

fn of_object(object: &Object) -> DockerResult<SwarmSettings> {
    Ok(of(&object.typed().map_err(DockerError::internal)?))
}

/// `POST /swarm/update`: changes the settings, and replaces join tokens.
pub(super) async fn update(
    server: &SwarmServer,
    call: &mut DockerCall,
) -> DockerResult<Response<Body>> {
    let revision = version::parse(call, "swarm")?;
    let spec: Value = call.json().await?;
    let access = server.host.cluster().await?;
    let objects = &access.objects;
    let read = version::object_at(objects, NAMESPACES, None, NAMESPACE_SYSTEM, revision).await?;
    let read = read.as_ref().map(of_object).transpose()?;
    let newest = objects.get(NAMESPACES, None, NAMESPACE_SYSTEM).await?;
    if read != Some(of_object(&newest)?) {
        return Err(version::out_of_sequence());
    }
    if call.flag("rotateManagerUnlockKey") {
        return Err(DockerError::unsupported(AUTOLOCK));
    }
    write(&access, &parse(&spec)?, Some(newest.meta.resource_version)).await?;
    for (parameter, is_manager) in [("rotateWorkerToken", false), ("rotateManagerToken", true)] {
        if call.flag(parameter) {
            server.host.rotate_token(is_manager).await?;
        }
    }
    Ok(respond::empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use futures::future::BoxFuture;
    use pontoon_apiserver::Objects;
    use pontoon_cache::ClusterSettings;
    use pontoon_manager::view::View;
    use pontoon_store::{BoxedStream, Store, StoreConfig, StoreMember, Transport};

    use super::*;

    /// The transport of a store without peers.
    struct NoOtherMembers;

    impl Transport for NoOtherMembers {
        fn connect<'a>(&'a self, _: &'a StoreMember) -> BoxFuture<'a, io::Result<BoxedStream>> {
            Box::pin(async { Err(io::ErrorKind::NotFound.into()) })
        }
    }

    #[test]
    fn clients_can_send_back_what_they_have_read() {
        let settings = SwarmSettings {
            labels: [("a".to_owned(), "b".to_owned())].into(),
            task_history_limit: Some(3),
        };
        let spec = spec(&settings);
        assert_eq!(spec["CAConfig"], json!({"NodeCertExpiry": 7_776_000_000_000_000_i64}));
        assert_eq!(parse(&spec).unwrap(), settings);
        assert_eq!(parse(&Value::Null).unwrap(), SwarmSettings::default());
    }

    #[tokio::test]
    async fn of_two_updates_at_the_same_time_one_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let store = StoreConfig::new(dir.path().join("store"), 1);
        let store = Store::open(store, Arc::new(NoOtherMembers)).await.unwrap();
        let address = "192.0.2.1:2377".parse().unwrap();
        store.bootstrap(StoreMember { id: 1, name: "n1".to_owned(), address }).await.unwrap();
        let objects = Objects::new(store);
        objects.bootstrap().await.unwrap();
        let access = ClusterAccess { objects, view: View::new(ClusterSettings::default()) };
        let newest = access.objects.get(NAMESPACES, None, NAMESPACE_SYSTEM).await.unwrap();
        let revision = Some(newest.meta.resource_version);
        let settings = SwarmSettings::default();
        write(&access, &settings, revision).await.unwrap();
        let refused = write(&access, &settings, revision).await.unwrap_err();
        assert_eq!(refused, version::out_of_sequence());
    }

    #[test]
    fn other_settings_are_refused_by_name() {
        for (spec, name) in [
            (json!({"CAConfig": {"ForceRotate": 1}}), "CAConfig.ForceRotate"),
            (json!({"CAConfig": {"NodeCertExpiry": 1}}), "nodes renew their certificates"),
            (json!({"Dispatcher": {"HeartbeatPeriod": 6_000_000_000_i64}}), "HeartbeatPeriod"),
            (json!({"EncryptionConfig": {"AutoLockManagers": true}}), "AutoLockManagers"),
            (json!({"Name": "other"}), "Name"),
        ] {
            let error = parse(&spec).unwrap_err();
            assert!(error.message.contains(name), "{}", error.message);
            assert_eq!(error.status, StatusCode::NOT_IMPLEMENTED);
        }
    }
}
