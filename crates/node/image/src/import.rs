//! Imports a root filesystem tar as an image with one layer.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;

use pontoon_tree::TarReader;
use serde::Serialize;

use crate::archive::{empty_archive, stored_compression};
use crate::compression::{Compression, decompress, detect};
use crate::digest::{Digest, HashingStream};
use crate::error::{ImageError, Result};
use crate::image::{BlobInfo, Image, ImportChanges, Origin};
use crate::manifest::{MAX_CONFIG, Manifest, architecture};
use crate::progress::{Phase, Progress};
use crate::reference::ImageReference;
use crate::store::{ExpectedBlob, NameAssignment, StoreState};

/// Stores the tar as a layer, checks that it is complete, and creates the image. Blocking.
pub(crate) fn import(
    store: &StoreState,
    reader: impl Read,
    reference: &ImageReference,
    changes: &ImportChanges,
    progress: &Progress,
) -> Result<Arc<Image>> {
    check_changes(changes)?;
    let mut session = store.pins.session();
    let limit = store.limits.bytes;
    let (received_compression, stream) = detect(reader).map_err(ImageError::Archive)?;
    // The layer is stored as it was received, but never as xz, which other programs could not read.
    let reader: Box<dyn Read + '_> = match received_compression {
        Compression::Xz => decompress(stream, limit).map_err(ImageError::Archive)?,
        _ => Box::new(stream),
    };
    let any_content = ExpectedBlob::AtMost(limit);
    let layer = store.files.add_blob_with_progress(reader, any_content, &mut session, |read| {
        progress.step("archive", Phase::Reading, read, None);
    })?;
    let diff_id = verify_tar(store, &layer)?;
    let config = config_json(changes, &diff_id)?;
    let config =
        store.files.add_blob(&config[..], ExpectedBlob::AtMost(MAX_CONFIG), &mut session)?;
    let media_type = stored_compression(store, &layer.digest)?.layer_media_type();
    let manifest = Manifest::build(&config, &[(layer, media_type)]);
    store.create_from_manifest(
        &NameAssignment::new(reference, Origin::Loaded),
        &manifest,
        &mut session,
        progress,
    )
}

/// Reads the whole tar of a stored layer, and returns its diff ID, the digest of the uncompressed
/// tar. Unlike a pulled layer, an imported one has no digest to compare with. So the end-of-archive
/// mark is required, which a truncated tar lacks.
fn verify_tar(store: &StoreState, layer: &BlobInfo) -> Result<Digest> {
    let path = store.files.blob(&layer.digest);
    let file = std::fs::File::open(&path).map_err(ImageError::io("open", path))?;
    let scan = || -> io::Result<Digest> {
        let plain = decompress(file, store.limits.bytes)?;
        let mut tar = TarReader::new(HashingStream::new(plain), store.limits.entries);
        let mut probe = ContentProbe::default();
        while let Some(entry) = tar.next_entry()? {
            probe.observe(&entry.path);
        }
        probe.reject_image_archive()?;
        if tar.is_empty() {
            return Err(empty_archive());
        }
        if !tar.has_end_mark() {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the archive is cut off: its end mark is missing",
            ));
        }
        let (_, digest, _) = tar.drain()?.finish();
        Ok(digest)
    };
    scan().map_err(ImageError::Archive)
}

/// Detects image archives by the names of their files: users may import one by mistake, although it
/// is not a root filesystem.
#[derive(Default)]
struct ContentProbe {
    /// Whether there is a `manifest.json`, as in a docker-archive.
    has_manifest_json: bool,
    /// Whether there is an `oci-layout`, as in an oci-archive.
    has_oci_layout: bool,
    /// Whether there are files that may be an image's layers.
    has_layer_files: bool,
    /// Whether there is a directory such as `etc`, which only root filesystems have.
    has_system_directory: bool,
}

impl ContentProbe {
    fn observe(&mut self, path: &[u8]) {
        let path = path.strip_prefix(b"./").unwrap_or(path);
        self.has_manifest_json |= path == b"manifest.json";
        self.has_oci_layout |= path == b"oci-layout";
        self.has_layer_files |= path.starts_with(b"blobs/sha256/") || is_docker_layer(path);
        let top_level = path.split(|&byte| byte == b'/').next().unwrap_or_default();
        self.has_system_directory |=
            matches!(top_level, b"bin" | b"etc" | b"lib" | b"usr" | b"sbin" | b"var");
    }

    fn reject_image_archive(&self) -> io::Result<()> {
        if !self.has_layer_files || self.has_system_directory {
            return Ok(());
        }
        let kind = match (self.has_oci_layout, self.has_manifest_json) {
            (true, _) => "an oci-archive",
            (false, true) => "a docker-archive",
            (false, false) => return Ok(()),
        };
        let message = format!("this is {kind}, not a root filesystem: use `pontoon image load`");
        Err(io::Error::new(io::ErrorKind::InvalidData, message))
    }
}

/// Whether the path is that of a layer in a docker-archive: `NAME.tar`, or `NAME/layer.tar` in
/// older ones.
fn is_docker_layer(path: &[u8]) -> bool {
    match path.iter().position(|&byte| byte == b'/') {
        None => path.ends_with(b".tar"),
        Some(at) => &path[at..] == b"/layer.tar",
    }
}

/// Checks the values that the user gave for the image configuration.
fn check_changes(changes: &ImportChanges) -> Result<()> {
    let invalid = |reason: String| Err(ImageError::malformed("image configuration", reason));
    if let Some(bad) = changes.env.iter().find(|env| env.find('=').is_none_or(|at| at == 0)) {
        return invalid(format!("environment `{bad}` is not NAME=VALUE"));
    }
    if let Some(dir) = changes.working_dir.as_ref().filter(|dir| !dir.starts_with('/')) {
        return invalid(format!("working directory `{dir}` is not absolute"));
    }
    if let Some(dir) = changes.volumes.iter().find(|dir| !dir.starts_with('/')) {
        return invalid(format!("volume `{dir}` is not absolute"));
    }
    let is_invalid = |text: &&String| {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        !number.parse::<u16>().is_ok_and(|n| n > 0) || !matches!(protocol, "tcp" | "udp" | "sctp")
    };
    match changes.exposed_ports.iter().find(is_invalid) {
        Some(bad) => invalid(format!("exposed port `{bad}` is not PORT or PORT/PROTOCOL")),
        None => Ok(()),
    }
}

/// The image configuration, as the OCI image specification defines it.
#[derive(Serialize)]
struct ConfigDocument<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<&'a str>,
    architecture: &'static str,
    os: &'static str,
    config: ContainerDefaults<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<[HistoryDocument<'a>; 1]>,
    rootfs: RootFsDocument<'a>,
}

#[derive(Serialize)]
struct HistoryDocument<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<&'a str>,
    comment: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ContainerDefaults<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    env: &'a [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    entrypoint: &'a [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    cmd: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    working_dir: Option<&'a str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    exposed_ports: BTreeMap<&'a str, EmptyValue>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    volumes: BTreeMap<&'a str, EmptyValue>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stop_signal: Option<&'a str>,
}

/// Go serialises a set as an object whose values are empty.
#[derive(Serialize)]
struct EmptyValue {}

fn set(members: &[String]) -> BTreeMap<&str, EmptyValue> {
    members.iter().map(|member| (member.as_str(), EmptyValue {})).collect()
}

#[derive(Serialize)]
struct RootFsDocument<'a> {
    r#type: &'static str,
    diff_ids: [&'a Digest; 1],
}

/// The image configuration as JSON. The same changes and layer give the same bytes.
pub(crate) fn config_json(changes: &ImportChanges, diff_id: &Digest) -> Result<Vec<u8>> {
    let document = ConfigDocument {
        created: changes.created.as_deref(),
        architecture: architecture(),
        os: "linux",
        config: ContainerDefaults {
            user: changes.user.as_deref(),
            env: &changes.env,
            entrypoint: &changes.entrypoint,
            cmd: &changes.cmd,
            working_dir: changes.working_dir.as_deref(),
            exposed_ports: set(&changes.exposed_ports),
            volumes: set(&changes.volumes),
            labels: &changes.labels,
            stop_signal: changes.stop_signal.as_deref(),
        },
        history: changes
            .comment
            .as_deref()
            .map(|comment| [HistoryDocument { created: changes.created.as_deref(), comment }]),
        rootfs: RootFsDocument { r#type: "layers", diff_ids: [diff_id] },
    };
    serde_json::to_vec(&document).map_err(|e| ImageError::malformed("image configuration", e))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_archives_are_detected() {
        // The error for an archive with these files, if any.
        let error_for = |paths: &[&str]| {
            let mut probe = ContentProbe::default();
            paths.iter().for_each(|path| probe.observe(path.as_bytes()));
            probe.reject_image_archive().err().map(|error| error.to_string())
        };
        for paths in [
            &["manifest.json", "0123.tar"][..],
            &["./0123/", "./0123/layer.tar", "./manifest.json"],
            &["blobs/sha256/0123", "manifest.json"],
        ] {
            assert!(error_for(paths).unwrap().contains("a docker-archive"), "{paths:?}");
        }
        let oci = error_for(&["oci-layout", "index.json", "blobs/sha256/0123"]).unwrap();
        assert!(oci.contains("an oci-archive"), "{oci}");
        // Root filesystems that have some of these names.
        for paths in [
            &["etc/passwd", "manifest.json", "backup.tar"][..],
            &["./bin/sh", "./manifest.json", "./blobs/sha256/0123"],
            &["app", "manifest.json", "data/files.tar"],
            &["oci-layout", "app"],
        ] {
            assert_eq!(error_for(paths), None, "{paths:?}");
        }
    }
}
