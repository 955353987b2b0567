//! Which registry login replaces which. Pure.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_image::{DefaultRegistry, ImageReference};
use pontoon_model::registry_logins::{RegistryLogin, RegistryLogins};
use pontoon_model::status::Status;

const CHOSEN_MAX: usize = 50;
const COPIED_MAX: usize = 300;
/// Docker's format allows a scheme in a key, which gives a repository a second entry.
const SECOND_KEY_PREFIX: &str = "https://";

/// The `HOST[:PORT][/PATH]` of an entry.
#[must_use]
pub fn scope_of(key: &str) -> &str {
    key.strip_prefix(SECOND_KEY_PREFIX).unwrap_or(key)
}

/// The `HOST[:PORT]` of an entry.
#[must_use]
pub fn host_of(key: &str) -> &str {
    let scope = scope_of(key);
    scope.split_once('/').map_or(scope, |(host, _)| host)
}

/// The key of a temporary token that is stored beside a lasting login. Pulls try both.
fn second_key(repository: &str) -> String {
    format!("{SECOND_KEY_PREFIX}{repository}")
}

fn covers(scope: &str, key: &str) -> bool {
    let rest = scope_of(key).strip_prefix(scope);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether a chosen login serves this repository, so that no personal one is needed.
#[must_use]
pub fn has_chosen_for(logins: &RegistryLogins, repository: &str) -> bool {
    logins.auths.iter().any(|(scope, login)| !login.is_automatic && covers(scope, repository))
}

/// Removes the login for this scope, and all copied logins within it.
pub fn remove(logins: &mut RegistryLogins, scope: &str) {
    logins.auths.retain(|key, login| key != scope && !(login.is_automatic && covers(scope, key)));
}

/// Stores a chosen login, which replaces the copied logins within its scope.
///
/// # Errors
/// When the namespace has too many.
pub fn store_chosen(
    logins: &mut RegistryLogins,
    scope: &str,
    login: &RegistryLogin,
) -> Result<(), Status> {
    remove(logins, scope);
    logins.auths.insert(scope.to_owned(), login.clone());
    check_count(logins, login, CHOSEN_MAX, "registries")
}

/// Stores a copied login for one repository. A lasting login also renews its user's other entries
/// for that registry, because the former password may be revoked.
///
/// # Errors
/// When the namespace has too many.
pub fn store_copied(
    logins: &mut RegistryLogins,
    repository: &str,
    login: &RegistryLogin,
) -> Result<(), Status> {
    if has_chosen_for(logins, repository) {
        return Ok(());
    }
    insert_copied(logins, repository, login);

    let is_outdated = |key: &str, other: &RegistryLogin| {
        other.is_automatic
            && !other.is_temporary
            && !login.is_temporary
            && host_of(key) == host_of(repository)
            && (&other.stored_by, &other.username) == (&login.stored_by, &login.username)
            && other.password != login.password
    };
    for (key, other) in &mut logins.auths {
        if is_outdated(key, other) {
            other.clone_from(login);
        }
    }
    check_count(logins, login, COPIED_MAX, "deployed repositories")
}

/// Stores a login that was offered for a whole registry, but only for the repositories that its user
/// has deployed from there.
///
/// # Errors
/// When there are none.
pub fn renew_copied(
    logins: &mut RegistryLogins,
    host: &str,
    login: &RegistryLogin,
) -> Result<(), Status> {
    let own = logins.auths.iter().filter(|(key, other)| {
        other.is_automatic && other.stored_by == login.stored_by && host_of(key) == host
    });
    let repositories = BTreeSet::from_iter(own.map(|(key, _)| scope_of(key).to_owned()));
    if repositories.is_empty() {
        return Err(Status::bad_request(
            "a deploy can't share your credentials for a whole registry; upgrade your pontoon \
             client, or run `pontoon registry login`",
        ));
    }
    repositories.iter().try_for_each(|repository| store_copied(logins, repository, login))
}

/// A temporary token replaces no lasting login.
fn insert_copied(logins: &mut RegistryLogins, repository: &str, login: &RegistryLogin) {
    let present = logins.auths.get(repository);
    if present.is_some_and(|it| (&it.username, &it.password) == (&login.username, &login.password))
    {
        return;
    }
    if login.is_temporary && present.is_some_and(|present| !present.is_temporary) {
        logins.auths.insert(second_key(repository), login.clone());
    } else {
        logins.auths.remove(&second_key(repository));
        logins.auths.insert(repository.to_owned(), login.clone());
    }
}

fn check_count(
    logins: &RegistryLogins,
    added: &RegistryLogin,
    most: usize,
    what: &str,
) -> Result<(), Status> {
    let alike = logins.auths.values().filter(|login| login.is_automatic == added.is_automatic);
    if alike.count() <= most {
        return Ok(());
    }
    Err(Status::bad_request(format!(
        "a namespace can store credentials for at most {most} {what}; remove some with `pontoon \
         registry logout`"
    )))
}

/// By host, the best login that was copied from this user: a lasting one, and the newest.
#[must_use]
pub fn copied_from(logins: &RegistryLogins, user: &str) -> BTreeMap<String, RegistryLogin> {
    let own = logins.auths.iter().filter(|(_, it)| it.is_automatic && it.stored_by == user);
    let mut own = Vec::from_iter(own);
    own.sort_by_key(|(_, login)| (!login.is_temporary, login.stored_at));
    own.into_iter().map(|(key, login)| (host_of(key).to_owned(), login.clone())).collect()
}

/// The copied logins, with one entry per repository. A login for a whole registry is kept only for
/// the repositories of these images.
#[must_use]
pub fn copied_per_repository(
    logins: &RegistryLogins,
    images: &BTreeSet<String>,
    default: &DefaultRegistry,
) -> RegistryLogins {
    let images = images.iter().filter_map(|image| image.parse::<ImageReference>().ok());
    let used = BTreeSet::from_iter(images.map(|image| image.fully_qualified(default).name()));
    let mut entries = Vec::from_iter(logins.auths.iter().filter(|(_, login)| login.is_automatic));
    entries.sort_by_key(|(_, login)| (login.is_temporary, login.stored_at));

    let mut copied = RegistryLogins::default();
    for (key, login) in entries {
        if scope_of(key) != host_of(key) {
            insert_copied(&mut copied, scope_of(key), login);
            continue;
        }
        for repository in used.iter().filter(|name| host_of(name) == host_of(key)) {
            insert_copied(&mut copied, repository, login);
        }
    }
    copied
}

#[cfg(test)]
mod tests {
    use pontoon_image::Keychain;
    use serde_json::json;

    use super::*;

    fn copied(user: &str, password: &str) -> RegistryLogin {
        RegistryLogin {
            username: "account".to_owned(),
            password: password.to_owned(),
            is_automatic: true,
            stored_by: user.to_owned(),
            ..RegistryLogin::default()
        }
    }

    /// The passwords that a pull from this repository of `r.test` tries.
    fn passwords(logins: &RegistryLogins, repository: &str) -> String {
        let keychain = Keychain::of_repositories_json(json!(logins).to_string().as_bytes());
        let keychain = keychain.unwrap();
        let matching = keychain.matching("r.test", repository);
        Vec::from_iter(matching.iter().map(|it| it.password.as_str())).join(" ")
    }

    #[test]
    fn a_copied_login_opens_only_its_repositories() {
        let mut logins = RegistryLogins::default();
        for repository in ["r.test/ann/shop", "r.test/v2/api"] {
            store_copied(&mut logins, repository, &copied("ann", "hers")).unwrap();
        }
        assert_eq!(passwords(&logins, "ann/shop"), "hers");
        assert_eq!(passwords(&logins, "v2/api"), "hers");
        for other in ["ann", "ann/diary", "ann/shop2", "ann/shop/next", "api"] {
            assert_eq!(passwords(&logins, other), "", "{other}");
        }
    }

    #[test]
    fn a_new_password_renews_only_its_users_entries() {
        let mut logins = RegistryLogins::default();
        for (repository, login) in [
            ("r.test/shop", copied("ann", "revoked")),
            ("r.test/wiki", copied("amy", "amys")),
            ("r.test/blog", copied("ann", "renewed")),
            ("other.test/blog", copied("ann", "elsewhere")),
        ] {
            store_copied(&mut logins, repository, &login).unwrap();
        }
        assert_eq!(passwords(&logins, "shop"), "renewed");
        assert_eq!(passwords(&logins, "wiki"), "amys");

        let of_amy = copied_from(&logins, "amy").into_iter().map(|(host, it)| (host, it.password));
        assert_eq!(Vec::from_iter(of_amy), [("r.test".to_owned(), "amys".to_owned())]);
    }

    #[test]
    fn a_login_for_a_whole_registry_only_renews_its_users_repositories() {
        let token = |user, password| RegistryLogin { is_temporary: true, ..copied(user, password) };
        let mut logins = RegistryLogins::default();
        store_copied(&mut logins, "r.test/shop", &token("ci", "expired")).unwrap();
        store_copied(&mut logins, "r.test/wiki", &token("amy", "amys")).unwrap();

        renew_copied(&mut logins, "r.test", &token("ci", "fresh")).unwrap();
        renew_copied(&mut logins, "r.test", &token("bob", "bobs")).unwrap_err();

        assert_eq!(
            ["shop", "wiki", "diary"].map(|it| passwords(&logins, it)),
            ["fresh", "amys", ""]
        );
    }

    #[test]
    fn a_chosen_login_replaces_copied_ones_and_is_never_replaced() {
        let mut logins = RegistryLogins::default();
        let personal = copied("ann", "personal");
        let chosen = RegistryLogin { is_automatic: false, ..copied("ann", "chosen") };
        store_copied(&mut logins, "r.test/team/shop", &personal).unwrap();
        store_chosen(&mut logins, "r.test/team", &chosen).unwrap();
        store_copied(&mut logins, "r.test/team/wiki", &personal).unwrap();
        store_copied(&mut logins, "r.test/team2/wiki", &personal).unwrap();
        assert_eq!(Vec::from_iter(logins.auths.keys()), ["r.test/team", "r.test/team2/wiki"]);

        remove(&mut logins, "r.test");
        assert_eq!(Vec::from_iter(logins.auths.keys()), ["r.test/team"]);
    }

    #[test]
    fn a_temporary_token_is_stored_beside_a_lasting_login() {
        let mut logins = RegistryLogins::default();
        let mut passwords_after = |password: &str, is_temporary| {
            let login = RegistryLogin { is_temporary, ..copied("ann", password) };
            store_copied(&mut logins, "r.test/web", &login).unwrap();
            passwords(&logins, "web")
        };
        assert_eq!(passwords_after("job-1", true), "job-1");
        assert_eq!(passwords_after("laptop", false), "laptop");
        assert_eq!(passwords_after("job-2", true), "job-2 laptop");
        assert_eq!(passwords_after("job-3", true), "job-3 laptop");
        assert_eq!(passwords_after("renewed", false), "renewed");
    }
}
