//! Users of the Kubernetes API, on managers. Each has a client certificate and roles.

mod roles;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use http::{Method, Response};
use jiff::Timestamp;
use pontoon_admin_types::services::users::{
    AddedUser, HostAccessList, ListedUser, NewUser, RemovedUser, RoleReach, UserList, UserRole,
};
use pontoon_api_kube::kubeconfig;
use pontoon_apiserver::{DeleteOptions, ListOptions, Objects, WriteOptions};
use pontoon_cluster::admins::{
    AdminCertificate, AdminCertificates, CertificateUser, EXPIRED_KEPT_SECONDS, Revocation,
};
use pontoon_cluster::records::ClusterRecords;
use pontoon_cluster::rpc::{self, RpcError, read_json};
use pontoon_cluster::users::check_user;
use pontoon_dashboard::sessions::end_sessions;
use pontoon_http::{Body, UrlQuery};
use pontoon_migrations::HostAccessExceptions;
use pontoon_model::object::Object;
use pontoon_model::resource::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, Resource};
use pontoon_store::Read;
use serde_json::{Value, json};

use crate::daemon::Daemon;

/// The label of the bindings that `pontoon user add` creates, and its value.
const CREATED_BY: (&str, &str) = ("pontoon.io/created-by", "user-add");

/// Handles a request. `path` has the segments after `users`.
pub(crate) async fn serve(
    daemon: &Arc<dyn Daemon>,
    (method, path, query): (&Method, &[&str], &UrlQuery),
    body: Body,
) -> Result<Response<Body>, RpcError> {
    let value = match (method, path) {
        (&Method::GET, []) => list(daemon).await?,
        (&Method::POST, []) => add(daemon, read_json(body).await?).await?,
        (&Method::GET | &Method::POST, ["host-access"]) => host_access(daemon, method).await?,
        (&Method::GET, ["roles"]) => {
            let member = daemon.member().await?;
            let objects = &member.manager()?.with_quorum()?.objects;
            json!(roles::list(objects, query.first("namespace").map(String::as_str)).await?)
        }
        (&Method::DELETE, [name]) => remove(daemon, name).await?,
        _ => return Err(RpcError::not_found(format!("{method} {path:?}: no such request"))),
    };
    Ok(rpc::json(&value))
}

/// Creates a kubeconfig for a user, and binds the user to a role. An existing user keeps the other
/// roles and certificates.
pub(crate) async fn add(daemon: &Arc<dyn Daemon>, new: NewUser) -> Result<Value, RpcError> {
    let NewUser { name, group, role, namespace, server } = new;
    check_user(&name, group.as_slice())?;
    if role.is_none() && namespace.is_some() {
        return Err(RpcError::bad_request("a namespace needs a role"));
    }
    let user = CertificateUser { name, group };
    let member = &daemon.member().await?;
    let manager = member.manager()?.with_quorum()?;
    let membership = &member.membership;
    let (managers, api_port) = (&membership.managers, membership.cluster_ports.kube);
    let host = match &server {
        Some(server) => kubeconfig::host_of(server, managers)?,
        None => membership.addresses().public.to_string(),
    };
    let namespace = namespace.as_deref();
    let mut reach = RoleReach::default();
    if let Some(role) = &role {
        let rules = roles::read_rules(&manager.objects, role).await?;
        let scope = roles::Scope::read(&manager.objects, namespace).await?;
        bind(&manager.objects, &user.name, role, namespace).await?;
        reach = scope.reach(&user.name, role, &rules);
    }
    let certificates = manager.records.admin_certificates(Read::Linearizable).await?;
    let other_groups = other_groups(&certificates, &user, Timestamp::now().as_second());
    let config = issue(&manager.records, membership.addresses().public, &user).await?;
    let config = kubeconfig::with_contexts(&config, &host, managers, api_port, namespace)?;
    let other_groups = other_groups.into_iter().map(str::to_owned).collect();
    Ok(json!(AddedUser {
        user: user.name,
        kubeconfig: config,
        other_groups,
        role_description: reach.description,
        notice: reach.notice,
    }))
}

/// Lists the host access that the owner hasn't reviewed since an upgrade. `POST` confirms it.
async fn host_access(daemon: &Arc<dyn Daemon>, method: &Method) -> Result<Value, RpcError> {
    let member = &daemon.member().await?;
    let manager = member.manager()?.with_quorum()?;
    let stored = HostAccessExceptions::read(&manager.store, Read::Linearizable).await?;
    let mut exceptions = stored.unreviewed(&manager.objects).await;
    if method == Method::POST {
        stored.confirm(&manager.store).await?;
        exceptions.iter_mut().for_each(|exception| exception.is_confirmed = true);
    }
    Ok(json!(HostAccessList { exceptions }))
}

/// The groups that only other certificates of the user have. Without them, the new kubeconfig can
/// have fewer permissions than the one that it replaces.
fn other_groups<'a>(
    certificates: &'a AdminCertificates,
    new: &CertificateUser,
    now: i64,
) -> BTreeSet<&'a str> {
    let of_user = certificates.of_users(now).filter(|(_, user)| user.name == new.name);
    let groups = of_user.filter_map(|(_, user)| user.group.as_deref());
    groups.filter(|group| new.group.as_deref() != Some(*group)).collect()
}

/// Gives the user a ClusterRole, in a namespace or in the whole cluster.
async fn bind(
    objects: &Objects,
    user: &str,
    role: &str,
    namespace: Option<&str>,
) -> Result<(), RpcError> {
    let resource = if namespace.is_some() { ROLE_BINDINGS } else { CLUSTER_ROLE_BINDINGS };
    let name = format!("{user}:{role}");
    let binding = binding(&name, user, role, namespace);
    match objects.create(resource, namespace, binding, &WriteOptions::by("pontoon")).await {
        Err(status) if status.is_already_exists() => {
            let existing = objects.get(resource, namespace, &name).await?;
            let is_same = |existing: UserBinding| existing.role == role && existing.names(user);
            if UserBinding::of(&existing).is_some_and(is_same) {
                return Ok(());
            }
            let kind = resource.kind;
            Err(RpcError::conflict(format!(
                "the {kind} {name:?} already exists for a different user or role; delete it first"
            )))
        }
        Err(status) if status.is_not_found() => {
            let namespace = namespace.unwrap_or_default();
            Err(RpcError::not_found(format!(
                "namespace {namespace:?} not found; create it with `kubectl create namespace \
                 {namespace}`"
            )))
        }
        created => created.map(drop).map_err(RpcError::from),
    }
}

fn binding(name: &str, user: &str, role: &str, namespace: Option<&str>) -> Value {
    let group = CLUSTER_ROLES.group;
    let (label, value) = CREATED_BY;
    json!({
        "metadata": {"name": name, "namespace": namespace, "labels": {label: value}},
        "roleRef": {"apiGroup": group, "kind": CLUSTER_ROLES.kind, "name": role},
        "subjects": [{"apiGroup": group, "kind": "User", "name": user}],
    })
}

/// A kubeconfig with a new certificate for the user. The certificate is recorded first, so that it
/// can be revoked.
async fn issue(
    records: &ClusterRecords,
    address: IpAddr,
    user: &CertificateUser,
) -> Result<String, RpcError> {
    let now = Timestamp::now().as_second();
    if !records.admin_certificates(Read::Linearizable).await?.has_room_for_user() {
        return Err(RpcError::conflict(
            "the cluster has too many certificates (revoked certificates count until they \
             expire); see `pontoon cert ls`",
        ));
    }
    let config = kubeconfig::create_for_user(&records.cluster().await?, address, user)?;
    let certificate = kubeconfig::certificate(&config, "", now).ok_or_else(|| {
        RpcError::unavailable(
            "the new certificate has already expired; check the system clock on this manager",
        )
    })?;
    let certificate = AdminCertificate { manager: None, user: Some(user.clone()), ..certificate };
    records.add_admin_certificate(&certificate, now).await?;
    Ok(config)
}

/// Lists the users who have a valid certificate, or a role that [`add`] has given them.
async fn list(daemon: &Arc<dyn Daemon>) -> Result<Value, RpcError> {
    let member = &daemon.member().await?;
    let manager = member.manager()?.with_quorum()?;
    let certificates = manager.records.admin_certificates(Read::Linearizable).await?;
    let bindings = bindings(&manager.objects).await?;
    Ok(describe(&certificates, &bindings, Timestamp::now().as_second()))
}

fn describe(certificates: &AdminCertificates, bindings: &[UserBinding], now: i64) -> Value {
    // The groups of each user, and when the last certificate expires. Users whose certificates were
    // revoked have none, but keep their roles.
    let mut users: BTreeMap<&str, (BTreeSet<&str>, Option<i64>)> = BTreeMap::new();
    for name in bindings.iter().filter_map(UserBinding::created_for) {
        users.entry(name).or_default();
    }
    for (certificate, user) in certificates.of_users(now) {
        let (groups, expires) = users.entry(&user.name).or_default();
        groups.extend(user.group.as_deref());
        *expires = Some(certificate.expires).max(*expires);
    }
    let users = users.into_iter().map(|(name, (groups, expires))| {
        let is_bound = |binding: &&UserBinding| {
            binding.names(name) || groups.iter().any(|group| binding.has_subject("Group", group))
        };
        let role = |binding: &UserBinding| UserRole {
            name: binding.role.clone(),
            namespace: binding.namespace.clone(),
        };
        let roles = bindings.iter().filter(is_bound).map(role).collect();
        let expires = expires.and_then(|second| Timestamp::from_second(second).ok());
        let groups = groups.into_iter().map(str::to_owned).collect();
        ListedUser { name: name.to_owned(), groups, roles, expires }
    });
    json!(UserList { users: users.collect() })
}

/// Revokes the user's certificates, which closes their connections, ends the user's sessions, and
/// deletes the bindings that [`add`] has created for the user.
async fn remove(daemon: &Arc<dyn Daemon>, name: &str) -> Result<Value, RpcError> {
    let now = Timestamp::now().as_second();
    let member = &daemon.member().await?;
    let manager = member.manager()?.with_quorum()?;
    let (records, objects) = (&manager.records, &manager.objects);
    let certificates = records.admin_certificates(Read::Linearizable).await?;
    // A certificate that has just expired is reported as a problem until it's revoked.
    let recent = certificates.of_users(now - EXPIRED_KEPT_SECONDS);
    let of_user = recent.filter(|(_, user)| user.name == name);
    let serials: Vec<String> = of_user.map(|(certificate, _)| certificate.serial.clone()).collect();
    if !serials.is_empty() {
        let revocation = Revocation::Serials(&serials);
        records.revoke_admin_certificates(&revocation, now).await?;
    }
    let bindings = bindings(objects).await?;
    let of_user = bindings.into_iter().filter(|binding| binding.names(name));
    let (created, others): (Vec<_>, Vec<_>) =
        of_user.partition(|binding| binding.created_for() == Some(name));
    let sessions = end_sessions(&manager.store, Some(name)).await?;
    if serials.is_empty() && created.is_empty() && sessions == 0 {
        let message = format!("user {name:?} not found; see `pontoon user ls`");
        return Err(RpcError::not_found(message));
    }
    for UserBinding { resource, namespace, name, .. } in &created {
        let options = DeleteOptions::default();
        match objects.delete(resource, namespace.as_deref(), name, &options).await {
            Err(status) if !status.is_not_found() => return Err(RpcError::from(status)),
            _ => {}
        }
    }
    let others: Vec<String> = others.iter().map(ToString::to_string).collect();
    Ok(json!(RemovedUser { user: name.to_owned(), other_bindings: others }))
}

/// A RoleBinding or ClusterRoleBinding.
struct UserBinding {
    resource: &'static Resource,
    namespace: Option<String>,
    name: String,
    role: String,
    /// The kind and name of each subject.
    subjects: Vec<(String, String)>,
    has_label: bool,
}

impl UserBinding {
    /// `None` if the object is damaged.
    fn of(object: &Object) -> Option<UserBinding> {
        let value = object.value().ok()?;
        let text =
            |value: &Value, field: &str| value[field].as_str().unwrap_or_default().to_owned();
        let subjects = value["subjects"].as_array().into_iter().flatten();
        Some(UserBinding {
            resource: object.resource,
            namespace: object.meta.namespace.clone(),
            name: object.meta.name.clone(),
            role: text(&value["roleRef"], "name"),
            subjects: subjects.map(|s| (text(s, "kind"), text(s, "name"))).collect(),
            has_label: value["metadata"]["labels"][CREATED_BY.0] == CREATED_BY.1,
        })
    }

    fn has_subject(&self, kind: &str, name: &str) -> bool {
        self.subjects.iter().any(|subject| (subject.0.as_str(), subject.1.as_str()) == (kind, name))
    }

    fn names(&self, user: &str) -> bool {
        self.has_subject("User", user)
    }

    /// The user for whom [`add`] has created the binding, if no other subject was added.
    fn created_for(&self) -> Option<&str> {
        match self.subjects.as_slice() {
            [(kind, name)] if self.has_label && kind == "User" => Some(name),
            _ => None,
        }
    }
}

impl std::fmt::Display for UserBinding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.resource.singular, self.name)?;
        match &self.namespace {
            Some(namespace) => write!(f, " in {namespace}"),
            None => Ok(()),
        }
    }
}

/// All bindings of the cluster.
async fn bindings(objects: &Objects) -> Result<Vec<UserBinding>, RpcError> {
    let mut bindings = Vec::new();
    for resource in [CLUSTER_ROLE_BINDINGS, ROLE_BINDINGS] {
        let list = objects.list(resource, None, &ListOptions::default()).await;
        bindings.extend(list?.items.iter().filter_map(UserBinding::of));
    }
    Ok(bindings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(resource: &'static Resource, object: Value) -> UserBinding {
        UserBinding::of(&Object::from_value(resource, object, 1).unwrap()).unwrap()
    }

    #[test]
    fn names_are_short_and_not_reserved() {
        for valid in ["eve", "eve@example.org", "Eve-1", &"x".repeat(64)] {
            assert!(check_user(valid, &[]).is_ok(), "{valid}");
        }
        let long = "x".repeat(65);
        for invalid in ["", "system:masters", "a/b", "-a", "a b", "a\nb", "ä", "\"", long.as_str()]
        {
            assert!(check_user(invalid, &[]).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn only_bindings_for_the_user_alone_are_those_of_the_command() {
        let created = binding("eve:view", "eve", "view", Some("a"));
        let of_eve = found(ROLE_BINDINGS, created.clone());
        assert_eq!(of_eve.created_for(), Some("eve"));
        assert_eq!(of_eve.to_string(), "rolebinding eve:view in a");
        let mut shared = created.clone();
        let ann = json!({"kind": "User", "name": "ann"});
        shared["subjects"].as_array_mut().unwrap().push(ann);
        assert_eq!(found(ROLE_BINDINGS, shared).created_for(), None);
        let mut own = created;
        own["metadata"]["labels"] = json!({});
        assert_eq!(found(ROLE_BINDINGS, own).created_for(), None);
    }

    #[test]
    fn users_are_listed_with_their_roles() {
        let certificate = |name: &str, group: Option<&str>, expires| AdminCertificate {
            serial: format!("{name}{expires}"),
            manager: None,
            user: Some(CertificateUser { name: name.to_owned(), group: group.map(str::to_owned) }),
            expires,
            ..AdminCertificate::default()
        };
        let mut certificates = AdminCertificates::default();
        certificates
            .list
            .extend([certificate("eve", None, 60), certificate("eve", Some("devs"), 120)]);
        let mut of_group = binding("devs", "", "edit", None);
        of_group["subjects"][0] = json!({"kind": "Group", "name": "devs"});
        let bindings = [
            found(ROLE_BINDINGS, binding("eve:view", "eve", "view", Some("a"))),
            found(CLUSTER_ROLE_BINDINGS, of_group),
            found(ROLE_BINDINGS, binding("ann:view", "ann", "view", Some("a"))),
        ];
        let eve = json!({
            "name": "eve",
            "groups": ["devs"],
            "roles": [{"name": "view", "namespace": "a"}, {"name": "edit", "namespace": null}],
            "expires": "1970-01-01T00:02:00Z",
        });
        // Her certificates were revoked.
        let roles = json!([{"name": "view", "namespace": "a"}]);
        let ann = json!({"name": "ann", "groups": [], "roles": roles, "expires": null});
        assert_eq!(describe(&certificates, &bindings, 30), json!({"users": [ann, eve]}));
        let other_groups = |name: &str, group: Option<&str>| {
            let new = CertificateUser { name: name.to_owned(), group: group.map(str::to_owned) };
            other_groups(&certificates, &new, 30).len()
        };
        assert_eq!(other_groups("eve", None), 1);
        assert_eq!(other_groups("eve", Some("devs")), 0);
        assert_eq!(other_groups("ann", None), 0);
    }
}
