//! The names by which clients and managers know a stack's repository, its Secret and its webhook.

use std::path::{Component, Path};

use crate::names::NAMESPACE_DEFAULT;
use crate::stack::StackName;

/// The keys in the Secret of a repository.
pub const KEY_USERNAME: &str = "username";
pub const KEY_PASSWORD: &str = "password";
pub const KEY_CA: &str = "ca.crt";
pub const KEY_SSH_KEY: &str = "ssh-privatekey";
/// Without it, the first key that the server shows is the only one that is accepted.
pub const KEY_KNOWN_HOSTS: &str = "known_hosts";
pub const KEY_WEBHOOK: &str = "webhook";

/// The path prefix of webhooks, which come without a user, and to the dashboard's port, too.
pub const WEBHOOKS_PATH: &str = "/hooks/";

#[must_use]
pub fn webhook_path(stack: &StackName) -> String {
    match stack.namespace.as_str() {
        NAMESPACE_DEFAULT => format!("{WEBHOOKS_PATH}git/{}", stack.name),
        namespace => format!("{WEBHOOKS_PATH}git/{namespace}/{}", stack.name),
    }
}

/// Names a directory of a repository. The name is the same over HTTPS and SSH, and has no
/// credentials.
#[must_use]
pub fn project_name(url: &str, directory: &Path) -> String {
    let url = url.split('?').next().unwrap_or_default();
    let address = url.rsplit('@').next().unwrap_or_default();
    let address = address.rsplit("://").next().unwrap_or_default();
    let separator = if url.contains("://") { '/' } else { ':' };
    let (authority, path) = address.split_once(separator).unwrap_or(("", address));
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);

    let mut name = format!("{host}/{}", path.trim_matches('/').trim_end_matches(".git"));
    for part in directory.components().filter(|part| matches!(part, Component::Normal(_))) {
        name.push('/');
        name.push_str(&part.as_os_str().to_string_lossy());
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_url_of_a_repository_gives_the_same_name() {
        for url in [
            "https://git.test/me/shop",
            "https://ci:to/ken@git.test:3000/me/shop.git/",
            "ssh://git@git.test:2222/me/shop.git",
            "git@git.test:me/shop.git",
        ] {
            assert_eq!(project_name(url, Path::new("./apps/api/")), "git.test/me/shop/apps/api");
        }
    }
}
