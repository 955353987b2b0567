//! A login with ssh: the manager adds a user, whose certificate this computer keeps.

use anyhow::{Context, ensure};
use http::Uri;
use pontoon_admin_types::services::users::{AddedUser, ListedUser};

use super::script::{self, Answer, NewUser};
use crate::cli::LoginOptions;
use crate::client::computer;
use crate::client::kubeconfig::{ClusterContext, Kubeconfig};
use crate::client::login::Login;
use crate::client::route::server_url;
use crate::client::ssh::SshHost;
use crate::output::{self, text};

/// The most characters of each half of a default user name, which has up to 64.
const NAME_PART_MAX: usize = 31;

pub(super) async fn add_user(
    options: &LoginOptions,
    own_user: Option<String>,
) -> anyhow::Result<ClusterContext> {
    let (destination, port) = parse_target(&options.target)?;
    let identity = options.identity.as_ref().map(std::path::absolute).transpose()?;
    let mut host =
        SshHost { destination, port: options.port.or(port), identity, ..SshHost::default() };
    let is_own_user = options.user.is_none() || options.user == own_user;
    let user = new_user(options, own_user);

    let Answer { is_root, added, users, program, dials } = script::run(&host, &user).await?;
    host.uses_sudo = !is_root;
    host.program = program;
    host.dials = dials;
    let listed =
        users.users.into_iter().find(|listed| listed.name == user.name).unwrap_or_default();
    note_rights(&user.name, &listed, &added);

    let document = pontoon_yaml::to_json(&added.kubeconfig).ok();
    let document = document.context("the server did not return a valid kubeconfig")?;
    let clusters = document["clusters"].as_array().into_iter().flatten();
    let other_servers = clusters.map(|entry| text(&entry["cluster"]["server"])).collect();
    let issued = Kubeconfig::from_document(document).context(None)?;
    let api_port = issued.server.parse::<Uri>()?.port_u16().unwrap_or(443);

    // The manager may advertise a private address, or listen only on the advertised one.
    let server = server_url(&real_host(&host).await, api_port);
    let ssh_servers = vec![server_url("127.0.0.1", api_port), issued.server.clone()];
    let name = match host.port {
        Some(port) if port != 22 => format!("{}:{port}", alias(&host)),
        _ => alias(&host).to_owned(),
    };
    let login = Login {
        user: user.name,
        is_own_user,
        expires: listed.expires,
        other_servers,
        ssh: Some(host),
        ssh_servers,
        ..Login::default()
    };
    Ok(ClusterContext { name, server, token: None, login: Some(login), ..issued })
}

/// Splits `[ssh://][USER@]HOST[:PORT]` into ssh's destination and the port.
fn parse_target(target: &str) -> anyhow::Result<(String, Option<u16>)> {
    let usage =
        || format!("invalid server {target:?}; expected [USER@]HOST[:PORT] or an invitation link");
    let bare = target.strip_prefix("ssh://").unwrap_or(target);
    let (destination, port) = match bare.rsplit_once(':') {
        Some((host, port)) if host.ends_with(']') || !host.contains(':') => {
            (host, Some(port.parse().ok().with_context(usage)?))
        }
        _ => (bare, None),
    };

    let is_part = |part: &str| {
        !part.is_empty() && !part.starts_with('-') && !part.contains(char::is_whitespace)
    };
    ensure!(destination.split('@').all(is_part), usage());
    Ok((destination.replace(['[', ']'], ""), port))
}

fn alias(host: &SshHost) -> &str {
    host.destination.rsplit('@').next().unwrap_or_default()
}

/// The host behind an alias of ssh's configuration.
async fn real_host(host: &SshHost) -> String {
    host.setting("hostname").await.unwrap_or_else(|| alias(host).to_owned())
}

/// Without `--role`, only this computer's own user gets a role, and only once. Any other name may
/// be that of somebody whom `pontoon user ls` does not list, such as a user of an OIDC issuer.
fn new_user(options: &LoginOptions, own_user: Option<String>) -> NewUser {
    let asked = match (&options.role, &options.namespace) {
        (Some(role), Some(namespace)) => format!("--role {role} --namespace {namespace}"),
        (Some(role), None) => format!("--role {role}"),
        (None, _) => String::new(),
    };
    let is_default = options.user.is_none() && options.role.is_none();
    let own_name = || default_name(&computer::user_name(), &computer::host_name());
    NewUser {
        name: options.user.clone().or(own_user).unwrap_or_else(own_name),
        options_if_new: if is_default { "--role cluster-admin".to_owned() } else { asked.clone() },
        options_if_known: asked,
    }
}

/// Each computer has a user of its own, so that a lost one can be removed alone.
fn default_name(user: &str, host: &str) -> String {
    let part = |name: &str, fallback: &str| {
        let words = name.split(|character: char| !character.is_ascii_alphanumeric());
        let mut part = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
        part.truncate(NAME_PART_MAX);
        if part.is_empty() { fallback.to_owned() } else { part.to_ascii_lowercase() }
    };
    let first_label = host.split('.').next().unwrap_or_default();
    format!("{}@{}", part(user, "user"), part(first_label, "computer"))
}

fn note_rights(name: &str, listed: &ListedUser, added: &AddedUser) {
    let roles = Vec::from_iter(listed.roles.iter().map(ToString::to_string));
    output::note(&match roles.is_empty() {
        true => format!("warning: {name} has no role; log in again with --role ROLE"),
        false => format!("roles of {name}: {}", roles.join(", ")),
    });

    for group in &added.other_groups {
        output::note(&format!(
            "warning: this login isn't in the group {group}, so you won't have that group's roles"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_may_have_a_user_and_a_port() {
        for (target, destination, port) in [
            ("prod", "prod", None),
            ("ssh://eve@a.example:2222", "eve@a.example", Some(2222)),
            ("root@2001:db8::1", "root@2001:db8::1", None),
            ("root@[2001:db8::1]:2", "root@2001:db8::1", Some(2)),
        ] {
            assert_eq!(parse_target(target).unwrap(), (destination.to_owned(), port));
        }
        for target in ["", "root@", "-v", "a@-v", "a b", "a:ssh"] {
            assert!(parse_target(target).is_err(), "{target}");
        }
    }

    #[test]
    fn any_computer_has_a_valid_user_name() {
        assert_eq!(default_name("Eve O'Hara", "Eves-Mac.local"), "eve-o-hara@eves-mac");
        assert_eq!(default_name("伊芙", ""), "user@computer");
        assert_eq!(default_name(&"a".repeat(99), &"b".repeat(99)).len(), 63);
    }
}
