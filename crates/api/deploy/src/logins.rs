//! `/logins/NAMESPACE[/REGISTRY]`: a namespace's logins to registries. Users who may not read
//! Secrets store and list them here, and nobody gets a password back.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use pontoon_admin_types::services::registries::{
    ListedLogin, LoginList, NewLogin, RemovedLogin, StoredLogin,
};
use pontoon_apiserver::{Objects, WriteOptions, WrittenPart};
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_dialect::{KubernetesApi, MountedApi};
use pontoon_http::{Body, percent};
use pontoon_image::{
    DefaultRegistry, ImageReference, LoginError, RegistryConfig, RegistryCredentials, check_login,
};
use pontoon_manager::view::View;
use pontoon_model::names::SECRET_TYPE_DOCKER_CONFIG;
use pontoon_model::registry_logins::{
    KEY, LOGINS_PATH, RESOURCE_LOGINS, RegistryLogin, RegistryLogins, SECRET,
};
use pontoon_model::resource::{SECRETS, STACKS};
use pontoon_model::status::Status;
use pontoon_rbac::{AccessRequest, Identity};
use serde_json::json;

const LOGINS_MAX: usize = 50;
/// A key of a Google service account has about 2.4 KB, and a token of Amazon's registry less.
const LOGIN_BYTES_MAX: usize = 16 << 10;
/// Docker's format allows a scheme in a key, which gives a registry a second entry.
const SECOND_KEY_PREFIX: &str = "https://";
/// For writes that meet those of others.
const ATTEMPTS: usize = 10;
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
            (&Method::DELETE, registry) => ("delete", scope(registry)?),
            _ => return Err(RpcError::not_found("unknown request")),
        };
        self.authorize(&user, verb, namespace, &registry)?;

        let user = Arc::new(user);
        let answer = match head.method {
            Method::GET => listing(&RegistryLogins::of(&self.read(namespace).await?)),
            Method::PUT => {
                let login = checked(read_json(body).await?, &user)?;
                let warning = self.try_login(&registry, &login).await?;
                let is_stored = self
                    .change(&user, namespace, |logins| store(logins, &registry, &login))
                    .await?;
                json!(StoredLogin { registry, is_stored, warning })
            }
            _ => {
                let missing = || {
                    RpcError::not_found(format!(
                        "the namespace {namespace} has no registry credentials for {registry}"
                    ))
                };
                self.change(&user, namespace, |logins| {
                    logins.auths.remove(&second_key(&registry));
                    logins.auths.remove(&registry).map(|_| true).ok_or_else(missing)
                })
                .await?;
                json!(RemovedLogin { registry })
            }
        };
        Ok(json(&answer))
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
        // The look-up of its images follows at once.
        if login.is_automatic {
            return Ok(None);
        }

        let host = scope.split('/').next().unwrap_or(scope);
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

    /// A missing Secret is an empty one without a uid.
    async fn read(&self, namespace: &str) -> Result<Secret, Status> {
        match self.objects.get_as(Some(namespace), SECRET).await {
            Err(status) if status.is_not_found() => Ok(Secret::default()),
            secret => secret,
        }
    }

    /// Saves the logins if `edit` says that it has changed them, and returns what it has said.
    async fn change(
        &self,
        user: &Arc<Identity>,
        namespace: &str,
        edit: impl Fn(&mut RegistryLogins) -> Result<bool, RpcError>,
    ) -> Result<bool, RpcError> {
        let (objects, options) = (self.objects.as_user(Arc::clone(user)), WriteOptions::default());
        for _ in 0..ATTEMPTS {
            let mut secret = self.read(namespace).await?;
            let mut logins = RegistryLogins::of(&secret);
            if !edit(&mut logins)? {
                return Ok(false);
            }

            secret.metadata.name = Some(SECRET.to_owned());
            secret.type_ = Some(SECRET_TYPE_DOCKER_CONFIG.to_owned());
            secret.data =
                Some([(KEY.to_owned(), ByteString(json!(logins).to_string().into_bytes()))].into());
            let (namespace, value) = (Some(namespace), json!(secret));
            let written = match secret.metadata.uid {
                Some(_) => {
                    objects
                        .update(SECRETS, namespace, SECRET, value, WrittenPart::None, &options)
                        .await
                }
                None => objects.create(SECRETS, namespace, value, &options).await,
            };
            match written {
                Err(status) if status.is_conflict() || status.is_already_exists() => {}
                written => {
                    // A build may follow at once.
                    self.view.apply_written(written?);
                    return Ok(true);
                }
            }
        }
        Err(RpcError::conflict("someone else is changing the registry credentials; try again"))
    }
}

/// `HOST[:PORT][/PATH]` as images name it, from that or from the URL that Docker keeps.
fn scope(encoded: &str) -> Result<String, RpcError> {
    let text = percent::decode::<String>(encoded).unwrap_or_default();
    let rest = text.split_once("://").map_or(text.as_str(), |(_, rest)| rest).trim_end_matches('/');
    let rest = rest.strip_suffix("/v1").or_else(|| rest.strip_suffix("/v2")).unwrap_or(rest);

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

/// Returns whether the logins have changed. One that a person has chosen for the cluster is not
/// replaced by what a client happens to have, and a temporary token replaces no lasting login.
fn store(
    logins: &mut RegistryLogins,
    registry: &str,
    login: &RegistryLogin,
) -> Result<bool, RpcError> {
    let is_kept = |present: &RegistryLogin| {
        let is_same = (&present.username, &present.password) == (&login.username, &login.password);
        login.is_automatic && (is_same || !present.is_automatic)
    };
    let present = logins.auths.get(registry);
    if present.is_some_and(is_kept) {
        return Ok(false);
    }

    if login.is_temporary && present.is_some_and(|present| !present.is_temporary) {
        logins.auths.insert(second_key(registry), login.clone());
    } else {
        logins.auths.remove(&second_key(registry));
        logins.auths.insert(registry.to_owned(), login.clone());
    }
    match logins.auths.len() > LOGINS_MAX {
        true => Err(RpcError::bad_request(format!(
            "a namespace can store credentials for at most {LOGINS_MAX} registries; remove some \
             with `pontoon registry logout`"
        ))),
        false => Ok(true),
    }
}

/// The key of a temporary token that is stored beside a lasting login. Pulls try both.
fn second_key(registry: &str) -> String {
    format!("{SECOND_KEY_PREFIX}{registry}")
}

fn listing(logins: &RegistryLogins) -> serde_json::Value {
    let entry = |(registry, login): (&String, &RegistryLogin)| ListedLogin {
        registry: registry.trim_start_matches(SECOND_KEY_PREFIX).to_owned(),
        username: login.username.clone(),
        stored_by: login.stored_by.clone(),
        stored_at: login.stored_at,
        is_automatic: login.is_automatic,
    };
    json!(LoginList { logins: logins.auths.iter().map(entry).collect() })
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
            ("team", None),
            ("", None),
        ] {
            assert_eq!(scope(&percent::encode(text)).ok().as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn a_clients_login_replaces_no_chosen_one() {
        let login = |password: &str, is_automatic| RegistryLogin {
            password: password.to_owned(),
            is_automatic,
            ..RegistryLogin::default()
        };
        let mut logins = RegistryLogins::default();
        for (new, is_stored) in [
            (login("first", true), true),
            (login("first", true), false),
            (login("renewed", true), true),
            (login("chosen", false), true),
            (login("personal", true), false),
        ] {
            assert_eq!(store(&mut logins, "r.test", &new).unwrap(), is_stored, "{}", new.password);
        }
        assert!(!listing(&logins).to_string().contains("chosen"));
    }

    #[test]
    fn a_temporary_token_is_stored_beside_a_lasting_login() {
        let mut logins = RegistryLogins::default();
        let mut passwords_after = |password: &str, is_temporary| {
            let login = RegistryLogin {
                username: "me".to_owned(),
                password: password.to_owned(),
                is_automatic: true,
                is_temporary,
                ..RegistryLogin::default()
            };
            assert!(store(&mut logins, "r.test", &login).unwrap());
            let config = json!(logins).to_string();
            let keychain = pontoon_image::Keychain::of_config_json(config.as_bytes()).unwrap();
            let matching = keychain.matching("r.test", "web");
            Vec::from_iter(matching.iter().map(|it| it.password.as_str())).join(" ")
        };
        assert_eq!(passwords_after("job-1", true), "job-1");
        assert_eq!(passwords_after("laptop", false), "laptop");
        assert_eq!(passwords_after("job-2", true), "job-2 laptop");
        assert_eq!(passwords_after("job-3", true), "job-3 laptop");
        assert_eq!(passwords_after("renewed", false), "renewed");
    }
}
