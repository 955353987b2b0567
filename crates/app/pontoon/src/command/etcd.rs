//! `pontoon etcd-env`: certificates and environment variables for etcd's clients.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_admin_types::cluster::membership::Kubeconfig;
use pontoon_admin_types::cluster::status::Status;
use pontoon_config::etcd_client_in;
use pontoon_files::write_private;
use pontoon_text::shell::quote;
use serde_json::{Value, json};

use crate::cli::{EtcdEnv, Global};
use crate::client::DaemonClient;
use crate::output;

/// The file with the CA certificates.
const CA: &str = "ca.pem";
/// The file with the administrator's certificate.
const CERTIFICATE: &str = "cert.pem";
/// The file with the administrator's key.
const KEY: &str = "key.pem";
/// For each file: the environment variable with its path, its name, and the field of the
/// administrator's kubeconfig with its content, in base64.
const FILES: [(&str, &str, &str); 3] = [
    ("ETCDCTL_CACERT", CA, "certificate-authority-data: "),
    ("ETCDCTL_CERT", CERTIFICATE, "client-certificate-data: "),
    ("ETCDCTL_KEY", KEY, "client-key-data: "),
];

/// The beginning of the common name of each cluster's CA.
const CA_NAME: &[u8] = b"pontoon-ca-";
/// The organization in an administrator's certificate.
const ADMINISTRATORS: &[u8] = b"system:masters";
/// The length of a public key, which is a point on the curve P-256.
const PUBLIC_KEY_BYTES: usize = 65;

/// Writes the files and prints the environment, for a shell to evaluate.
///
/// # Errors
/// When this node does not serve etcd's API, or a file cannot be written.
pub(super) async fn env(
    client: &DaemonClient,
    global: &Global,
    options: &EtcdEnv,
) -> anyhow::Result<()> {
    let status = client.get_as::<Status>("/pontoon/v1/status").await?.known.dialects;
    let Some(url) = status.etcd.get() else {
        bail!(
            "this node does not serve etcd's API; to enable the API, start a manager with \
             --etcd-listen"
        );
    };
    let endpoints = endpoints(url, &status.etcd_endpoints.unwrap_or_default());
    let mut variables = vec![("ETCDCTL_API", "3".to_owned()), ("ETCDCTL_ENDPOINTS", endpoints)];
    if !url.starts_with("http:") {
        variables.extend(write_files(client, global, options).await?);
    }
    let exports: Vec<String> =
        variables.iter().map(|(name, value)| format!("export {name}={}", quote(value))).collect();
    let json_variables =
        variables.into_iter().map(|(name, value)| (name.to_owned(), json!(value))).collect();
    output::print_result(global.output, &Value::Object(json_variables), &exports.join("\n"))
}

/// This manager's endpoint, then those of the others that use TLS, too, and do not listen on
/// loopback only. `all` is the list in the daemon's status.
fn endpoints(this_manager: &str, all: &[String]) -> String {
    let others = all.iter().map(String::as_str);
    let is_other_and_reachable = |url: &&str| {
        let uri = url.parse::<http::Uri>().ok();
        let ip = uri
            .as_ref()
            .and_then(http::Uri::host)
            .and_then(|h| h.trim_matches(['[', ']']).parse().ok());
        *url != this_manager && ip.is_some_and(|ip: std::net::IpAddr| !ip.is_loopback())
    };
    let mut endpoints = vec![this_manager];
    if this_manager.starts_with("https:") {
        endpoints
            .extend(others.filter(|url| url.starts_with("https:")).filter(is_other_and_reachable));
    }
    endpoints.join(",")
}

/// Writes the certificates and the key to files. Returns the variables with their paths.
async fn write_files(
    client: &DaemonClient,
    global: &Global,
    options: &EtcdEnv,
) -> anyhow::Result<Vec<(&'static str, String)>> {
    let response = client.get_as::<Kubeconfig>("/pontoon/v1/kubeconfig").await?.known;
    let kubeconfig = response.kubeconfig.context("the daemon's response has no kubeconfig")?;
    let dir = options.dir.clone().unwrap_or_else(|| etcd_client_in(&global.data_dir));
    let dir =
        std::path::absolute(&dir).with_context(|| format!("resolve the path {}", dir.display()))?;
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder.create(&dir).with_context(|| format!("create {}", dir.display()))?;
    let mut contents = Vec::new();
    let mut variables = Vec::new();
    for (variable, file, field) in FILES {
        let data = kubeconfig.lines().find_map(|line| line.trim().strip_prefix(field));
        let data = data.with_context(|| format!("the kubeconfig has no {field}"))?;
        let mut pem = STANDARD.decode(data.trim()).context("decode the kubeconfig")?;
        if file == CA
            && let Some(ca_bundle) = &response.authorities
        {
            // The kubeconfig has only the current CA. During a rotation, clients that connect by
            // address get a certificate of the former one.
            pem = ca_bundle.as_bytes().to_vec();
        }
        contents.push((file, pem));
        variables.push((variable, dir.join(file).display().to_string()));
    }
    replace_files(&dir, &contents)?;
    Ok(variables)
}

/// Writes the files that are outdated or that others can read, each atomically and with mode 0600.
/// Fails before the first one if another program's file would be lost.
fn replace_files(dir: &Path, contents: &[(&str, Vec<u8>)]) -> anyhow::Result<()> {
    let certificate = read_if_exists(&dir.join(CERTIFICATE))?;
    let mut outdated = Vec::new();
    for (file, new) in contents {
        let path = dir.join(file);
        let existing = read_if_exists(&path)?;
        let is_current = existing == *new;
        if !is_current && !is_replaceable(file, &existing, &certificate) {
            bail!(
                "{} was not created by `pontoon etcd-env` and would be overwritten; choose \
                 another directory with --dir, or move the file",
                path.display()
            );
        }
        let is_private = fs::metadata(&path).is_ok_and(|metadata| metadata.mode() & 0o077 == 0);
        if !is_current || !is_private {
            outdated.push((path, new));
        }
    }
    // The key comes first: if only that is written, the next call finds the key that it would
    // write. After the certificate, it would find a key that does not belong to it.
    for (path, new) in outdated.into_iter().rev() {
        // If it is a link, replace the file behind it.
        let file = path.canonicalize().unwrap_or_else(|_| path.clone());
        write_private(&file, new).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}

/// The content of a file; empty if it does not exist.
fn read_if_exists(path: &Path) -> anyhow::Result<Vec<u8>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        content => content.with_context(|| format!("read {}", path.display())),
    }
}

/// Whether an existing file is empty or was written by an earlier call, perhaps for another
/// cluster. A key must belong to `certificate`, the existing file with the certificate.
fn is_replaceable(file: &str, existing: &[u8], certificate: &[u8]) -> bool {
    if existing.trim_ascii().is_empty() {
        return true;
    }
    let Some(parts) = decode_pem(existing) else { return false };
    let is_from_cluster = || parts.iter().all(|part| contains(part, CA_NAME));
    match file {
        CA => is_from_cluster(),
        CERTIFICATE => is_from_cluster() && parts.iter().any(|part| contains(part, ADMINISTRATORS)),
        _ => {
            // The public key is at the end of the private one (RFC 5915).
            let public = parts[0].last_chunk::<PUBLIC_KEY_BYTES>();
            let certificates = decode_pem(certificate).unwrap_or_default();
            public.is_some_and(|key| certificates.iter().any(|part| contains(part, key)))
        }
    }
}

/// The parts of a PEM file, at least one; `None` if it is malformed.
fn decode_pem(pem: &[u8]) -> Option<Vec<Vec<u8>>> {
    let parts = std::str::from_utf8(pem).ok()?.split("-----BEGIN ").skip(1);
    let decode = |part: &str| {
        let (_, rest) = part.split_once("-----")?;
        let (base64, _) = rest.split_once("-----END ")?;
        STANDARD.decode(base64.split_ascii_whitespace().collect::<String>()).ok()
    };
    parts.map(decode).collect::<Option<Vec<_>>>().filter(|parts| !parts.is_empty())
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    /// CA, certificate and key, as a cluster whose CA has this name gives them to an administrator.
    fn credentials(ca_name: &str) -> Vec<(&'static str, Vec<u8>)> {
        let named = |name: &str, organization: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.distinguished_name.push(DnType::OrganizationName, organization);
            params
        };
        let mut ca = named(ca_name, "c");
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca_key = KeyPair::generate().unwrap();
        let ca_pem = ca.self_signed(&ca_key).unwrap().pem();
        let issuer = Issuer::new(ca, ca_key);
        let key = KeyPair::generate().unwrap();
        let certificate = named("admin", "system:masters").signed_by(&key, &issuer).unwrap().pem();
        let files = [(CA, ca_pem), (CERTIFICATE, certificate), (KEY, key.serialize_pem())];
        files.map(|(file, pem)| (file, pem.into_bytes())).into()
    }

    #[test]
    fn only_files_of_earlier_calls_are_replaced() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        let read = |file: &str| fs::read(dir.join(file)).unwrap();
        let [first, second] = ["pontoon-ca-a", "pontoon-ca-b"].map(credentials);
        let others = credentials("Example CA");
        replace_files(dir, &first).unwrap();
        // Earlier versions kept the mode of an existing file.
        fs::set_permissions(dir.join(KEY), fs::Permissions::from_mode(0o644)).unwrap();
        for new in [&first, &second] {
            replace_files(dir, new).unwrap();
            for (file, pem) in new {
                assert_eq!(read(file), *pem);
                let mode = fs::metadata(dir.join(file)).unwrap().permissions().mode();
                assert_eq!(mode & 0o777, 0o600, "{file}");
            }
        }
        for (file, pem) in &others {
            let before = read(file);
            fs::write(dir.join(file), pem).unwrap();
            let error = replace_files(dir, &first).unwrap_err().to_string();
            assert!(error.contains(file) && error.contains("--dir"), "{error}");
            assert_eq!(read(file), *pem);
            fs::write(dir.join(file), before).unwrap();
        }
        // The call was killed after it had written the key.
        fs::write(dir.join(KEY), &first[2].1).unwrap();
        replace_files(dir, &first).unwrap();
        assert_eq!(read(CERTIFICATE), first[1].1);
    }

    #[test]
    fn only_reachable_tls_endpoints_are_listed() {
        let all = [
            "https://192.0.2.1:2379",
            "https://192.0.2.2:2379",
            "http://192.0.2.3:1",
            "https://127.0.0.1:2379",
            "https://[::1]:2379",
            "https://[2001:db8::1]:2379",
        ]
        .map(str::to_owned);
        let listed = endpoints("https://192.0.2.1:2379", &all);
        assert_eq!(
            listed,
            "https://192.0.2.1:2379,https://192.0.2.2:2379,https://[2001:db8::1]:2379"
        );
        assert_eq!(endpoints("http://127.0.0.1:2379", &all), "http://127.0.0.1:2379");
        assert_eq!(endpoints("https://192.0.2.1:2379", &[]), "https://192.0.2.1:2379");
    }
}
