//! Checks of the encryption of Secrets at rest, in the cluster of the tests of backups.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use super::disaster::{Cluster, MANAGERS};
use crate::world::{World, text, wait_until};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
/// The content of the Secret `login`.
const PASSWORD: &str = "b1gs3cr3t-passw0rd";
/// The content of a ConfigMap, which is plain text.
const PLAIN_TEXT: &str = "plain-text-of-a-config-map";

/// Checks that a manager can decrypt the Secret `login`.
#[track_caller]
pub(super) fn assert_secret_readable(world: &World, at: &str) {
    let secret = world.api_get(at, &format!("{SECRETS}/login"));
    let secret = secret.unwrap_or_else(|| panic!("{at} cannot read the Secret"));
    assert_eq!(text(&secret["data"]["password"]), STANDARD.encode(PASSWORD));
}

/// Enables the encryption, and creates the Secret `login`. All managers can read it, but their
/// state has it only encrypted.
pub(super) fn secrets_are_stored_encrypted(Cluster { world, .. }: &Cluster) {
    assert_eq!(world.json(MANAGERS[1], &["status"])["secretsEncrypted"], false);
    assert!(world.json(MANAGERS[1], &["secrets-key", "rotate"])["current"].is_string());
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "login"},
        "stringData": {"password": PASSWORD}});
    world.api_create(MANAGERS[0], SECRETS, &secret);
    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "plain"},
        "data": {"text": PLAIN_TEXT}});
    world.api_create(MANAGERS[0], "/api/v1/namespaces/default/configmaps", &config_map);
    for manager in MANAGERS {
        let file = world.machine_dir(manager).join("encrypted.snap");
        world.json(manager, &["store", "snapshot", "save", file.to_str().unwrap()]);
        let backup = fs::read(file).unwrap();
        let has = |text: &str| backup.windows(text.len()).any(|part| part == text.as_bytes());
        assert!(has(PLAIN_TEXT), "a backup has objects as JSON");
        let is_encrypted = !has(PASSWORD) && !has(&STANDARD.encode(PASSWORD));
        assert!(is_encrypted, "{manager} has the Secret as plain text");
        assert_secret_readable(world, manager);
        assert_eq!(world.json(manager, &["status"])["secretsEncrypted"], true);
    }
}

pub(super) fn the_key_is_rotated(Cluster { world, .. }: &Cluster) {
    let first_key = text(&world.json(MANAGERS[1], &["secrets-key", "status"])["current"]);
    let second_key = text(&world.json(MANAGERS[2], &["secrets-key", "rotate"])["current"]);
    wait_until("the new key encrypts all Secrets", || {
        let status = world.json_or_null(MANAGERS[0], &["secrets-key", "status"]);
        let keys = status["keys"].as_array()?;
        let former = keys.iter().find(|key| key["id"] == *first_key)?;
        (former["secrets"] == 0).then_some(())
    });
    let error = world.pontoon(MANAGERS[0], &["secrets-key", "rm", &second_key]).expect_error();
    assert!(error.contains("pontoon secrets-key rotate"), "{error}");
    world.pontoon(MANAGERS[0], &["secrets-key", "rm", &first_key[..8], "--yes"]).expect_ok();
    for manager in MANAGERS {
        wait_until("all managers delete the former key", || {
            let keys = fs::read_to_string(world.data_dir(manager).join("secrets.keys")).unwrap();
            (keys.contains(&second_key) && !keys.contains(&first_key)).then_some(())
        });
        assert_secret_readable(world, manager);
    }
}
