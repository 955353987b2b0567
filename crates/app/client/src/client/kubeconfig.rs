//! Reads contexts from kubeconfigs.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_model::validate::name::dns_label;
use serde_json::Value;

use super::login::Login;

/// Fields that change how a client connects.
const UNSUPPORTED: [&str; 6] =
    ["as", "auth-provider", "exec", "insecure-skip-tls-verify", "proxy-url", "username"];

/// A cluster with a user's credentials. Certificates and keys are PEM.
#[derive(Clone, Default)]
pub(crate) struct ClusterContext {
    pub name: String,
    pub server: String,
    /// The name in the server's certificate, if that is not its host.
    pub server_name: Option<String>,
    pub ca: Option<Vec<u8>>,
    pub certificate: Option<Vec<u8>>,
    pub key: Option<Vec<u8>>,
    pub token: Option<String>,
    pub namespace: Option<String>,
    /// Only from Pontoon's own file, so that a kubeconfig from elsewhere cannot start ssh.
    pub login: Option<Login>,
}

/// A list of files, each with the directory that its paths are relative to. As for `kubectl`, the
/// first file that has a name defines it.
pub(crate) struct Kubeconfig(Vec<(Value, PathBuf)>);

impl Kubeconfig {
    pub(crate) fn read(paths: &[PathBuf]) -> anyhow::Result<Self> {
        let file = |path: &PathBuf| Ok((read(path)?, path.parent().unwrap_or(path).to_owned()));
        paths.iter().map(file).collect::<anyhow::Result<_>>().map(Self)
    }

    pub(crate) fn from_document(document: Value) -> Self {
        Self(vec![(document, PathBuf::new())])
    }

    pub(crate) fn has_context(&self, name: &str) -> bool {
        self.entry("context", name).is_ok()
    }

    /// Reads a context, by default the current one.
    pub(crate) fn context(&self, name: Option<&str>) -> anyhow::Result<ClusterContext> {
        let mut current = self.0.iter().filter_map(|(file, _)| file["current-context"].as_str());
        let name = name.or_else(|| current.find(|name| !name.is_empty()));
        let name =
            name.context("the kubeconfig has no current context; choose one with --context")?;
        let context = self.entry("context", name)?.0;
        let part = |kind: &str| self.entry(kind, context[kind].as_str().unwrap_or_default());
        let (cluster, user) = (part("cluster")?, part("user")?);

        let is_set = |field: &&str| {
            [cluster.0, user.0].iter().any(|part| !part[field].is_null() && part[field] != false)
        };
        if let Some(field) = UNSUPPORTED.into_iter().find(is_set) {
            bail!(
                "the context {name} uses the kubeconfig field `{field}`, which is not supported; \
                 log in with `pontoon login USER@SERVER` instead"
            );
        }
        let server = cluster.0["server"].as_str().unwrap_or_default();
        ensure!(server.starts_with("https://"), "`server` must begin with https://");

        let namespace = context["namespace"].as_str().filter(|name| !name.is_empty());
        if let Some(namespace) = namespace
            && let Some(why) = dns_label(namespace).first()
        {
            bail!("the namespace {namespace:?} of the context {name} is invalid: {why}");
        }

        let token_of_file =
            content(user, "tokenFile")?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Ok(ClusterContext {
            name: name.to_owned(),
            server: server.to_owned(),
            server_name: cluster.0["tls-server-name"].as_str().map(str::to_owned),
            ca: content(cluster, "certificate-authority")?,
            certificate: content(user, "client-certificate")?,
            key: content(user, "client-key")?,
            token: user.0["token"].as_str().map(str::to_owned).or(token_of_file),
            namespace: namespace.map(str::to_owned),
            login: None,
        })
    }

    /// The context, cluster or user with this name.
    fn entry(&self, kind: &str, name: &str) -> anyhow::Result<(&Value, &Path)> {
        let found = self.0.iter().find_map(|(file, directory)| {
            Some((&named(&file[format!("{kind}s")], name)?[kind], directory.as_path()))
        });
        found.with_context(|| format!("{kind} {name:?} not found"))
    }
}

/// The item of a list that has this name.
pub(super) fn named<'l>(list: &'l Value, name: &str) -> Option<&'l Value> {
    list.as_array()?.iter().find(|item| item["name"] == name)
}

pub(super) fn read(path: &Path) -> anyhow::Result<Value> {
    let action = || format!("read {}", path.display());
    let content = std::fs::read(path).with_context(action)?;
    let text = pontoon_text::decode(&content).with_context(action)?;
    // The parser's error could show a part of a key.
    let document = pontoon_yaml::to_json(&text).ok();
    document.with_context(|| format!("{} is not valid YAML", path.display()))
}

/// What is in the field `NAME-data`, or in the file that `NAME` names.
fn content((entry, directory): (&Value, &Path), name: &str) -> anyhow::Result<Option<Vec<u8>>> {
    if let Some(data) = entry[format!("{name}-data")].as_str() {
        return STANDARD
            .decode(data.trim())
            .map(Some)
            .with_context(|| format!("decode `{name}-data`"));
    }
    let path = entry[name].as_str().map(|path| directory.join(path));
    path.map(|path| std::fs::read(&path).with_context(|| format!("read {}", path.display())))
        .transpose()
}
