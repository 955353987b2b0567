//! The form in which a deployment stores its app, so that its files are only read once.
//!
//! The app has no secrets in it. They are references to the files and variables of the deployment's
//! version. Only a value that was composed from several parts, such as a URL, is stored again.

use std::io::Read;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use k8s_openapi::ByteString;
use pontoon_docker_types::error::ServicePart;
use pontoon_model::docker::ComposeSettings;
use pontoon_model::stack::StackName;
use pontoon_stack_types::StackVersion;
use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::databases::digest_of_urls;
use crate::error::ComposeError;

/// An app is compressed if it takes more together with its version. The store must also fit the
/// deployment's log. The previous release can't read a compressed app, and reads the files instead.
const PLAIN_BYTES_MAX: usize = 900 << 10;
const DECOMPRESSED_BYTES_MAX: u64 = 64 << 20;

#[derive(Serialize, Deserialize)]
struct StoredApp {
    app: App,
    /// The files can use the URLs of databases, so the app is outdated once those have changed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    urls: String,
    /// An app with an older revision lacks fields that a restart must apply.
    #[serde(default)]
    revision: u32,
    /// The source locations of each container's parts, for errors.
    #[serde(default)]
    parts: Vec<Vec<(ServicePart, String)>>,
    /// In the order of [`App::visit_secrets`].
    secrets: Vec<SecretSource>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum SecretSource {
    File(String),
    Variable(String),
    Composed(ByteString),
}

impl SecretSource {
    fn of(value: Vec<u8>, version: &StackVersion) -> Self {
        let texts = version.files.iter().map(|(path, text)| (path, text.as_bytes()));
        let binaries = version.binary_files.iter().map(|(path, bytes)| (path, &*bytes.0));
        if let Some((path, _)) = texts.chain(binaries).find(|(_, content)| *content == value) {
            return Self::File(path.clone());
        }
        match version.variables.iter().find(|(_, text)| text.as_bytes() == value) {
            Some((name, _)) => Self::Variable(name.clone()),
            None => Self::Composed(ByteString(value)),
        }
    }

    fn read(self, version: &StackVersion) -> Option<Vec<u8>> {
        match self {
            Self::File(path) => {
                let text = version.files.get(&path).map(|text| text.clone().into_bytes());
                text.or_else(|| Some(version.binary_files.get(&path)?.0.clone()))
            }
            Self::Variable(name) => Some(version.variables.get(&name)?.clone().into_bytes()),
            Self::Composed(bytes) => Some(bytes.0),
        }
    }
}

fn decompress(text: &str) -> Option<StoredApp> {
    let compressed = STANDARD.decode(text).ok()?;
    let mut json = Vec::new();
    GzDecoder::new(&compressed[..]).take(DECOMPRESSED_BYTES_MAX).read_to_end(&mut json).ok()?;
    serde_json::from_slice(&json).ok()
}

impl App {
    /// The text to store with a deployment of the version that this app was resolved from.
    ///
    /// # Errors
    /// If a path isn't UTF-8.
    pub fn store(mut self, version: &StackVersion) -> Result<String, ComposeError> {
        let mut secrets = Vec::new();
        self.visit_secrets(|value| secrets.push(SecretSource::of(std::mem::take(value), version)));
        let revision = ComposeSettings::REVISION;
        let parts = self.containers().map(|it| Vec::from_iter(it.place.parts.clone())).collect();
        let urls = digest_of_urls(version);
        let stored = StoredApp { app: self, urls, revision, parts, secrets };
        let text = serde_json::to_string(&stored).map_err(ComposeError::new)?;
        // As a string in JSON, the text takes up to twice its length.
        if 2 * text.len() + version.bytes() <= PLAIN_BYTES_MAX {
            return Ok(text);
        }
        let mut compressed = Vec::new();
        let mut encoder = GzEncoder::new(text.as_bytes(), Compression::default());
        encoder.read_to_end(&mut compressed).map_err(ComposeError::new)?;
        Ok(STANDARD.encode(compressed))
    }

    /// The app of a deployment with this version and stored text. If the deployment has not been
    /// migrated yet, or its files are invalid, this reads the files.
    ///
    /// # Errors
    /// If the files are invalid, or a service lacks its build.
    pub fn deployed(
        name: &StackName,
        version: &StackVersion,
        stored: &str,
    ) -> Result<Self, ComposeError> {
        Self::from_stored(stored, version).map_or_else(|| Self::resolve(name, version), Ok)
    }

    /// Whether two versions with the same source resolve to the same app. A variable or a
    /// database's URL can affect any field.
    #[must_use]
    pub fn has_same_inputs(old: &StackVersion, new: &StackVersion) -> bool {
        old.variables == new.variables
            && old.app == new.app
            && old.preview == new.preview
            && digest_of_urls(old) == digest_of_urls(new)
    }

    /// The app that [`Self::store`] has made of this version. `None` if an earlier release has
    /// stored no app, or an outdated one.
    #[must_use]
    pub fn from_stored(text: &str, version: &StackVersion) -> Option<Self> {
        let StoredApp { mut app, urls, revision, parts, secrets } =
            serde_json::from_str(text).ok().or_else(|| decompress(text))?;
        app.has_swarm_form |= version.format.is_swarm();
        let is_outdated = !app.has_swarm_form && revision < ComposeSettings::REVISION;
        if is_outdated || urls != digest_of_urls(version) {
            return None;
        }
        let values: Option<Vec<_>> =
            secrets.into_iter().map(|source| source.read(version)).collect();
        let mut values = values?.into_iter();
        app.visit_secrets(|value| *value = values.next().unwrap_or_default());
        for (service, parts) in app.services.iter_mut().chain(&mut app.sidecars).zip(parts) {
            service.place.parts = parts.into_iter().collect();
        }
        Some(app)
    }

    /// The order is part of the stored format.
    fn visit_secrets(&mut self, mut visit: impl FnMut(&mut Vec<u8>)) {
        for content in self.secrets.iter_mut().chain(&mut self.configs) {
            visit(&mut content.data);
        }
        for service in self.services.iter_mut().chain(&mut self.sidecars) {
            for file in service.copies.values_mut().flat_map(|copy| copy.values_mut()) {
                visit(&mut file.content);
            }
            for value in service.variables.values_mut() {
                let mut bytes = std::mem::take(value).into_bytes();
                visit(&mut bytes);
                *value = String::from_utf8_lossy(&bytes).into_owned();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(version: &StackVersion) -> String {
        let app = App::resolve(&StackName::new("default", "shop"), version).unwrap();
        app.store(version).unwrap()
    }

    #[test]
    fn a_large_app_is_compressed() {
        let file = "services: {web: {image: a, environment: ['LARGE=a${TEXT}']}}";
        let mut version = StackVersion::default();
        version.files.insert("compose.yaml".to_owned(), file.to_owned());
        version.variables.insert("TEXT".to_owned(), "b".repeat(100 << 10));
        version.files.insert("other".to_owned(), "c".repeat(600 << 10));
        let text = store(&version);
        assert!(text.len() < 50 << 10, "{}", text.len());

        let app = App::from_stored(&text, &version).unwrap();
        assert_eq!(app.services[0].variables["LARGE"].len(), 1 + (100 << 10));
    }

    #[test]
    fn an_app_from_before_the_revision_is_read_from_its_files_again() {
        let files = [("compose.yaml".to_owned(), "services: {web: {image: a}}".to_owned())].into();
        let version = StackVersion { files, ..Default::default() };
        let text = store(&version);
        assert!(App::from_stored(&text, &version).is_some());
        assert!(App::from_stored(&text.replace(r#""revision":1,"#, ""), &version).is_none());
    }

    #[test]
    fn a_stored_app_refers_to_its_secrets_and_needs_no_compose_file() {
        let file = "services: {web: {image: a, environment: [PASSWORD], secrets: [key]}}
secrets: {key: {file: key.txt}}";
        let mut version = StackVersion::default();
        version.files.insert("compose.yaml".to_owned(), file.to_owned());
        version.files.insert("key.txt".to_owned(), "private key".to_owned());
        version.variables.insert("PASSWORD".to_owned(), "private word".to_owned());
        let text = store(&version);
        assert!(text.ends_with(r#"[{"file":"key.txt"},{"variable":"PASSWORD"}]}"#), "{text}");
        assert!(!text.contains("private "), "{text}");

        version.files.remove("compose.yaml");
        let app = App::from_stored(&text, &version).unwrap();
        assert_eq!(app.secrets[0].data, b"private key");
        assert_eq!(app.services[0].variables["PASSWORD"], "private word");
    }
}
