//! `/logins/NAMESPACE[/REGISTRY]`: a namespace's logins to registries. Users who may not read
//! Secrets store and list them here, and nobody gets a password back.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use jiff::Timestamp;
use pontoon_admin_types::services::registries::{
    ListedLogin, LoginList, NewLogin, RemovedLogin, StoredLogin,
};
use pontoon_apiserver::Objects;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_dialect::{KubernetesApi, MountedApi};
use pontoon_http::{Body, percent};
use pontoon_image::{
    DefaultRegistry, ImageReference, LoginError, RegistryConfig, RegistryCredentials, check_login,
};
use pontoon_manager::view::View;
use pontoon_model::registry_logins::{LOGINS_PATH, RESOURCE_LOGINS, RegistryLogin, RegistryLogins};
use pontoon_model::resource::STACKS;
use pontoon_model::status::Status;
use pontoon_rbac::{AccessRequest, Identity};
use pontoon_services::logins::{LoginSecret, rules};
use serde_json::json;

/// A key of a Google service account has about 2.4 KB, and a token of Amazon's registry less.
const LOGIN_BYTES_MAX: usize = 16 << 10;
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Logins {
    pub kube: Arc<dyn KubernetesApi>,
    pub objects: Objects,
    pub view: Arc<View>,
    pub registries: Arc<RegistryConfig>,
}

impl MountedApi for Logins {
    fn serve(
        self: Arc<Self>,
        user: Identity,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(
            async move { self.handle(user, request).await.unwrap_or_else(RpcError::into_response) },
        )
    }
}

fn no_login(namespace: &str, registry: &str) -> RpcError {
    RpcError::not_found(format!(
        "the namespace {namespace} has no registry credentials for {registry}"
    ))
}

impl Logins {
    async fn handle(
        &self,
        user: Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, RpcError> {
        let (head, body) = request.into_parts();
        let path = head.uri.path().strip_prefix(LOGINS_PATH).unwrap_or_default();
        let (namespace, registry) = path.split_once('/').unwrap_or((path, ""));
        let (verb, registry) = match (&head.method, registry) {
            (&Method::GET, "") => ("list", String::new()),
            (&Method::PUT, registry) => ("update", scope(registry)?),
            // A GET is the dry run of the DELETE.
            (&Method::DELETE | &Method::GET, registry) => ("delete", scope(registry)?),
            _ => return Err(RpcError::not_found("unknown request")),
        };
        self.authorize(&user, verb, namespace, &registry)?;

        let answer = match head.method {
            Method::GET if registry.is_empty() => json!(self.list(namespace).await?),
            Method::GET => json!(self.check_removal(namespace, registry).await?),
            Method::PUT => {
                let login = checked(read_json(body).await?, &user)?;
                json!(match login.is_automatic {
                    true => self.store_copied(&user, namespace, registry, &login).await?,
                    false => self.store_chosen(&user, namespace, registry, &login).await?,
                })
            }
            _ => json!(self.remove(&user, namespace, registry).await?),
        };
        Ok(json(&answer))
    }

    async fn list(&self, namespace: &str) -> Result<LoginList, Status> {
        let mut list = LoginList::default();
        for secret in LoginSecret::ALL {
            list.logins.extend(listing(secret.read(&self.objects, namespace).await?));
        }
        Ok(list)
    }

    async fn store_chosen(
        &self,
        user: &Identity,
        namespace: &str,
        registry: String,
        login: &RegistryLogin,
    ) -> Result<StoredLogin, RpcError> {
        let warning = self.try_login(&registry, login).await?;
        let store = |logins: &mut RegistryLogins| rules::store_chosen(logins, &registry, login);
        self.change(user, namespace, LoginSecret::Chosen, store).await?;
        self.remove_from(user, namespace, LoginSecret::Copied, &registry).await?;
        Ok(StoredLogin { registry, is_stored: true, warning })
    }

    /// The login isn't checked here, because the lookup of its image follows at once.
    async fn store_copied(
        &self,
        user: &Identity,
        namespace: &str,
        repository: String,
        login: &RegistryLogin,
    ) -> Result<StoredLogin, RpcError> {
        let secret = LoginSecret::for_copied(&self.objects);
        let chosen = LoginSecret::Chosen.read(&self.objects, namespace).await?;
        // A migration narrows what the namespace's own Secret has.
        let is_too_wide =
            secret == LoginSecret::Copied && rules::host_of(&repository) == repository;
        let store = |logins: &mut RegistryLogins| match is_too_wide {
            true => rules::renew_copied(logins, &repository, login),
            false => rules::store_copied(logins, &repository, login),
        };
        let is_stored = !rules::has_chosen_for(&chosen, &repository)
            && self.change(user, namespace, secret, store).await?;
        Ok(StoredLogin { registry: repository, is_stored, warning: None })
    }

    async fn remove(
        &self,
        user: &Identity,
        namespace: &str,
        registry: String,
    ) -> Result<RemovedLogin, RpcError> {
        let mut is_removed = false;
        for secret in LoginSecret::ALL {
            is_removed |= self.remove_from(user, namespace, secret, &registry).await?;
        }
        if !is_removed {
            return Err(no_login(namespace, &registry));
        }
        Ok(RemovedLogin { registry })
    }

    async fn check_removal(
        &self,
        namespace: &str,
        registry: String,
    ) -> Result<RemovedLogin, RpcError> {
        for secret in LoginSecret::ALL {
            let mut logins = secret.read(&self.objects, namespace).await?;
            let count = logins.auths.len();
            rules::remove(&mut logins, &registry);
            if logins.auths.len() < count {
                return Ok(RemovedLogin { registry });
            }
        }
        Err(no_login(namespace, &registry))
    }

    async fn remove_from(
        &self,
        user: &Identity,
        namespace: &str,
        secret: LoginSecret,
        registry: &str,
    ) -> Result<bool, Status> {
        let remove = |logins: &mut RegistryLogins| {
            rules::remove(logins, registry);
            Ok(())
        };
        self.change(user, namespace, secret, remove).await
    }

    fn authorize(
        &self,
        user: &Identity,
        verb: &str,
        namespace: &str,
        name: &str,
    ) -> Result<(), RpcError> {
        if user.is_anonymous() {
            return Err(RpcError::new(StatusCode::UNAUTHORIZED, "Unauthorized"));
        }
        if namespace.is_empty() {
            return Err(RpcError::bad_request("the namespace is missing from the path"));
        }
        let (group, resource) = (STACKS.group, RESOURCE_LOGINS);
        let request = AccessRequest::Resource { verb, group, resource, subresource: "", name };
        self.kube.allows(user, namespace, &request).then_some(()).ok_or_else(|| {
            RpcError::forbidden(format!(
                "{} cannot {verb} {resource}.{group} in the namespace {namespace}; ask an \
                 administrator for the role pontoon:deployer",
                user.user
            ))
        })
    }

    /// Fails if the registry refuses a login, so that a typing error replaces no good one. Returns a
    /// warning if it cannot be asked.
    async fn try_login(
        &self,
        scope: &str,
        login: &RegistryLogin,
    ) -> Result<Option<String>, RpcError> {
        let host = rules::host_of(scope);
        let (username, password) = (login.username.clone(), login.password.clone());
        let check = check_login(host, RegistryCredentials { username, password }, &self.registries);
        let why = match tokio::time::timeout(CHECK_TIMEOUT, check).await {
            Ok(Ok(())) => return Ok(None),
            Ok(Err(error @ LoginError::Refused { .. })) => {
                return Err(RpcError::bad_request(error.to_string()));
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("{host} is not responding"),
        };
        Ok(Some(format!("the credentials were saved, but could not be verified: {why}")))
    }

    /// Returns whether `edit` has changed the logins.
    async fn change(
        &self,
        user: &Identity,
        namespace: &str,
        secret: LoginSecret,
        edit: impl Fn(&mut RegistryLogins) -> Result<(), Status>,
    ) -> Result<bool, Status> {
        let objects = match secret {
            LoginSecret::Chosen => self.objects.as_user(Arc::new(user.clone())),
            // The user has no rights in `kube-system`.
            LoginSecret::Copied => self.objects.clone(),
        };
        let Some(written) = secret.change(&objects, namespace, edit).await? else {
            return Ok(false);
        };
        // A build may follow at once.
        self.view.apply_written(written);
        Ok(true)
    }
}

/// `HOST[:PORT][/PATH]` as images name it, from that or from the URL that Docker keeps.
fn scope(encoded: &str) -> Result<String, RpcError> {
    let text = percent::decode::<String>(encoded).unwrap_or_default();
    let rest = text.split_once("://").map_or(text.as_str(), |(_, rest)| rest).trim_end_matches('/');
    let rest = match rest.split_once('/') {
        Some((host, "v1" | "v2")) => host,
        _ => rest,
    };

    let image = format!("{rest}/a/b").parse::<ImageReference>().ok();
    let image = image.filter(|image| image.registry().is_some());
    let name = image.map(|image| image.fully_qualified(&DefaultRegistry::default()).name());
    let scope = name.as_deref().and_then(|name| name.strip_suffix("/a/b"));
    scope.map(str::to_owned).ok_or_else(|| {
        RpcError::bad_request(format!(
            "{text:?} is not a registry, such as ghcr.io, docker.io or registry.example.com:5000"
        ))
    })
}

fn checked(login: NewLogin, user: &Identity) -> Result<RegistryLogin, RpcError> {
    let bytes = login.username.len() + login.password.len();
    if login.username.is_empty() || login.password.is_empty() || bytes > LOGIN_BYTES_MAX {
        let most = LOGIN_BYTES_MAX >> 10;
        return Err(RpcError::bad_request(format!(
            "registry credentials need a username and a password, of up to {most} KiB"
        )));
    }
    Ok(RegistryLogin {
        username: login.username,
        password: login.password,
        is_automatic: login.is_automatic,
        is_temporary: login.is_temporary,
        stored_by: user.user.clone(),
        stored_at: Some(Timestamp::now()),
    })
}

fn listing(logins: RegistryLogins) -> impl Iterator<Item = ListedLogin> {
    logins.auths.into_iter().map(|(key, login)| ListedLogin {
        registry: rules::scope_of(&key).to_owned(),
        username: login.username,
        stored_by: login.stored_by,
        stored_at: login.stored_at,
        is_automatic: login.is_automatic,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_has_one_name() {
        for (text, expected) in [
            ("GHCR.io", Some("ghcr.io")),
            ("https://index.docker.io/v1/", Some("docker.io")),
            ("r.test:5000/team/", Some("r.test:5000/team")),
            ("r.test/team/v2", Some("r.test/team/v2")),
            ("team", None),
            ("", None),
        ] {
            assert_eq!(scope(&percent::encode(text)).ok().as_deref(), expected, "{text}");
        }
    }
}
