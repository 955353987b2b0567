//! Impersonation: a client acts as another user by the `Impersonate-…` headers (`kubectl --as`). It
//! needs the verb `impersonate` for the user and for each group, UID and extra value.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};
use pontoon_http::percent;
use pontoon_model::names::SERVICE_ACCOUNT_USER_PREFIX;
use pontoon_model::status::Status;
use pontoon_rbac::{ANONYMOUS, AUTHENTICATED, Identity, UNAUTHENTICATED, service_account_groups};

use crate::authorize::{self, AccessDecision, Attributes};
use crate::host_access;
use crate::server::ServerContext;

pub(crate) const PREFIX: &str = "impersonate-";
pub(crate) const USER: &str = "impersonate-user";
pub(crate) const GROUP: &str = "impersonate-group";
pub(crate) const UID: &str = "impersonate-uid";
pub(crate) const EXTRA_PREFIX: &str = "impersonate-extra-";

/// The API group of the resources `uids` and `userextras`, which exist only in rules.
const AUTHENTICATION: &str = "authentication.k8s.io";

/// Whom the client impersonates, if it may; `None` without such headers.
pub(crate) async fn effective_identity(
    shared: &Arc<ServerContext>,
    identity: &Identity,
    headers: &HeaderMap,
) -> Result<Option<Identity>, Status> {
    let Some(requested) = requested_identity(headers)? else { return Ok(None) };
    // For an administrator, `dispatch` has not waited.
    shared.roles.wait_until_synced().await?;
    for attributes in needed_permissions(&requested) {
        let decision = authorize::authorize(shared, identity, &attributes).await;
        if decision != AccessDecision::Allowed {
            return Err(authorize::denial(identity, &attributes, None, ""));
        }
    }
    if let Some((namespace, account)) = service_account(&requested.user) {
        host_access::check_impersonation(shared, identity, namespace, account).await?;
    }
    Ok(Some(with_default_groups(requested)))
}

/// Removes the headers, which pods behind a proxy must not get.
pub(crate) fn remove_headers(headers: &mut HeaderMap) {
    let is_impersonation = |name: &&HeaderName| name.as_str().starts_with(PREFIX);
    let names: Vec<HeaderName> = headers.keys().filter(is_impersonation).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// The identity as the headers have it.
fn requested_identity(headers: &HeaderMap) -> Result<Option<Identity>, Status> {
    let mut requested = Identity::default();
    let mut extra = BTreeMap::<String, Vec<String>>::new();
    for (name, value) in headers {
        let name = name.as_str();
        if !name.starts_with(PREFIX) {
            continue;
        }
        let value = text(name, value)?;
        match name {
            USER => set_once(&mut requested.user, name, value)?,
            UID => set_once(&mut requested.uid, name, value)?,
            GROUP => requested.groups.push(value),
            _ => {
                // `check_headers` has refused all others.
                let key = name.strip_prefix(EXTRA_PREFIX).unwrap_or_default();
                let key = percent::decode(key).unwrap_or_else(|| key.to_owned());
                extra.entry(key.to_lowercase()).or_default().push(value);
            }
        }
    }
    requested.extra = extra;
    if !requested.user.is_empty() {
        return Ok(Some(requested));
    }
    if requested == Identity::default() {
        return Ok(None);
    }
    Err(Status::bad_request(
        "the request impersonates a group, UID or extra value, but no user: add the header Impersonate-User",
    ))
}

fn text(name: &str, value: &HeaderValue) -> Result<String, Status> {
    let text = std::str::from_utf8(value.as_bytes()).map(str::to_owned);
    text.map_err(|_| Status::bad_request(format!("the header {name} is not valid UTF-8")))
}

fn set_once(field: &mut String, name: &str, value: String) -> Result<(), Status> {
    if !field.is_empty() {
        return Err(Status::bad_request(format!("the header {name} can only be given once")));
    }
    *field = value;
    Ok(())
}

/// What the client must be allowed to do.
fn needed_permissions(requested: &Identity) -> Vec<Attributes<'_>> {
    let impersonate = Attributes::of_verb("impersonate");
    let user = match service_account(&requested.user) {
        Some((namespace, name)) => {
            Attributes { resource: "serviceaccounts", namespace, name, ..impersonate }
        }
        None => Attributes { resource: "users", name: &requested.user, ..impersonate },
    };
    let groups =
        requested.groups.iter().map(|name| Attributes { resource: "groups", name, ..impersonate });
    let in_authentication = Attributes { group: AUTHENTICATION, ..impersonate };
    let uid = Some(requested.uid.as_str()).filter(|uid| !uid.is_empty());
    let uid = uid.map(|name| Attributes { resource: "uids", name, ..in_authentication });
    let extra = requested.extra.iter().flat_map(|(subresource, values)| {
        values.iter().map(move |name| Attributes {
            resource: "userextras",
            subresource,
            name,
            ..in_authentication
        })
    });
    [user].into_iter().chain(groups).chain(uid).chain(extra).collect()
}

/// The namespace and name of a service account's user.
fn service_account(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix(SERVICE_ACCOUNT_USER_PREFIX)?.split_once(':')?;
    let is_valid = !namespace.is_empty() && !name.is_empty() && !name.contains(':');
    is_valid.then_some((namespace, name))
}

/// Adds the groups that the user would have after authentication.
fn with_default_groups(mut identity: Identity) -> Identity {
    if identity.groups.is_empty()
        && let Some((namespace, _)) = service_account(&identity.user)
    {
        identity.groups = service_account_groups(namespace).into();
    }
    let is_anonymous = identity.user == ANONYMOUS;
    let default = if is_anonymous { UNAUTHENTICATED } else { AUTHENTICATED };
    let has_one =
        |group: &String| group == UNAUTHENTICATED || (group == AUTHENTICATED && !is_anonymous);
    if !identity.groups.iter().any(has_one) {
        identity.groups.push(default.to_owned());
    }
    identity
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requested(pairs: &[(&'static str, &'static str)]) -> Result<Option<Identity>, Status> {
        let headers = pairs
            .iter()
            .map(|&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(name, value);
        }
        requested_identity(&map)
    }

    #[test]
    fn each_part_of_the_identity_needs_a_right() {
        let identity = requested(&[
            ("accept", "*/*"),
            (USER, "eve"),
            (GROUP, "devs"),
            (GROUP, "ops"),
            (UID, "7"),
            ("impersonate-extra-example.org%2fscopes", "view"),
        ]);
        let identity = identity.unwrap().unwrap();
        let needed: Vec<String> = needed_permissions(&identity)
            .iter()
            .map(|permission| {
                format!("{} {} {}", permission.group, permission.full_resource(), permission.name)
            })
            .collect();
        assert_eq!(
            needed,
            [
                " users eve",
                " groups devs",
                " groups ops",
                "authentication.k8s.io uids 7",
                "authentication.k8s.io userextras/example.org/scopes view",
            ]
        );
    }

    #[test]
    fn a_service_account_is_another_resource_than_a_user() {
        let identity = requested(&[(USER, "system:serviceaccount:a:bot")]).unwrap().unwrap();
        let permission = needed_permissions(&identity)[0];
        assert_eq!(
            (permission.resource, permission.namespace, permission.name),
            ("serviceaccounts", "a", "bot")
        );
        assert_eq!(with_default_groups(identity), Identity::service_account("a", "bot", ""));
        for user in ["system:serviceaccount:a", "system:serviceaccount::b", "eve"] {
            assert_eq!(service_account(user), None, "{user}");
        }
    }

    #[test]
    fn the_default_group_says_whether_the_user_is_authenticated() {
        for (user, groups, expected) in [
            ("eve", vec![], vec!["system:authenticated"]),
            ("eve", vec!["devs"], vec!["devs", "system:authenticated"]),
            ("eve", vec!["system:unauthenticated"], vec!["system:unauthenticated"]),
            ("system:anonymous", vec![], vec!["system:unauthenticated"]),
        ] {
            let groups = groups.into_iter().map(str::to_owned).collect();
            let identity = Identity { user: user.to_owned(), groups, ..Identity::default() };
            assert_eq!(with_default_groups(identity).groups, expected, "{user}");
        }
    }

    #[test]
    fn duplicate_and_inconsistent_headers_are_refused() {
        assert_eq!(requested(&[("accept", "*/*")]), Ok(None));
        for headers in [
            &[(USER, "eve"), (USER, "admin")][..],
            &[(USER, "eve"), (UID, "1"), (UID, "2")],
            &[(GROUP, "devs")],
            &[(UID, "1")],
            &[("impersonate-extra-scopes", "view")],
        ] {
            assert_eq!(requested(headers).unwrap_err().code, 400, "{headers:?}");
        }
    }
}
