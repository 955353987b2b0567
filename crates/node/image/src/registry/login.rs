//! Checks a username and password, as `docker login` does.

use super::RegistryConfig;
use super::client::RegistryClient;
use super::failure::{RegistryFailure, advice};
use super::source::ImageSource;
use crate::keychain::RegistryCredentials;

/// Why credentials were not accepted.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// The registry refuses them.
    #[error("{registry} refuses the login: {reason}")]
    Refused { registry: String, reason: String },
    /// They could not be checked.
    #[error("log in to {registry}: {reason}")]
    Failed { registry: String, reason: String },
}

/// Checks credentials with their registry. One that needs none accepts all.
///
/// # Errors
/// When it refuses them, or cannot be reached.
pub async fn check_login(
    registry: &str,
    credentials: RegistryCredentials,
    config: &RegistryConfig,
) -> Result<(), LoginError> {
    let source = ImageSource::for_login(registry, &credentials);
    let registry = registry.to_owned();
    let checked = match RegistryClient::connect(&source, config).await {
        Ok(client) => client.check_login().await,
        Err(failure) => Err(failure),
    };
    checked.map_err(|failure| match failure {
        RegistryFailure::Denied(reason) => LoginError::Refused { registry, reason },
        RegistryFailure::NotFound => {
            LoginError::Failed { registry, reason: "it has no registry's API".to_owned() }
        }
        RegistryFailure::Unreachable { reason, .. } => {
            let advice = advice(&reason, &registry).map(|advice| format!("; {advice}"));
            LoginError::Failed { registry, reason: reason + &advice.unwrap_or_default() }
        }
        RegistryFailure::Temporary { reason, .. } | RegistryFailure::Permanent(reason) => {
            LoginError::Failed { registry, reason }
        }
    })
}
