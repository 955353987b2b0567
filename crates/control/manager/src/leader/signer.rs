//! Signs the approved CertificateSigningRequests for `kubernetes.io/kube-apiserver-client`, and
//! deletes old requests of all signers.
//!
//! A certificate is one like those of `pontoon user add`: it has a checked name and group, and is
//! in the list of those that can be revoked before anybody gets it.

// Kubernetes copies a request's subject and names into the certificate. Our CA also signs nodes,
// whose subject says who is a manager, so we copy only the public key, and rebuild the subject
// under the rules for user names. A certificate is listed before it's issued, so it can always be
// revoked, and its serial number is random, so reusing a key can't revive a revoked one. It has one
// group, where Kubernetes allows several.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest, CertificateSigningRequestCondition as Condition,
    CertificateSigningRequestSpec,
};
use pontoon_apiserver::{DeleteOptions, Informer, InformerUpdate, Objects};
use pontoon_cluster::admins::{AdminCertificate, CertificateUser};
use pontoon_cluster::identity::ca::UserCertificate;
use pontoon_cluster::identity::request::{RequestedUser, requested_user};
use pontoon_cluster::records::ClusterRecords;
use pontoon_cluster::rpc::{RpcError, error_chain};
use pontoon_cluster::users::check_user;
use pontoon_model::certificate_request::{APPROVED, CLIENT_SIGNER, DENIED, FAILED};
use pontoon_model::conditions::ConditionStatus;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::object::{Object, time};
use pontoon_model::resource::CERTIFICATE_SIGNING_REQUESTS;
use pontoon_rbac::Identity;
use pontoon_store::Read;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::context::Leader;

/// How often all requests are looked at, to retry or delete them.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a request stays after it was issued, denied or has failed, as in Kubernetes.
const KEEP_FINISHED: SignedDuration = SignedDuration::from_hours(1);
/// How long it stays otherwise.
const KEEP_PENDING: SignedDuration = SignedDuration::from_hours(24);
const CLIENT_AUTH: &str = "client auth";
const USAGES: [&str; 3] = [CLIENT_AUTH, "digital signature", "key encipherment"];

/// A certificate (PEM), or why a request never gets one.
type Outcome = Result<String, String>;

struct Signer {
    objects: Objects,
    records: ClusterRecords,
    /// The outcomes by the UID of their request, for when its status cannot be written, or an old
    /// version of it is seen again. Each new certificate would take room in the list.
    outcomes: HashMap<String, Outcome>,
}

/// Runs until `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let mut informer = Informer::of(&leader.objects, &[CERTIFICATE_SIGNING_REQUESTS], &stop);
    let Leader { objects, records, .. } = leader;
    let user = Identity::service_account(NAMESPACE_SYSTEM, "certificate-controller", "");
    let objects = objects.as_user(Arc::new(user));
    let mut signer = Signer { objects, records, outcomes: HashMap::new() };
    let mut requests: HashMap<String, Object> = HashMap::new();
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let sign = async {
        loop {
            let due: Vec<Object> = tokio::select! {
                Some(update) = informer.next() => {
                    let InformerUpdate::Change(change) = update else { continue };
                    requests.remove(&change.name);
                    requests.extend(change.object.clone().map(|object| (change.name, object)));
                    change.object.into_iter().collect()
                }
                _ = checks.tick() => {
                    signer.outcomes.retain(|uid, _| requests.values().any(|r| r.meta.uid == *uid));
                    requests.values().cloned().collect()
                }
            };
            for request in due {
                if let Err(error) = signer.reconcile(&request, Timestamp::now()).await {
                    let name = &request.meta.name;
                    tracing::debug!(name, error = error.message, "cannot handle a signing request");
                }
            }
        }
    };
    stop.run_until_cancelled(sign).await;
}

impl Signer {
    async fn reconcile(&mut self, object: &Object, now: Timestamp) -> Result<(), RpcError> {
        let Ok(mut request) = object.typed::<CertificateSigningRequest>() else { return Ok(()) };
        let status = request.status.get_or_insert_default();
        let conditions = status.conditions.get_or_insert_default();
        let has = |kind: &str| conditions.iter().any(|condition| condition.type_ == kind);
        let is_issued = status.certificate.as_ref().is_some_and(|pem| !pem.0.is_empty());
        let is_finished = is_issued || has(DENIED) || has(FAILED);
        let times = conditions.iter().filter_map(|own| Some(own.last_update_time.as_ref()?.0));
        let changed = times.chain(object.meta.creation_timestamp).max().unwrap_or(now);
        let changed = pontoon_cache::time::without_leap(changed, pontoon_clock::skipped().as_ref());
        if now.duration_since(changed) > if is_finished { KEEP_FINISHED } else { KEEP_PENDING } {
            let options =
                DeleteOptions { uid: Some(object.meta.uid.clone()), ..Default::default() };
            self.objects.delete(object.resource, None, &object.meta.name, &options).await?;
            return Ok(());
        }
        if is_finished || !has(APPROVED) || request.spec.signer_name != CLIENT_SIGNER {
            return Ok(());
        }
        let outcome = match self.outcomes.get(&object.meta.uid) {
            Some(outcome) => outcome.clone(),
            None => self.issue(&request.spec, now).await?,
        };
        self.outcomes.insert(object.meta.uid.clone(), outcome.clone());
        match outcome {
            Ok(pem) => status.certificate = Some(ByteString(pem.into_bytes())),
            Err(why) => conditions.push(Condition {
                type_: FAILED.to_owned(),
                status: ConditionStatus::True.to_string(),
                reason: Some("SignerValidationFailure".to_owned()),
                message: Some(why),
                last_update_time: Some(time(now)),
                last_transition_time: Some(time(now)),
            }),
        }
        self.objects.update_status_as(&request).await?;
        Ok(())
    }

    /// Signs a certificate and records it.
    async fn issue(
        &self,
        spec: &CertificateSigningRequestSpec,
        now: Timestamp,
    ) -> Result<Outcome, RpcError> {
        let user = match checked_user(spec) {
            Ok(user) => user,
            Err(why) => return Ok(Err(why)),
        };
        if !self.records.admin_certificates(Read::Linearizable).await?.has_room_for_user() {
            let why = "the cluster has too many certificates, see `pontoon cert ls`";
            return Ok(Err(why.to_owned()));
        }
        let (ca, request) =
            (self.records.cluster().await?.ca, String::from_utf8_lossy(&spec.request.0));
        let seconds = spec.expiration_seconds.map(i64::from);
        let signed = ca.sign_for_user(&request, &user.name, user.group.as_deref(), seconds);
        let UserCertificate { pem, serial, expires } = match signed {
            Ok(certificate) => certificate,
            Err(error) => return Ok(Err(error_chain(&error))),
        };
        let entry = AdminCertificate {
            serial,
            user: Some(user),
            issued: Some(now.as_second()),
            expires,
            ..AdminCertificate::default()
        };
        self.records.add_admin_certificate(&entry, now.as_second()).await?;
        Ok(Ok(pem))
    }
}

/// The user that a request names, or why it gets no certificate.
fn checked_user(spec: &CertificateSigningRequestSpec) -> Result<CertificateUser, String> {
    let usages = spec.usages.as_deref().unwrap_or_default();
    if let Some(other) = usages.iter().find(|usage| !USAGES.contains(&usage.as_str())) {
        return Err(format!("invalid usage for client certificate: {other}"));
    }
    if !usages.iter().any(|usage| usage == CLIENT_AUTH) {
        return Err(format!("missing required usage for client certificate: {CLIENT_AUTH}"));
    }
    let RequestedUser { name, mut groups } =
        requested_user(&spec.request.0).map_err(|error| error.to_string())?;
    check_user(&name, &groups).map_err(|error| error.message)?;
    let group = groups.pop();
    if !groups.is_empty() {
        return Err("a certificate can have only one group (organization)".to_owned());
    }
    Ok(CertificateUser { name, group })
}

#[cfg(test)]
mod tests {
    use pontoon_apiserver::{WriteOptions, WrittenPart};
    use pontoon_cluster::admins::Revocation;
    use pontoon_cluster::identity::certificate::{CertifiedPeer, certificates};
    use pontoon_cluster::testing;
    use pontoon_store::StoreConfig;
    use rcgen::{CertificateParams, DnType, KeyPair};
    use serde_json::json;

    use super::*;

    /// Stores a request with these conditions.
    async fn store_request(
        objects: &Objects,
        key: &KeyPair,
        [name, group]: [&str; 2],
        conditions: &[&str],
    ) -> Object {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.distinguished_name.push(DnType::OrganizationName, group);
        params.distinguished_name.push(DnType::OrganizationalUnitName, "pontoon-manager");
        let mut request = CertificateSigningRequest::default();
        request.metadata.generate_name = Some("r".to_owned());
        request.spec = CertificateSigningRequestSpec {
            request: ByteString(params.serialize_request(key).unwrap().pem().unwrap().into_bytes()),
            signer_name: CLIENT_SIGNER.to_owned(),
            usages: Some(vec![CLIENT_AUTH.to_owned()]),
            expiration_seconds: Some(600),
            ..Default::default()
        };
        let name = objects.create_as(&request).await.unwrap().metadata.name.unwrap();
        let conditions = conditions.iter().map(|kind| json!({"type": kind, "status": "True"}));
        let body = json!({"status": {"conditions": conditions.collect::<Vec<_>>()}});
        let (resource, options) = (CERTIFICATE_SIGNING_REQUESTS, WriteOptions::default());
        let decided = objects.update(resource, None, &name, body, WrittenPart::Approval, &options);
        decided.await.unwrap()
    }

    /// The same, and returns it after the signer has seen it.
    async fn submit(
        signer: &mut Signer,
        key: &KeyPair,
        subject: [&str; 2],
        conditions: &[&str],
    ) -> Object {
        let request = store_request(&signer.objects, key, subject, conditions).await;
        signer.reconcile(&request, Timestamp::now()).await.unwrap();
        signer.objects.get(request.resource, None, &request.meta.name).await.unwrap()
    }

    fn holder(request: &Object) -> Option<CertifiedPeer> {
        let pem = request.typed::<CertificateSigningRequest>().unwrap().status?.certificate?.0;
        Some(CertifiedPeer::of(&certificates(str::from_utf8(&pem).unwrap()).unwrap()[0]).unwrap())
    }

    #[tokio::test]
    async fn the_leader_signs_a_request_once() {
        let ((leader, _dir), stop) =
            (super::super::testing::leader().await, CancellationToken::new());
        leader.records.create_cluster(&testing::cluster_record()).await.unwrap();
        let task = tokio::spawn(run(leader.clone(), stop.clone()));
        let (objects, deadline) =
            (&leader.objects, Timestamp::now() + SignedDuration::from_secs(20));
        // The second is handled after all changes of the first.
        for name in ["ann", "bob"] {
            let key = KeyPair::generate().unwrap();
            let request = store_request(objects, &key, [name, "dev"], &[APPROVED]).await;
            let read = || objects.get(request.resource, None, &request.meta.name);
            while holder(&read().await.unwrap()).is_none() {
                assert!(Timestamp::now() < deadline, "{name} gets no certificate");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        stop.cancel();
        task.await.unwrap();
        let known = leader.records.admin_certificates(Read::Linearizable).await.unwrap();
        assert_eq!(known.list.len(), 2);
    }

    #[tokio::test]
    async fn approved_users_get_a_certificate_that_can_be_revoked() {
        let dir = tempfile::tempdir().unwrap();
        let store = testing::store(StoreConfig::new(dir.path(), 1)).await;
        let records = ClusterRecords::new(store.clone());
        records.create_cluster(&testing::cluster_record()).await.unwrap();
        let (objects, key) = (Objects::new(store), KeyPair::generate().unwrap());
        let signer = &mut Signer { objects, records: records.clone(), outcomes: HashMap::new() };
        for conditions in [&[][..], &[DENIED]] {
            assert_eq!(holder(&submit(signer, &key, ["ann", "dev"], conditions).await), None);
        }
        for subject in [["admin", "dev"], ["system:node:a", "dev"], ["ann", "system:masters"]] {
            let refused = submit(signer, &key, subject, &[APPROVED]).await;
            assert_eq!(holder(&refused), None);
            assert_eq!(refused.value().unwrap()["status"]["conditions"][1]["type"], FAILED);
        }
        let issued = submit(signer, &key, ["ann", "dev"], &[APPROVED]).await;
        let CertifiedPeer { name, groups, role, serial, .. } = holder(&issued).unwrap();
        assert_eq!((name.as_str(), groups, role), ("ann", vec!["dev".to_owned()], None));
        let (now, first) = (Timestamp::now(), [serial]);
        let revocation = Revocation::Serials(&first);
        records.revoke_admin_certificates(&revocation, now.as_second()).await.unwrap();
        let second = holder(&submit(signer, &key, ["ann", "dev"], &[APPROVED]).await).unwrap();
        let known = records.admin_certificates(Read::Linearizable).await.unwrap();
        assert!(
            known.list.len() == 2 && !known.accepts(&first[0]) && known.accepts(&second.serial)
        );
        assert_eq!(known.of_users(now.as_second() + 3600).count(), 0, "it has expired by then");

        for (later, stays) in [(KEEP_FINISHED / 2, true), (KEEP_FINISHED * 2, false)] {
            signer.reconcile(&issued, now + later).await.unwrap();
            let found = signer.objects.get(issued.resource, None, &issued.meta.name).await;
            assert_eq!(found.is_ok(), stays);
        }
    }
}
