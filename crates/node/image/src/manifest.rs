//! Manifests, indexes and configurations: parses them with size limits, and selects the manifest
//! for a platform.

#[cfg(test)]
mod fuzz;

use serde::{Deserialize, Serialize};

use crate::config::ImageConfiguration;
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::image::BlobInfo;

/// The largest manifest or index, in bytes.
pub(crate) const MAX_MANIFEST: u64 = 4 << 20;
/// The largest configuration, in bytes.
pub(crate) const MAX_CONFIG: u64 = 8 << 20;
/// The most layers of an image, which is the limit for mounting a container's root filesystem.
pub const MAX_LAYERS: usize = 200;

pub(crate) const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
pub(crate) const INDEX_TYPE: &str = "application/vnd.oci.image.index.v1+json";
pub(crate) const DOCKER_MANIFEST_TYPE: &str =
    "application/vnd.docker.distribution.manifest.v2+json";
pub(crate) const DOCKER_INDEX_TYPE: &str =
    "application/vnd.docker.distribution.manifest.list.v2+json";
const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";

/// The parts of a manifest that the store uses.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) config: BlobInfo,
    pub(crate) layers: Vec<BlobInfo>,
}

impl Manifest {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self> {
        let malformed = |reason: String| ImageError::malformed("manifest", reason);
        if bytes.len() as u64 > MAX_MANIFEST {
            return Err(ImageError::TooLarge { what: "a manifest", limit: MAX_MANIFEST });
        }
        let Self { config, layers } =
            serde_json::from_slice(bytes).map_err(|e| malformed(e.to_string()))?;
        if config.size > MAX_CONFIG {
            return Err(ImageError::TooLarge { what: "a configuration", limit: MAX_CONFIG });
        }
        if layers.len() > MAX_LAYERS {
            return Err(ImageError::TooManyLayers(layers.len()));
        }
        Ok(Self { config, layers })
    }

    /// All blobs of the manifest, without duplicates.
    pub(crate) fn blobs(&self) -> Vec<BlobInfo> {
        let mut out = vec![self.config];
        for layer in &self.layers {
            if !out.iter().any(|blob| blob.digest == layer.digest) {
                out.push(*layer);
            }
        }
        out
    }

    /// Creates a manifest for a configuration and layers, each with its media type. The same blobs
    /// give the same bytes.
    pub(crate) fn build(config: &BlobInfo, layers: &[(BlobInfo, &'static str)]) -> Vec<u8> {
        let document = ManifestDocument {
            schema_version: 2,
            media_type: MANIFEST_TYPE,
            config: Descriptor::new(config, CONFIG_TYPE),
            layers: layers.iter().map(|(blob, kind)| Descriptor::new(blob, kind)).collect(),
        };
        serde_json::to_vec(&document).expect("plain strings and numbers always serialise")
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ManifestDocument {
    schema_version: u32,
    media_type: &'static str,
    config: Descriptor,
    layers: Vec<Descriptor>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: &'static str,
    digest: Digest,
    size: u64,
}

impl Descriptor {
    fn new(blob: &BlobInfo, media_type: &'static str) -> Self {
        Self { media_type, digest: blob.digest, size: blob.size }
    }
}

/// The platform in a configuration.
#[derive(Deserialize)]
pub(crate) struct TargetPlatform {
    #[serde(default)]
    architecture: String,
    #[serde(default)]
    os: String,
}

impl TargetPlatform {
    pub(crate) fn of(config: &[u8]) -> Result<Self> {
        serde_json::from_slice(config).map_err(|e| ImageError::malformed("image configuration", e))
    }

    /// Whether this machine can run the image; one without a platform is assumed to run.
    pub(crate) fn runs_here(&self) -> bool {
        let runs = self.architecture.is_empty() || rank(&self.architecture).is_some();
        runs && matches!(self.os.as_str(), "" | "linux")
    }

    /// `os/architecture`.
    pub(crate) fn platform(&self) -> String {
        match (self.os.as_str(), self.architecture.as_str()) {
            (_, "") => platform(),
            ("", architecture) => format!("linux/{architecture}"),
            (os, architecture) => format!("{os}/{architecture}"),
        }
    }
}

/// Parses a configuration and checks it against its manifest. Returns the layers with their chain
/// IDs, lowest first.
pub(crate) fn parse_config(
    bytes: &[u8],
    manifest: &Manifest,
) -> Result<(ImageConfiguration, Vec<ChainLayer>)> {
    let malformed = |reason: String| ImageError::malformed("image configuration", reason);
    let config: ImageConfiguration =
        serde_json::from_slice(bytes).map_err(|e| malformed(e.to_string()))?;
    let diff_ids = &config.rootfs.diff_ids;
    if diff_ids.len() != manifest.layers.len() {
        let (ids, layers) = (diff_ids.len(), manifest.layers.len());
        return Err(malformed(format!("it names {ids} layers, the manifest {layers}")));
    }
    let mut chain: Option<Digest> = None;
    let mut layers = Vec::with_capacity(diff_ids.len());
    for (diff_id, blob) in diff_ids.iter().zip(&manifest.layers) {
        let diff: Digest = diff_id.parse()?;
        let next = chain.map_or(diff, |below| chain_id(&below, &diff));
        layers.push(ChainLayer { blob: *blob, diff, chain: next });
        chain = Some(next);
    }
    Ok((config, layers))
}

/// A layer of an image, identified by all layers below it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ChainLayer {
    pub(crate) blob: BlobInfo,
    /// The diff ID: the digest of the uncompressed tar.
    pub(crate) diff: Digest,
    /// The chain ID: a digest of this layer and all below.
    pub(crate) chain: Digest,
}

pub(crate) fn chain_id(below: &Digest, diff: &Digest) -> Digest {
    let text = format!("{below} {diff}");
    Digest::of(text.as_bytes())
}

/// An index: a list of manifests by platform.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Index {
    pub(crate) manifests: Vec<IndexEntry>,
}

/// A manifest in an index.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct IndexEntry {
    #[serde(default)]
    pub(crate) media_type: String,
    pub(crate) digest: Digest,
    pub(crate) size: u64,
    #[serde(default)]
    pub(crate) platform: Option<ImagePlatform>,
    #[serde(default)]
    pub(crate) annotations: std::collections::BTreeMap<String, String>,
}

/// What an image runs on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ImagePlatform {
    /// Such as `amd64`.
    pub architecture: String,
    /// Such as `linux`.
    pub os: String,
    /// The version of the architecture, such as `v7`.
    pub variant: Option<String>,
}

impl Index {
    /// `None` if the document is not an index.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Option<Self>> {
        #[derive(Deserialize)]
        struct IndexProbe {
            manifests: Option<serde::de::IgnoredAny>,
        }
        let malformed = |e: serde_json::Error| ImageError::malformed("index", e);
        if bytes.len() as u64 > MAX_MANIFEST {
            return Err(ImageError::TooLarge { what: "an index", limit: MAX_MANIFEST });
        }
        let probe: IndexProbe = serde_json::from_slice(bytes).map_err(malformed)?;
        if probe.manifests.is_none() {
            return Ok(None);
        }
        serde_json::from_slice(bytes).map(Some).map_err(malformed)
    }

    /// The manifest for this machine: the most basic variant, which every machine of its
    /// architecture can run, or else one without a platform.
    pub(crate) fn select(&self) -> Option<&IndexEntry> {
        let rank_entry = |entry: &IndexEntry| {
            let platform = entry.platform.as_ref().filter(|p| p.os == "linux")?;
            let rank = rank(&platform.architecture)?;
            // Variants of 32-bit ARM are older architecture versions, which every 64-bit machine
            // can run.
            let is_32_bit = rank > 0;
            (is_32_bit || is_baseline(platform.variant.as_deref())).then_some(rank)
        };
        let ranked = self.manifests.iter().filter_map(|entry| Some((rank_entry(entry)?, entry)));
        let without_platform = || self.manifests.iter().find(|entry| entry.platform.is_none());
        ranked.min_by_key(|(rank, _)| *rank).map(|(_, entry)| entry).or_else(without_platform)
    }

    /// All manifests, the one for this machine first.
    pub(crate) fn native_first(&self) -> Vec<&IndexEntry> {
        let native = self.select().map(|entry| entry.digest);
        let mut all: Vec<&IndexEntry> = self.manifests.iter().collect();
        all.sort_by_key(|entry| Some(entry.digest) != native);
        all
    }

    /// The platforms, for an error message.
    pub(crate) fn platforms(&self) -> String {
        let platforms = self.manifests.iter().filter_map(|entry| entry.platform.as_ref());
        platforms.map(|p| format!("{}/{}", p.os, p.architecture)).collect::<Vec<_>>().join(", ")
    }
}

/// Whether every machine of the architecture can run this variant.
fn is_baseline(variant: Option<&str>) -> bool {
    matches!(variant, None | Some("" | "v1" | "v8"))
}

/// How well this machine runs an architecture: 0 is the native one, 1 its 32-bit predecessor,
/// `None` any other.
fn rank(architecture: &str) -> Option<usize> {
    let canonical = match architecture {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        "i386" => "386",
        other => other,
    };
    // Without a predecessor it is the native one again.
    let older = match self::architecture() {
        "amd64" => "386",
        "arm64" => "arm",
        native => native,
    };
    [self::architecture(), older].iter().position(|runs| *runs == canonical)
}

/// This machine's architecture by Go's name.
pub(crate) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// `linux/<architecture>`.
pub(crate) fn platform() -> String {
    format!("linux/{}", architecture())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(os: &str, architecture: &str, variant: &str) -> String {
        let digest = Digest::of(format!("{os}{architecture}{variant}").as_bytes());
        format!(
            r#"{{"digest":"{digest}","size":1,"platform":{{"os":"{os}","architecture":"{architecture}","variant":"{variant}"}}}}"#
        )
    }

    #[test]
    fn the_manifest_for_this_machine_is_selected() {
        let native_entry = entry("linux", architecture(), "");
        let list = [
            entry("unknown", "unknown", ""),
            entry("windows", architecture(), ""),
            entry("linux", "s390x", ""),
            entry("linux", architecture(), "v3"),
            native_entry,
        ];
        let text = format!(r#"{{"schemaVersion":2,"manifests":[{}]}}"#, list.join(","));
        let index = Index::parse(text.as_bytes()).unwrap().unwrap();
        let chosen = index.select().unwrap();
        assert_eq!(chosen.digest, Digest::of(format!("linux{}", architecture()).as_bytes()));

        let foreign = format!(r#"{{"manifests":[{}]}}"#, entry("linux", "s390x", ""));
        let index = Index::parse(foreign.as_bytes()).unwrap().unwrap();
        assert!(index.select().is_none());
        assert_eq!(index.platforms(), "linux/s390x");
    }

    #[test]
    fn images_for_other_platforms_are_detected() {
        let of = |architecture: &str, os: &str| {
            let text = format!(r#"{{"architecture":"{architecture}","os":"{os}"}}"#);
            TargetPlatform::of(text.as_bytes()).unwrap()
        };
        assert!(of(architecture(), "linux").runs_here() && of("", "").runs_here());
        assert!(!of("s390x", "linux").runs_here() && !of(architecture(), "windows").runs_here());
        assert_eq!(of("s390x", "linux").platform(), "linux/s390x");
        assert_eq!(of("", "").platform(), platform());
        assert_eq!(rank(architecture()), Some(0));
    }

    #[test]
    fn invalid_documents_are_rejected() {
        let blob = BlobInfo { digest: Digest::of(b"c"), size: 1 };
        let bytes = Manifest::build(&blob, &[(blob, "t")]);
        let manifest = Manifest::parse(&bytes).unwrap();
        assert_eq!(manifest.blobs().len(), 1);
        assert!(Index::parse(&bytes).unwrap().is_none());
        assert!(Manifest::parse(b"{}").is_err());
        let huge = BlobInfo { size: MAX_CONFIG + 1, ..blob };
        assert!(Manifest::parse(&Manifest::build(&huge, &[])).is_err());
        let layers = |count| Manifest::parse(&Manifest::build(&blob, &vec![(blob, "t"); count]));
        assert_eq!(layers(MAX_LAYERS).unwrap().layers.len(), MAX_LAYERS);
        let refused = layers(MAX_LAYERS + 1).unwrap_err().to_string();
        assert!(refused.contains("201 layers") && refused.contains("200 at most"), "{refused}");
        let config =
            br#"{"architecture":"amd64","os":"linux","rootfs":{"type":"layers","diff_ids":[]}}"#;
        assert!(parse_config(config, &manifest).is_err(), "fewer layers than the manifest");
    }

    #[test]
    fn dockers_configuration_is_parsed() {
        let diff = Digest::of(b"x");
        let config = format!(
            r#"{{"architecture":"amd64","os":"linux","container":"1","docker_version":"20.10",
            "config":{{"Hostname":"","ExposedPorts":{{"80/tcp":{{}}}},"Volumes":null,"Env":["A=b"],"Cmd":["sh"],"Entrypoint":null,
            "Labels":null,"OnBuild":null,"Healthcheck":{{"Test":["CMD","x"],"Interval":5000000000}},"Shell":["bash"]}},"rootfs":{{"type":"layers","diff_ids":["{diff}"]}}}}"#
        );
        let blob = BlobInfo { digest: Digest::of(b"c"), size: 1 };
        let manifest = Manifest { config: blob, layers: vec![blob] };
        let (config, layers) = parse_config(config.as_bytes(), &manifest).unwrap();
        assert_eq!(config.config.exposed_ports, ["80/tcp"]);
        assert_eq!(config.config.cmd, ["sh"]);
        assert!(config.config.entrypoint.is_empty() && config.config.volumes.is_empty());
        let healthcheck = config.config.healthcheck.unwrap();
        assert_eq!((&*healthcheck.test[1], healthcheck.interval), ("x", 5_000_000_000));
        assert_eq!(config.config.shell, ["bash"]);
        assert_eq!((layers[0].diff, layers[0].chain), (diff, diff));
    }
}
