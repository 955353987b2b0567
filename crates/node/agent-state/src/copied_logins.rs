//! Where a node finds the registry credentials that `pontoon deploy` copied from its users.
//!
//! They are personal, so they aren't in the namespace that uses them, whose users could read or
//! mount them. Each namespace has a Secret in `kube-system`, with one entry per repository.

/// The name of a namespace's Secret.
#[must_use]
pub fn secret_name(namespace: &str) -> String {
    format!("pontoon-copied-logins.{namespace}")
}
