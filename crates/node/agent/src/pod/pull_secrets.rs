//! A pod's credentials for registries, from its `imagePullSecrets`. A task also has those of its
//! Docker service, and the logins of its namespace.

use k8s_openapi::api::core::v1::{Pod, Secret};
use pontoon_agent_state::pod_spec::spec;
use pontoon_agent_state::{Assignments, copied_logins};
use pontoon_image::Keychain;
use pontoon_model::docker;
use pontoon_model::names::{NAMESPACE_SYSTEM, SECRET_TYPE_DOCKER_CONFIG, SECRET_TYPE_DOCKERCFG};

/// The key of the data in a Secret of the type [`SECRET_TYPE_DOCKER_CONFIG`].
const CONFIG_JSON_KEY: &str = ".dockerconfigjson";
/// The key of the data in a Secret of the type [`SECRET_TYPE_DOCKERCFG`].
const DOCKERCFG_KEY: &str = ".dockercfg";

/// The pod's credentials, and for each ignored secret the reason.
pub(crate) fn pull_secrets(pod: &Pod, assignments: &Assignments) -> (Keychain, Vec<String>) {
    let (mut keychain, mut problems) = (Keychain::default(), Vec::new());
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let find = |name: &String| assignments.secrets.get(&(namespace.to_owned(), name.clone()));
    let of_task = docker::registry_secrets_of_pod(&pod.metadata);
    let of_task = Vec::from_iter(of_task.filter(|name| find(name).is_some()));
    let listed = spec(pod).image_pull_secrets.iter().flatten().map(|secret| &secret.name);
    for name in of_task.iter().chain(listed) {
        let credentials = find(name).ok_or_else(|| "not found".to_owned()).and_then(|s| read(s));
        match credentials {
            Ok(credentials) => keychain.extend(credentials),
            Err(why) => problems.push(format!("secret {namespace}/{name}: {why}")),
        }
    }
    if copied_logins::apply_to(pod) {
        keychain.extend(copied(namespace, assignments).unwrap_or_default());
    }
    (keychain, problems)
}

/// The credentials that `pontoon deploy` copied for a namespace.
fn copied(namespace: &str, assignments: &Assignments) -> Option<Keychain> {
    let key = (NAMESPACE_SYSTEM.to_owned(), copied_logins::secret_name(namespace));
    let json = assignments.secrets.get(&key)?.data.as_ref()?.get(CONFIG_JSON_KEY)?;
    Keychain::of_repositories_json(&json.0).ok()
}

/// The credentials in a secret, or why there are none.
fn read(secret: &Secret) -> Result<Keychain, String> {
    // The value was created from a user's file, which may have a byte order mark.
    let text = |key: &str| {
        let value = secret.data.as_ref().and_then(|data| data.get(key));
        let value = value.ok_or_else(|| format!("it has no key {key}"))?;
        pontoon_text::decode(&value.0).map_err(|error| format!("{key}: {error}"))
    };
    let (credentials, key) = match secret.type_.as_deref().unwrap_or_default() {
        SECRET_TYPE_DOCKER_CONFIG => {
            (Keychain::of_config_json(text(CONFIG_JSON_KEY)?.as_bytes()), CONFIG_JSON_KEY)
        }
        SECRET_TYPE_DOCKERCFG => {
            (Keychain::of_dockercfg(text(DOCKERCFG_KEY)?.as_bytes()), DOCKERCFG_KEY)
        }
        other => {
            return Err(format!(
                "its type is {other:?}; it must be {SECRET_TYPE_DOCKER_CONFIG} or {SECRET_TYPE_DOCKERCFG}"
            ));
        }
    };
    credentials.map_err(|error| format!("{key}: {error}"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k8s_openapi::ByteString;
    use pontoon_model::names::LABEL_DOCKER_SERVICE;
    use serde_json::json;

    use super::*;

    /// The assignments with these secrets: name, type, key, and the key's value.
    fn assignments(secrets: &[(&str, &str, &str, &str)]) -> Assignments {
        let mut assignments = Assignments::default();
        for (name, kind, key, text) in secrets {
            let bytes = ByteString(text.as_bytes().to_vec());
            let secret = json!({"metadata": {"name": name}, "type": kind, "data": {*key: bytes}});
            let secret = Arc::new(serde_json::from_value(secret).unwrap());
            assignments.secrets.insert(("d".into(), (*name).into()), secret);
        }
        assignments
    }

    #[test]
    fn valid_secrets_are_merged_and_invalid_ones_reported() {
        let entry = r#"{"r.example": {"username": "u", "password": "p"}}"#;
        let new = format!(r#"{{"auths": {entry}}}"#);
        let assignments = assignments(&[
            ("new", SECRET_TYPE_DOCKER_CONFIG, CONFIG_JSON_KEY, &new),
            ("old", SECRET_TYPE_DOCKERCFG, DOCKERCFG_KEY, &format!("\u{feff}{entry}")),
            ("opaque", "Opaque", CONFIG_JSON_KEY, &new),
            ("bad", SECRET_TYPE_DOCKER_CONFIG, CONFIG_JSON_KEY, "hunter2"),
            ("empty", SECRET_TYPE_DOCKER_CONFIG, "other", &new),
        ]);
        let names = ["new", "old", "opaque", "bad", "empty", "none"].map(|n| json!({"name": n}));
        let pod = json!({"metadata": {"namespace": "d"}, "spec": {"containers": [], "imagePullSecrets": names}});
        let (keychain, problems) =
            pull_secrets(&serde_json::from_value(pod).unwrap(), &assignments);
        let mut both = Keychain::of_config_json(new.as_bytes()).unwrap();
        both.extend(Keychain::of_dockercfg(entry.as_bytes()).unwrap());
        assert_eq!(keychain, both);
        let problems = problems.join("; ");
        for expected in [
            "d/opaque: its type is \"Opaque\"",
            "d/bad: .dockerconfigjson: it is not JSON",
            "d/empty: it has no key",
            "d/none: not found",
        ] {
            assert!(problems.contains(expected), "{problems}");
        }
        assert!(!problems.contains("hunter2"));
    }

    #[test]
    fn a_pod_only_gets_the_copied_logins_if_it_lists_its_namespaces_secret() {
        let config = r#"{"auths": {"r.example/shop": {"username": "u", "password": "p"}}}"#;
        let mut assignments =
            assignments(&[("copied", SECRET_TYPE_DOCKER_CONFIG, CONFIG_JSON_KEY, config)]);
        let secret = assignments.secrets.values().next().unwrap().clone();
        let key = (NAMESPACE_SYSTEM.to_owned(), copied_logins::secret_name("d"));
        assignments.secrets.insert(key, secret);

        for (listed, expected) in [(pontoon_model::registry_logins::SECRET, 1), ("other", 0)] {
            let spec = json!({"containers": [], "imagePullSecrets": [{"name": listed}]});
            let pod = json!({"metadata": {"namespace": "d"}, "spec": spec});
            let (keychain, _) = pull_secrets(&serde_json::from_value(pod).unwrap(), &assignments);
            assert_eq!(keychain.matching("r.example", "shop").len(), expected, "{listed}");
        }
    }

    #[test]
    fn tasks_use_the_credentials_of_their_service_if_it_has_any() {
        let config = r#"{"auths": {"r.example": {"username": "u", "password": "p"}}}"#;
        let assignments =
            assignments(&[("web-registry", SECRET_TYPE_DOCKER_CONFIG, CONFIG_JSON_KEY, config)]);
        let credentials = Keychain::of_config_json(config.as_bytes()).unwrap();
        for (service, expected) in [("web", credentials), ("db", Keychain::default())] {
            let labels = json!({LABEL_DOCKER_SERVICE: service});
            let pod = json!({"metadata": {"namespace": "d", "labels": labels}, "spec": {"containers": []}});
            let found = pull_secrets(&serde_json::from_value(pod).unwrap(), &assignments);
            assert_eq!(found, (expected, Vec::new()), "{service}");
        }
    }
}
