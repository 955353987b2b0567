//! Pontoon's own kubeconfig, which has a cluster, a user and a context of one name for each login.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::kubeconfig::{self, ClusterContext, Kubeconfig, named};
use super::login::EXTENSION;

const LISTS: [&str; 3] = ["clusters", "users", "contexts"];
const CURRENT: &str = "current-context";

/// The content of the file. Fields of newer clients stay.
pub(crate) struct Contexts(Value);

impl Default for Contexts {
    fn default() -> Self {
        Self(json!({"apiVersion": "v1", "kind": "Config"}))
    }
}

impl Contexts {
    /// Where this user's file is.
    pub(crate) fn path() -> anyhow::Result<PathBuf> {
        let variable =
            |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let directory = variable("XDG_CONFIG_HOME").or_else(|| match cfg!(windows) {
            true => variable("LOCALAPPDATA"),
            false => std::env::home_dir().map(|home| home.join(".config")),
        });
        let directory = directory.context("you have no home directory; set XDG_CONFIG_HOME")?;
        Ok(directory.join("pontoon").join("kubeconfig"))
    }

    /// A missing file has no contexts.
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        if !path.exists() {
            return Ok(Self::default());
        }

        let document = kubeconfig::read(path)?;
        ensure!(document.is_object(), "{} is damaged; remove it, and log in again", path.display());
        Ok(Self(document))
    }

    /// Changes the file under a lock. The change is atomic, and durable when this returns.
    pub(crate) fn change<T>(
        path: &Path,
        edit: impl FnOnce(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let directory = path.parent().unwrap_or(path);
        let action = || format!("write {}", path.display());
        fs::create_dir_all(directory).with_context(action)?;
        // kubectl would take `kubeconfig.lock` for its own lock.
        let lock = File::create(directory.join("lock")).with_context(action)?;
        lock.lock().with_context(action)?;

        let mut contexts = Self::read(path)?;
        let result = edit(&mut contexts)?;
        write_private(path, format!("{:#}\n", contexts.0).as_bytes()).with_context(action)?;
        Ok(result)
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        let contexts = self.0["contexts"].as_array().into_iter().flatten();
        contexts.filter_map(|context| context["name"].as_str()).collect()
    }

    pub(crate) fn current(&self) -> Option<&str> {
        self.0[CURRENT].as_str().filter(|name| !name.is_empty())
    }

    pub(crate) fn set_current(&mut self, name: &str) {
        self.0[CURRENT] = name.into();
    }

    pub(crate) fn get(&self, name: &str) -> anyhow::Result<ClusterContext> {
        let entry = named(&self.0["contexts"], name)
            .with_context(|| format!("context {name:?} not found; see `pontoon context ls`"))?;
        let login = named(&entry["context"]["extensions"], EXTENSION)
            .map(|item| serde_json::from_value(item["extension"].clone()))
            .transpose()
            .with_context(|| format!("read the context {name}"))?;

        let context = Kubeconfig::from_document(self.0.clone()).context(Some(name))?;
        Ok(ClusterContext { login, ..context })
    }

    /// Adds or replaces a context, and makes it the current one.
    pub(crate) fn insert(&mut self, context: &ClusterContext) {
        let name = &context.name;
        let encode = |pem: Option<&Vec<u8>>| pem.map(|pem| STANDARD.encode(pem));
        let entries = [
            json!({"name": name, "cluster": {
                "server": context.server,
                "tls-server-name": context.server_name,
                "certificate-authority-data": encode(context.ca.as_ref()),
            }}),
            json!({"name": name, "user": {
                "client-certificate-data": encode(context.certificate.as_ref()),
                "client-key-data": encode(context.key.as_ref()),
            }}),
            json!({"name": name, "context": {
                "cluster": name,
                "user": name,
                "namespace": context.namespace,
                "extensions": [{"name": EXTENSION, "extension": context.login}],
            }}),
        ];

        self.remove(name);
        for (list, entry) in LISTS.into_iter().zip(entries) {
            match &mut self.0[list] {
                Value::Array(entries) => entries.push(entry),
                missing => *missing = json!([entry]),
            }
        }
        self.set_current(name);
    }

    /// Removes a context. No other becomes the current one, since the user has not chosen it.
    pub(crate) fn remove(&mut self, name: &str) {
        for list in LISTS {
            if let Value::Array(entries) = &mut self.0[list] {
                entries.retain(|entry| entry["name"] != name);
            }
        }
        if self.current() == Some(name) {
            self.set_current("");
        }
    }
}

/// Replaces a file with one that only its owner can read. Atomic, and durable when this returns.
pub(crate) fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    // Only its owner can read a temporary file.
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;

    // Windows cannot open a directory.
    if cfg!(unix) { File::open(directory)?.sync_all() } else { Ok(()) }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::client::login::Login;

    pub(crate) fn add(path: &Path, name: &str, server: &str) {
        let context = ClusterContext {
            name: name.to_owned(),
            server: format!("https://{server}"),
            login: Some(Login::default()),
            ..ClusterContext::default()
        };
        let insert = |contexts: &mut Contexts| {
            contexts.insert(&context);
            Ok(())
        };
        Contexts::change(path, insert).unwrap();
    }

    #[test]
    fn concurrent_logins_lose_no_context_and_repeat_none() {
        let directory = tempfile::tempdir().unwrap();
        let path = &directory.path().join("new/kubeconfig");
        std::thread::scope(|scope| {
            for number in 0..8 {
                scope.spawn(move || add(path, &(number % 6).to_string(), "a"));
            }
        });
        assert_eq!(Contexts::read(path).unwrap().names().len(), 6);
    }

    #[test]
    fn a_damaged_file_is_not_replaced() {
        let file = tempfile::tempdir().unwrap();
        let path = &file.path().join("kubeconfig");
        for content in ["{", "text"] {
            fs::write(path, content).unwrap();
            assert!(Contexts::change(path, |_| Ok(())).is_err());
            assert_eq!(fs::read_to_string(path).unwrap(), content);
        }
    }
}
