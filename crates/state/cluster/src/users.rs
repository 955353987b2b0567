//! The rules for the names of users and groups, in certificates and in sessions of the dashboard.

use crate::rpc::RpcError;

/// The most characters of a name in a certificate (RFC 5280).
const NAME_MAX: usize = 64;
const GROUPS_MAX: usize = 16;

/// Checks the names of a user and the groups.
///
/// # Errors
/// When one is invalid or reserved.
pub fn check_user(name: &str, groups: &[String]) -> Result<(), RpcError> {
    check_name(name)?;
    groups.iter().try_for_each(|group| check_name(group))?;
    if name == "admin" {
        return Err(RpcError::bad_request(
            "admin is the administrator, whose kubeconfig `pontoon kubeconfig` prints: choose another name",
        ));
    }
    if groups.len() > GROUPS_MAX {
        return Err(RpcError::bad_request(format!("a user can have up to {GROUPS_MAX} groups")));
    }
    Ok(())
}

/// Checks the name of a user or group. Kubernetes reserves those with `system:`.
fn check_name(name: &str) -> Result<(), RpcError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._@+".contains(c);
    let is_valid = name.len() <= NAME_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed);
    if !is_valid {
        return Err(RpcError::bad_request(format!(
            "invalid name {name:?}: a user or group has up to {NAME_MAX} letters, digits and -._@+, and begins with a letter or digit"
        )));
    }
    Ok(())
}
