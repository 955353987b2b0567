//! A namespace's registry credentials. A *chosen* login comes from `pontoon registry login`, and
//! serves a whole registry or path. A *copied* login comes from a user's `docker login`, and serves
//! only a repository that the user has deployed.

pub mod rules;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Namespace, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use pontoon_agent_state::copied_logins;
use pontoon_apiserver::{Objects, WriteOptions, WrittenPart};
use pontoon_cache::{Cache, Key};
use pontoon_image::Keychain;
use pontoon_model::names::{NAMESPACE_SYSTEM, SECRET_TYPE_DOCKER_CONFIG};
use pontoon_model::object::Object;
use pontoon_model::registry_logins::{KEY, RegistryLogins, SECRET};
use pontoon_model::resource::{NAMESPACES, SECRETS};
use pontoon_model::status::Status;
use serde_json::json;

/// The protocol version from which managers send [`LoginSecret::Copied`] to the nodes.
pub const COPIED_SECRET_PROTOCOL: u32 = 11;
/// For writes that conflict with those of others.
const ATTEMPTS: usize = 10;

/// The two Secrets that hold a namespace's logins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LoginSecret {
    /// In the namespace. Before [`COPIED_SECRET_PROTOCOL`], it also has the copied logins.
    Chosen,
    /// In `kube-system`, where the namespace's users can't read it. The namespace owns it.
    Copied,
}

impl LoginSecret {
    pub const ALL: [Self; 2] = [Self::Chosen, Self::Copied];

    /// The Secret in which this cluster stores copied logins.
    #[must_use]
    pub fn for_copied(objects: &Objects) -> Self {
        match objects.store().protocol() >= COPIED_SECRET_PROTOCOL {
            true => Self::Copied,
            false => Self::Chosen,
        }
    }

    fn key(self, namespace: &str) -> Key {
        match self {
            Self::Chosen => Key::new(SECRETS, Some(namespace), SECRET),
            Self::Copied => {
                Key::new(SECRETS, Some(NAMESPACE_SYSTEM), &copied_logins::secret_name(namespace))
            }
        }
    }

    #[must_use]
    pub fn cached(self, cache: &Cache, namespace: &str) -> Option<Secret> {
        cache.entry(&self.key(namespace))?.object.typed().ok()
    }

    /// Empty if the namespace has no such logins.
    #[must_use]
    pub fn keychain(self, cache: &Cache, namespace: &str) -> Keychain {
        let json = self.cached(cache, namespace).and_then(|secret| secret.data?.remove(KEY));
        let parse = match self {
            Self::Chosen => Keychain::of_config_json,
            Self::Copied => Keychain::of_repositories_json,
        };
        json.and_then(|json| parse(&json.0).ok()).unwrap_or_default()
    }

    /// Reads the logins from the store.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn read(self, objects: &Objects, namespace: &str) -> Result<RegistryLogins, Status> {
        Ok(RegistryLogins::of(&self.stored(objects, namespace).await?))
    }

    /// A missing Secret is an empty one without a uid.
    async fn stored(self, objects: &Objects, namespace: &str) -> Result<Secret, Status> {
        let key = self.key(namespace);
        match objects.get_as(Some(key.namespace()), &key.name).await {
            Err(status) if status.is_not_found() => Ok(Secret::default()),
            secret => secret,
        }
    }

    /// Edits the logins, and returns the written Secret if that has changed them.
    ///
    /// # Errors
    /// Those of `edit` and of the write.
    pub async fn change(
        self,
        objects: &Objects,
        namespace: &str,
        edit: impl Fn(&mut RegistryLogins) -> Result<(), Status>,
    ) -> Result<Option<Object>, Status> {
        let mut attempts = 1;
        loop {
            let secret = self.stored(objects, namespace).await?;
            let before = RegistryLogins::of(&secret);
            let mut logins = before.clone();
            edit(&mut logins)?;
            if logins == before {
                return Ok(None);
            }

            match self.write(objects, namespace, secret, &logins).await {
                Err(status)
                    if attempts < ATTEMPTS
                        && (status.is_conflict() || status.is_already_exists()) =>
                {
                    attempts += 1;
                }
                written => return written.map(Some),
            }
        }
    }

    async fn write(
        self,
        objects: &Objects,
        namespace: &str,
        mut secret: Secret,
        logins: &RegistryLogins,
    ) -> Result<Object, Status> {
        let key = self.key(namespace);
        secret.metadata.name = Some(key.name.clone());
        secret.data =
            Some([(KEY.to_owned(), ByteString(json!(logins).to_string().into_bytes()))].into());
        match self {
            Self::Chosen => secret.type_ = Some(SECRET_TYPE_DOCKER_CONFIG.to_owned()),
            Self::Copied => {
                let owner = objects.get_as(None, namespace).await?;
                secret.metadata.owner_references = Some(vec![namespace_owner(&owner)]);
            }
        }

        let (value, options) = (json!(secret), WriteOptions::default());
        let namespace = Some(key.namespace());
        match secret.metadata.uid {
            Some(_) => {
                let part = WrittenPart::None;
                objects.update(SECRETS, namespace, &key.name, value, part, &options).await
            }
            None => objects.create(SECRETS, namespace, value, &options).await,
        }
    }
}

/// Ties an object in `kube-system` to a namespace, so that a new one of that name doesn't get it.
#[must_use]
pub fn namespace_owner(namespace: &Namespace) -> OwnerReference {
    OwnerReference {
        api_version: "v1".to_owned(),
        kind: NAMESPACES.kind.to_owned(),
        name: namespace.metadata.name.clone().unwrap_or_default(),
        uid: namespace.metadata.uid.clone().unwrap_or_default(),
        ..OwnerReference::default()
    }
}

/// All logins of a namespace.
#[must_use]
pub fn keychain(cache: &Cache, namespace: &str) -> Keychain {
    let mut keychain = LoginSecret::Chosen.keychain(cache, namespace);
    keychain.extend(LoginSecret::Copied.keychain(cache, namespace));
    keychain
}
