//! Registry settings from the daemon's flags.

use std::path::{Path, PathBuf};

use pontoon_cluster::identity::certificate::certificates;
pub use pontoon_image::RegistryMirror;
use pontoon_image::{DefaultRegistry, RegistryConfig};

use crate::DaemonConfig;

/// The size limit of a certificate file.
const CERTIFICATES_MAX: u64 = 4 << 20;

/// An invalid registry setting.
#[derive(Debug, thiserror::Error)]
pub enum RegistriesError {
    #[error(
        "--default-registry {0:?} is invalid; use HOST[:PORT][/PATH], such as registry.example.org/library"
    )]
    Default(String),
    #[error("--registry-ca {path}: {reason}; it must be a file of PEM certificates")]
    Certificates { path: String, reason: String },
}

/// The settings from the daemon's flags, and the default registry for image names without one.
///
/// # Errors
/// When the default registry is invalid, or a file has no certificates.
pub fn read(config: &DaemonConfig) -> Result<(RegistryConfig, DefaultRegistry), RegistriesError> {
    let default = default_registry(config.default_registry.as_deref())?;
    let ca_pem = config.registry_ca.iter().map(|path| read_pem(path)).collect::<Result<_, _>>()?;
    let (insecure, mirrors) = (config.insecure_registries.clone(), config.registry_mirrors.clone());
    Ok((RegistryConfig { insecure, mirrors, ca_pem, ..RegistryConfig::default() }, default))
}

fn default_registry(text: Option<&str>) -> Result<DefaultRegistry, RegistriesError> {
    let invalid = |text: &str| RegistriesError::Default(text.to_owned());
    text.map_or_else(
        || Ok(DefaultRegistry::default()),
        |text| text.parse().map_err(|_| invalid(text)),
    )
}

/// Validates the settings before a daemon is started with them.
///
/// # Errors
/// As for the daemon.
pub fn check(default: Option<&str>, ca: &[PathBuf]) -> Result<(), RegistriesError> {
    default_registry(default)?;
    ca.iter().try_for_each(|path| read_pem(path).map(drop))
}

/// Reads a file of CA certificates.
fn read_pem(path: &Path) -> Result<Vec<u8>, RegistriesError> {
    let invalid =
        |reason: String| RegistriesError::Certificates { path: path.display().to_string(), reason };
    let size = std::fs::metadata(path).map_err(|e| invalid(e.to_string()))?.len();
    if size > CERTIFICATES_MAX {
        return Err(invalid(format!("it has {size} bytes")));
    }
    let content = std::fs::read(path).map_err(|e| invalid(e.to_string()))?;
    let text = pontoon_text::decode(&content).map_err(|e| invalid(e.to_string()))?;
    let certificates = certificates(&text).map_err(|e| invalid(e.to_string()))?;
    if certificates.is_empty() {
        return Err(invalid("it has no certificates".to_owned()));
    }
    Ok(text.as_bytes().to_vec())
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::identity::ca::CertificateAuthority;

    use super::*;

    fn config(default: Option<&str>, ca: &[&Path]) -> DaemonConfig {
        DaemonConfig {
            insecure_registries: vec!["plain.example:5000".to_owned()],
            default_registry: default.map(str::to_owned),
            registry_ca: ca.iter().map(|path| (*path).to_owned()).collect(),
            ..crate::testing(Path::new("/"))
        }
    }

    #[test]
    fn flags_become_registry_settings() {
        let dir = tempfile::tempdir().unwrap();
        let ca = dir.path().join("ca.pem");
        std::fs::write(&ca, &CertificateAuthority::create("c").unwrap().certificate_pem).unwrap();
        let config = config(Some("registry.example:5000/library"), &[&ca]);
        let (settings, default) = read(&config).unwrap();
        assert_eq!(default, "registry.example:5000/library".parse().unwrap());
        assert_eq!((settings.ca_pem.len(), settings.insecure.len()), (1, 1));
    }

    #[test]
    fn docker_hub_is_the_default_registry() {
        let (_, default) = read(&config(None, &[])).unwrap();
        assert!(default.is_docker_hub());
    }

    /// Such editors write `\r\n` and a byte order mark.
    #[test]
    fn certificates_may_come_from_a_windows_editor() {
        let dir = tempfile::tempdir().unwrap();
        let ca = dir.path().join("ca.pem");
        let text = CertificateAuthority::create("c").unwrap().certificate_pem.replace('\n', "\r\n");
        std::fs::write(&ca, format!("\u{feff}{text}")).unwrap();
        assert_eq!(read(&config(None, &[&ca])).unwrap().0.ca_pem, [text.clone().into_bytes()]);
    }

    #[test]
    fn invalid_settings_are_rejected_with_the_flag() {
        let dir = tempfile::tempdir().unwrap();
        let empty = dir.path().join("empty.pem");
        std::fs::write(&empty, "nothing").unwrap();
        for path in [empty.as_path(), &dir.path().join("none"), dir.path()] {
            let error = read(&config(None, &[path])).unwrap_err().to_string();
            assert!(error.contains("--registry-ca"), "{error}");
        }
        for text in ["", "library", "https://registry.example", "registry.example/", "a b.c"] {
            let error = read(&config(Some(text), &[])).unwrap_err().to_string();
            assert!(error.contains("--default-registry"), "{text}: {error}");
        }
    }
}
