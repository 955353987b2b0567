//! Finds stored registry credentials that have expired or were revoked, before a deploy needs them.
//! Every manager checks for itself, because each one has its own list of problems.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_cache::Cache;
use pontoon_image::{LoginError, RegistryConfig, RegistryCredentials, check_login};
use pontoon_model::registry_logins::{RegistryLogin, RegistryLogins};
use pontoon_model::resource::NAMESPACES;
use pontoon_services::logins::{LoginSecret, rules};
use pontoon_supervisor::PeriodicJob;
use tokio::time::{Instant, timeout};

use super::ClusterMember;

/// How soon a replaced or removed login ends its problem.
const PASS_INTERVAL: Duration = Duration::from_secs(10);
/// How often a registry is asked. More failed logins than this could lock the account.
const CHECK_INTERVAL: Duration = Duration::from_hours(1);
/// A second check follows the first this soon, for a token that only lasts for minutes.
const SECOND_CHECK_DELAY: Duration = Duration::from_mins(10);
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// A namespace and a `HOST[:PORT][/PATH]`.
type Scope = (String, String);

struct Checked {
    login: RegistryLogin,
    is_rejected: bool,
    /// `None` before the first check.
    due: Option<Instant>,
}

#[derive(Default)]
struct Checks(BTreeMap<Scope, Checked>);

impl Checks {
    /// Keeps the results for the logins that haven't changed.
    fn set_logins(&mut self, logins: BTreeMap<Scope, RegistryLogin>) {
        self.0.retain(|scope, checked| logins.get(scope) == Some(&checked.login));
        for (scope, login) in logins {
            self.0.entry(scope).or_insert(Checked { login, is_rejected: false, due: None });
        }
    }

    async fn run_due(&mut self, config: &RegistryConfig) {
        let now = Instant::now();
        for ((_, registry), checked) in &mut self.0 {
            let delay = match checked.due {
                None => SECOND_CHECK_DELAY,
                Some(due) if due <= now => CHECK_INTERVAL,
                Some(_) => continue,
            };
            checked.due = Some(now + delay);
            // An outage of the registry says nothing about the credentials.
            if let Some(is_rejected) = is_rejected(registry, &checked.login, config).await {
                checked.is_rejected = is_rejected;
            }
        }
    }

    fn messages(&self) -> Vec<String> {
        let rejected = self.0.iter().filter(|(_, checked)| checked.is_rejected);
        let message = |((namespace, registry), checked): (&Scope, &Checked)| {
            format!(
                "{registry} rejects the credentials of {:?} in namespace {namespace}, so new \
                 private images can't be pulled. Replace them with `pontoon registry login \
                 {registry} -n {namespace}`, or remove them with `pontoon registry logout`",
                checked.login.username
            )
        };
        rejected.map(message).collect()
    }
}

/// Never returns on a manager.
pub(super) async fn run(member: ClusterMember) {
    let Some(manager) = &member.inner.manager else { return };
    let mut job = PeriodicJob::register("registry-credentials");
    let mut checks = Checks::default();
    loop {
        job.mark_idle();
        if timeout(PASS_INTERVAL, job.requested()).await.is_ok() {
            checks.0.values_mut().for_each(|checked| checked.due = None);
        }
        checks.set_logins(stored_logins(&manager.view.read()));
        checks.run_due(&member.inner.images.registries).await;
        *member.inner.problems.rejected_credentials.lock() = checks.messages();
    }
}

fn stored_logins(cache: &Cache) -> BTreeMap<Scope, RegistryLogin> {
    let mut logins = BTreeMap::new();
    for (namespace, _) in cache.entries(NAMESPACES, None) {
        let secrets = LoginSecret::ALL.map(|secret| secret.cached(cache, &namespace.name));
        let stored = secrets.iter().flatten().flat_map(|secret| RegistryLogins::of(secret).auths);
        for (registry, login) in distinct(stored) {
            logins.insert((namespace.name.clone(), registry), login);
        }
    }
    logins
}

/// A copied login has an entry for each repository. It is checked once, under its registry's name
/// unless another login has that name.
fn distinct(
    stored: impl IntoIterator<Item = (String, RegistryLogin)>,
) -> BTreeMap<String, RegistryLogin> {
    let mut logins = BTreeMap::<String, RegistryLogin>::new();
    for (key, login) in stored.into_iter().filter(|(_, login)| !login.is_temporary) {
        let host = rules::host_of(&key).to_owned();
        let is_repeated = logins.iter().any(|(other_key, other)| {
            rules::host_of(other_key) == host
                && (&other.username, &other.password) == (&login.username, &login.password)
        });
        if !login.is_automatic {
            logins.insert(key, login);
        } else if !is_repeated {
            let name = if logins.contains_key(&host) { key } else { host };
            logins.insert(name, login);
        }
    }
    logins
}

/// `None` if the registry gives no clear answer.
async fn is_rejected(scope: &str, login: &RegistryLogin, config: &RegistryConfig) -> Option<bool> {
    let host = rules::host_of(scope);
    let credentials =
        RegistryCredentials { username: login.username.clone(), password: login.password.clone() };
    match timeout(CHECK_TIMEOUT, check_login(host, credentials, config)).await.ok()? {
        Ok(()) => Some(false),
        Err(LoginError::Refused { .. }) => Some(true),
        Err(LoginError::Failed { .. }) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(password: &str) -> BTreeMap<Scope, RegistryLogin> {
        let login = RegistryLogin { password: password.to_owned(), ..RegistryLogin::default() };
        [(("shop".to_owned(), "r.example".to_owned()), login)].into()
    }

    #[test]
    fn a_rejection_lasts_until_the_login_changes() {
        let mut checks = Checks::default();
        checks.set_logins(stored("revoked"));
        checks.0.values_mut().for_each(|checked| checked.is_rejected = true);

        checks.set_logins(stored("revoked"));
        let message = checks.messages().concat();
        assert!(message.contains("registry login r.example -n shop"), "{message}");
        assert!(!message.contains("revoked"), "{message}");

        checks.set_logins(stored("renewed"));
        assert_eq!(checks.messages(), [""; 0]);
    }

    #[test]
    fn each_lasting_password_is_checked_once() {
        let copied = |repository: &str, password: &str, is_temporary| {
            let password = password.to_owned();
            let login =
                RegistryLogin { password, is_automatic: true, is_temporary, ..Default::default() };
            (format!("r.example/{repository}"), login)
        };
        let checked = distinct([
            copied("job", "of a CI job", true),
            copied("blog", "ann's", false),
            copied("shop", "ann's", false),
            copied("wiki", "amy's", false),
        ]);
        assert_eq!(Vec::from_iter(checked.keys()), ["r.example", "r.example/wiki"]);
    }
}
