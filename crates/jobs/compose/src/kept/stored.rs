//! The form in which a deployment stores its app, so that a rollback doesn't read the files again.
//!
//! The app has no secrets in it. They are references to the files and variables of the deployment's
//! version. Only a value that was composed from several parts, such as a URL, is stored again.

use k8s_openapi::ByteString;
use pontoon_model::docker::ComposeSettings;
use pontoon_model::stack::StackName;
use pontoon_stack_types::{Semantics, StackVersion};
use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::databases::digest_of_urls;
use crate::error::ComposeError;

/// The most bytes of an app and its version together. The store must also fit the deployment's log.
const STORED_BYTES_MAX: usize = 900 << 10;

#[derive(Serialize, Deserialize)]
struct StoredApp {
    app: App,
    /// The files can use the URLs of databases, so the app is outdated once those have changed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    urls: String,
    /// An app with an older revision lacks fields that a restart must apply.
    #[serde(default)]
    revision: u32,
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

impl App {
    /// Resolves a version, and returns the text to store. It is empty if the app is too large.
    ///
    /// # Errors
    /// If the files are invalid, or a service lacks its build.
    pub fn store(name: &StackName, version: &StackVersion) -> Result<String, ComposeError> {
        let mut app = Self::resolve(name, version, true)?;
        let mut secrets = Vec::new();
        app.visit_secrets(|value| secrets.push(SecretSource::of(std::mem::take(value), version)));
        let revision = ComposeSettings::REVISION;
        let stored = StoredApp { app, urls: digest_of_urls(version), revision, secrets };
        let text = serde_json::to_string(&stored).map_err(ComposeError::new)?;
        // As a string in JSON, the text takes up to twice its length.
        let fits = 2 * text.len() + version.bytes() <= STORED_BYTES_MAX;
        Ok(if fits { text } else { String::new() })
    }

    /// The app that [`Self::store`] has made of this version.
    #[must_use]
    pub fn from_stored(text: &str, version: &StackVersion) -> Option<Self> {
        let StoredApp { mut app, urls, revision, secrets } = serde_json::from_str(text).ok()?;
        let is_outdated =
            version.semantics == Semantics::Compose && revision < ComposeSettings::REVISION;
        if is_outdated || urls != digest_of_urls(version) {
            return None;
        }
        let values: Option<Vec<_>> =
            secrets.into_iter().map(|source| source.read(version)).collect();
        let mut values = values?.into_iter();
        app.visit_secrets(|value| *value = values.next().unwrap_or_default());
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

    #[test]
    fn an_app_from_before_the_revision_is_read_from_its_files_again() {
        let files = [("compose.yaml".to_owned(), "services: {web: {image: a}}".to_owned())].into();
        let version = StackVersion { files, semantics: Semantics::Compose, ..Default::default() };
        let text = App::store(&StackName::new("default", "shop"), &version).unwrap();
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
        let text = App::store(&StackName::new("default", "shop"), &version).unwrap();
        assert!(text.ends_with(r#"[{"file":"key.txt"},{"variable":"PASSWORD"}]}"#), "{text}");
        assert!(!text.contains("private "), "{text}");

        version.files.remove("compose.yaml");
        let app = App::from_stored(&text, &version).unwrap();
        assert_eq!(app.secrets[0].data, b"private key");
        assert_eq!(app.services[0].variables["PASSWORD"], "private word");
    }
}
