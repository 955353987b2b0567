//! Converts objects to values in the store and back, and reads them. The values of Secrets are
//! encrypted, and custom objects are stored in the storage version of their definition.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use pontoon_model::object::{Meta, Object};
use pontoon_model::resource::{ENCRYPTED, Resource};
use pontoon_model::status::{InnerReason, Status};
use pontoon_store::{Compare, CompareOp, KeyValue, Operand, Range, Read, prefix_end};

use crate::definitions::check_creation;
use crate::error::{object_error, read_error};
use crate::storage::Storage;
use crate::storage::encryption::{
    EncryptionError, SECRETS_ENCRYPTION, SecretsEncryption, SecretsKeyring,
};

/// The largest stored object: 1.5 MiB of JSON.
const MAX_BYTES: usize = 3 << 19;

/// An object as it is written to the store.
pub(crate) struct StoredValue {
    pub(crate) value: Bytes,
    /// The condition under which the value may be written, if there is one.
    pub(crate) condition: Option<Compare>,
}

/// The objects of a kind in a namespace, or all that are not in one.
pub(crate) struct Listed {
    pub(crate) objects: Vec<Object>,
    /// The condition that none was created or changed since.
    pub(crate) unchanged: Compare,
}

/// Decodes a stored object. `known` is its metadata, if that was decoded before.
pub(crate) fn decode(
    resource: &'static Resource,
    keyring: &SecretsKeyring,
    known: Option<Arc<Meta>>,
    kv: &KeyValue,
) -> Result<Object, Status> {
    if let Some(meta) = known
        && let Some(object) = Object::with_meta(resource, kv.value.clone(), meta)
    {
        return Ok(object);
    }
    let value = match ENCRYPTED.contains(&resource) {
        true => keyring.decrypt(&kv.key, &kv.value).map_err(|e| encryption_error(kv, &e))?,
        false => kv.value.clone(),
    };
    let object = Object::from_stored(resource, value, kv.mod_revision);
    object.map_err(|error| {
        let key = String::from_utf8_lossy(&kv.key);
        Status::internal(format!(
            "the value of the key {key} in the store is not a valid object ({error}); if it was written by hand, delete the key"
        ))
    })
}

/// The error for a Secret that cannot be encrypted or decrypted.
pub(crate) fn encryption_error(kv: &KeyValue, error: &EncryptionError) -> Status {
    let message = format!("the Secret {}: {error}", String::from_utf8_lossy(&kv.key));
    match error {
        EncryptionError::MissingKey(_) => Status {
            inner_reason: Some(InnerReason::MissingSecretsKey),
            ..Status::service_unavailable(message)
        },
        EncryptionError::Damaged | EncryptionError::NoRandomBytes => Status::internal(message),
    }
}

/// Rejects an object that is too large.
pub(crate) fn check_size(object: Object) -> Result<Object, Status> {
    check_length(object.stored().len()).map(|()| object)
}

fn check_length(bytes: usize) -> Result<(), Status> {
    if bytes > MAX_BYTES {
        let message =
            format!("Request entity too large: limit is {MAX_BYTES}, the object has {bytes} bytes");
        return Err(Status::too_large(message));
    }
    Ok(())
}

/// The objects in some values of the store, or why they are damaged.
type Decoded<'d> = Box<dyn Iterator<Item = Result<Object, Status>> + Send + 'd>;

impl Storage {
    /// Encodes an object for the store, and returns it as a read will. That differs for a custom
    /// object whose storage version lacks some of its fields, or has other defaults.
    pub(crate) async fn encode_written(
        &self,
        object: Object,
    ) -> Result<(Object, StoredValue), Status> {
        let (stored, resource) = (self.encode(&object).await?, object.resource);
        let Some(unversioned) = resource.stored_as.filter(|_| stored.value != object.stored())
        else {
            return Ok((object, stored));
        };
        let revision = object.meta.resource_version;
        let converted = Object::from_stored(unversioned, stored.value.clone(), revision);
        let mut served =
            self.serve(resource, vec![converted.map_err(|e| object_error(&e))?]).await?;
        Ok((served.pop().unwrap_or(object), stored))
    }

    /// Which key encrypts Secrets, and the revision of that record; 0 if there is none.
    pub(crate) async fn secrets_encryption(
        &self,
        read: Read,
    ) -> Result<(SecretsEncryption, u64), Status> {
        let Some(kv) = self.key_value(SECRETS_ENCRYPTION.to_owned(), read).await? else {
            return Ok((SecretsEncryption::default(), 0));
        };
        let record = serde_json::from_slice(&kv.value).map_err(|error| {
            Status::internal(format!("read the value of {SECRETS_ENCRYPTION}: {error}"))
        })?;
        Ok((record, kv.mod_revision))
    }

    /// Encodes an object for the store. A Secret is encrypted with the current key, on condition
    /// that no other manager has changed the key meanwhile.
    pub(crate) async fn encode(&self, object: &Object) -> Result<StoredValue, Status> {
        if object.resource.is_custom {
            return Box::pin(self.encode_custom(object)).await;
        }
        let plain = object.in_storage_version().map_err(|e| object_error(&e))?.stored();
        if !ENCRYPTED.contains(&object.resource) {
            return Ok(StoredValue { value: plain, condition: None });
        }
        let (encryption, revision) = self.secrets_encryption(Read::Local).await?;
        let value = match &encryption.current {
            None => plain,
            Some(id) => {
                let key = object.key();
                self.keyring().encrypt(id, key.as_bytes(), &plain).map_err(|error| {
                    Status::service_unavailable(format!("encrypt the Secret {key}: {error}"))
                })?
            }
        };
        let condition = Some(Compare::unchanged(SECRETS_ENCRYPTION, revision));
        Ok(StoredValue { value, condition })
    }

    /// Converts a custom object to the storage version, on condition that its definition stays the
    /// same. That may call a webhook.
    async fn encode_custom(&self, object: &Object) -> Result<StoredValue, Status> {
        let resource = object.resource;
        let definition = self.kinds().converter().definitions.current(resource).await?;
        if object.meta.resource_version == 0 {
            check_creation(resource, &object.meta.name, &definition)?;
        }
        let kind = definition.kind.as_ref().ok_or_else(Status::no_such_path)?;
        self.check_pin(resource, kind)?;
        let value = self.kinds().converter().store(kind, object).await?;
        check_length(value.len())?;
        Ok(StoredValue { value, condition: Some(definition.unchanged(resource)) })
    }

    /// Decodes a stored object. A custom one is not converted: its resource is the unversioned one.
    pub(crate) fn decode(
        &self,
        resource: &'static Resource,
        kv: &KeyValue,
    ) -> Result<Object, Status> {
        self.decoder(resource)(kv)
    }

    /// [`Storage::decode`] for many objects of a resource.
    fn decoder(&self, resource: &'static Resource) -> impl Fn(&KeyValue) -> Result<Object, Status> {
        let resource = resource.stored_as.unwrap_or(resource);
        let cache = self.started_cache(resource);
        move |kv| {
            let known = cache.as_ref().and_then(|cache| cache.meta(kv));
            decode(resource, self.keyring(), known, kv)
        }
    }

    /// Decodes stored objects for clients of a resource. Custom ones are converted together.
    pub(crate) async fn decode_all<'a>(
        &'a self,
        resource: &'static Resource,
        stored: &'a [Arc<KeyValue>],
    ) -> Result<Decoded<'a>, Status> {
        let decode = self.decoder(resource);
        let objects: Decoded<'a> = Box::new(stored.iter().map(move |kv| decode(kv)));
        if resource.stored_as.is_none() {
            return Ok(objects);
        }
        let served = self.serve(resource, objects.collect::<Result<_, _>>()?).await?;
        Ok(Box::new(served.into_iter().map(Ok)))
    }

    /// Converts stored custom objects. Boxed, so that the futures of other reads stay small.
    pub(crate) fn serve(
        &self,
        resource: &'static Resource,
        stored: Vec<Object>,
    ) -> BoxFuture<'_, Result<Vec<Object>, Status>> {
        Box::pin(async move {
            let kind = self.kinds().converter().kind(resource).await?;
            self.check_pin(resource, &kind)?;
            self.kinds().converter().serve(&kind, resource, stored).await
        })
    }

    /// Reads a key.
    pub(crate) async fn key_value(
        &self,
        key: String,
        read: Read,
    ) -> Result<Option<Arc<KeyValue>>, Status> {
        let response =
            self.store().range(Range::key(key), read).await.map_err(|e| read_error(&e))?;
        Ok(response.kvs.into_iter().next())
    }

    /// Reads all objects with the resource's prefix.
    pub(crate) async fn load_all(
        &self,
        resource: &'static Resource,
        namespace: Option<&str>,
        read: Read,
    ) -> Result<Listed, Status> {
        let prefix = resource.prefix(namespace);
        let response = self.store().range(Range::prefix(prefix.clone()), read).await;
        let response = response.map_err(|e| read_error(&e))?;
        let objects = self.decode_all(resource, &response.kvs).await?.collect::<Result<_, _>>()?;
        let end = Some(prefix_end(prefix.as_bytes()));
        let next_revision = Operand::Mod(response.revision.saturating_add(1));
        let unchanged = Compare { end, ..Compare::new(prefix, CompareOp::Less, next_revision) };
        Ok(Listed { objects, unchanged })
    }

    /// Reads an object; 404 if it does not exist.
    pub(crate) async fn load(
        &self,
        resource: &'static Resource,
        namespace: Option<&str>,
        name: &str,
        read: Read,
    ) -> Result<Object, Status> {
        // With a slash it could be the key of another object.
        let is_valid = |part: &str| !part.is_empty() && !part.contains('/');
        if !is_valid(name) || namespace.is_some_and(|n| resource.namespaced && !is_valid(n)) {
            return Err(Status::not_found(resource, name));
        }
        let kv = self.key_value(resource.key(namespace, name), read).await?;
        let object =
            self.decode(resource, &*kv.ok_or_else(|| Status::not_found(resource, name))?)?;
        if resource.stored_as.is_none() {
            return Ok(object);
        }
        let served = self.serve(resource, vec![object]).await?.pop();
        served.ok_or_else(|| Status::not_found(resource, name))
    }
}
