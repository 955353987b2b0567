//! Manifests and tags. A manifest is kept byte for byte.

use std::collections::BTreeSet;
use std::io::Cursor;
use std::time::Duration;

use http::header::{CONTENT_LENGTH, CONTENT_TYPE, LINK, LOCATION};
use http::{Response, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use pontoon_distribution::records::SharedImage;
use pontoon_distribution::{changes, pushed};
use pontoon_http::{Body, UrlQuery, full, percent};
use pontoon_image::{BlobInfo, BlobPin, Digest, ImageReference, PushedManifest};
use serde_json::{Value, json};

use crate::blobs::{DIGEST_HEADER, parse_digest};
use crate::error::{RegistryError, RegistryResult};
use crate::repository::Repository;

const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
const DOCKER_TYPES: [&str; 2] = [
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
];
/// More than an image has layers.
const REFERENCES_MAX: usize = 256;
const READ_TIMEOUT: Duration = Duration::from_secs(60);

fn unknown(repository: &Repository<'_>, wanted: &str) -> RegistryError {
    RegistryError::not_found(
        "MANIFEST_UNKNOWN",
        format!("manifest {wanted} of {}", repository.name),
    )
}

/// The images with this tag or digest.
async fn named(repository: &Repository<'_>, wanted: &str) -> RegistryResult<Vec<SharedImage>> {
    let mut images = repository.images().await?;
    images.retain(|one| one.reference.tag() == Some(wanted) || one.digest.to_string() == wanted);
    Ok(images)
}

pub(crate) async fn get(
    repository: &Repository<'_>,
    wanted: &str,
) -> RegistryResult<Response<Body>> {
    let digest = match named(repository, wanted).await?.first() {
        Some(image) => {
            pushed::fetch(&*repository.registry.node, image).await.map(|()| image.digest)?
        }
        None => wanted.parse().map_err(|_| unknown(repository, wanted))?,
    };
    let _pin = repository.find_blob(digest).await?.ok_or_else(|| unknown(repository, wanted))?;
    let manifest = repository.store().read_manifest(digest).await.and_then(PushedManifest::parse);
    let manifest = manifest.map_err(|_| unknown(repository, wanted))?;

    let document: Value = serde_json::from_slice(&manifest.bytes).unwrap_or_default();
    let media_type = DOCKER_TYPES.into_iter().find(|name| document["mediaType"] == *name);
    let response = Response::builder()
        .header(
            CONTENT_TYPE,
            media_type.unwrap_or(if manifest.is_index { OCI_INDEX } else { OCI_MANIFEST }),
        )
        .header(CONTENT_LENGTH, manifest.bytes.len())
        .header(DIGEST_HEADER, digest.to_string());
    Ok(response.body(full(manifest.bytes))?)
}

/// Stores a manifest. Without a tag it lasts like a blob, for the index that will refer to it.
pub(crate) async fn put(
    repository: &Repository<'_>,
    name: &str,
    body: Body,
) -> RegistryResult<Response<Body>> {
    repository.check_host()?;
    let invalid = |why: &dyn std::fmt::Display| RegistryError::invalid("MANIFEST_INVALID", why);
    let reading = Limited::new(body, PushedManifest::BYTES_MAX as usize).collect();
    let read = tokio::time::timeout(READ_TIMEOUT, reading).await.map_err(|why| invalid(&why))?;
    let manifest = PushedManifest::parse(read.map_err(|why| invalid(&why))?.to_bytes())?;

    let mut pins = pin_references(repository, &manifest).await?;
    // Any blob can be a manifest, which then has not been checked.
    for entry in manifest.references.iter().filter(|_| manifest.is_index) {
        let below = PushedManifest::parse(repository.store().read_manifest(entry.digest).await?)?;
        if below.is_index {
            return Err(invalid(&"an index in an index is not supported"));
        }
        pins.extend(pin_references(repository, &below).await?);
    }

    let is_digest = name.contains(':');
    let digest = if is_digest { parse_digest(name)? } else { Digest::of(&manifest.bytes) };
    if is_digest {
        let blob = BlobInfo { digest, size: manifest.bytes.len() as u64 };
        let pin = repository.store().add_pinned_blob(blob, Box::new(Cursor::new(manifest.bytes)));
        repository.registry.uploads.hold(repository, digest, pin.await?)?;
    } else {
        let reference = format!("{}/{}:{name}", repository.host, repository.name);
        let reference: ImageReference = reference.parse().map_err(|why| invalid(&why))?;
        repository.check_room_for(&reference).await?;
        pushed::add(&*repository.registry.node, &reference, &manifest).await?;
        move_other_names(repository, &reference, &manifest).await?;
    }

    let response = Response::builder()
        .status(StatusCode::CREATED)
        .header(LOCATION, format!("/v2/{}/manifests/{digest}", repository.name))
        .header(DIGEST_HEADER, digest.to_string());
    Ok(response.body(full(""))?)
}

/// Checks that the repository has all that a manifest or an index refers to.
async fn pin_references(
    repository: &Repository<'_>,
    manifest: &PushedManifest,
) -> RegistryResult<Vec<BlobPin>> {
    if manifest.references.len() > REFERENCES_MAX {
        return Err(RegistryError::invalid(
            "MANIFEST_INVALID",
            format!("an index has at most {REFERENCES_MAX} manifests"),
        ));
    }

    let mut pins = Vec::new();
    for BlobInfo { digest, size } in &manifest.references {
        let missing =
            || RegistryError::invalid("MANIFEST_BLOB_UNKNOWN", format!("{digest} was not pushed"));
        pins.push(repository.find_blob(*digest).await?.ok_or_else(missing)?);
        if repository.store().open_blob(digest).await?.1 != *size {
            return Err(RegistryError::invalid(
                "MANIFEST_INVALID",
                format!("{digest} does not have {size} bytes"),
            ));
        }
    }
    Ok(pins)
}

/// Gives the new image to the same tag where it was pushed through another manager's name.
async fn move_other_names(
    repository: &Repository<'_>,
    reference: &ImageReference,
    manifest: &PushedManifest,
) -> RegistryResult<()> {
    let digest = Digest::of(&manifest.bytes);
    for other in named(repository, reference.tag().unwrap_or_default()).await? {
        if other.digest != digest {
            pushed::add(&*repository.registry.node, &other.reference, manifest).await?;
        }
    }
    Ok(())
}

/// Removes a tag, or all tags of a digest.
pub(crate) async fn delete(
    repository: &Repository<'_>,
    wanted: &str,
) -> RegistryResult<Response<Body>> {
    let (images, uploads) = (named(repository, wanted).await?, &repository.registry.uploads);
    let was_held = wanted.parse().is_ok_and(|digest| uploads.release(repository.name, digest));
    if images.is_empty() && !was_held {
        return Err(unknown(repository, wanted));
    }

    for image in images {
        changes::remove(&*repository.registry.node, &image.reference).await?;
    }
    Ok(Response::builder().status(StatusCode::ACCEPTED).body(full(""))?)
}

pub(crate) async fn tags(
    repository: &Repository<'_>,
    uri: &Uri,
    query: &UrlQuery,
) -> RegistryResult<Response<Body>> {
    let images = repository.images().await?;
    if images.is_empty() {
        return Err(RegistryError::not_found(
            "NAME_UNKNOWN",
            format!("repository {}", repository.name),
        ));
    }
    let tags = images.iter().filter_map(|image| image.reference.tag()).map(str::to_owned);
    page("tags", tags.collect(), json!({"name": repository.name}), uri, query)
}

/// A `document` with the part of a list that the parameters `n` and `last` select.
pub(crate) fn page(
    field: &str,
    names: BTreeSet<String>,
    mut document: Value,
    uri: &Uri,
    query: &UrlQuery,
) -> RegistryResult<Response<Body>> {
    let count = query.first("n").map_or(Ok(usize::MAX), |count| count.parse());
    let count = count
        .map_err(|_| RegistryError::invalid("PAGINATION_NUMBER_INVALID", "n is not a number"))?;
    let mut rest = names.into_iter().filter(|name| Some(name) > query.first("last"));
    let names: Vec<String> = rest.by_ref().take(count).collect();

    let mut response = Response::builder().header(CONTENT_TYPE, "application/json");
    if let (Some(last), Some(_)) = (names.last(), rest.next()) {
        let next =
            format!("<{}?n={count}&last={}>; rel=\"next\"", uri.path(), percent::encode(last));
        response = response.header(LINK, next);
    }
    document[field] = json!(names);
    Ok(response.body(full(document.to_string()))?)
}
