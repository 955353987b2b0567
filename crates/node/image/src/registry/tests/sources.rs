//! The order of sources: mirrors, credentials, and an anonymous pull. docker-registry is both a
//! registry and its pull-through cache.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{DockerRegistry, FakeRegistry, app, fixture, keychain_with, plain};
use crate::digest::Digest;
use crate::progress::Progress;
use crate::registry::RegistryConfig;
use crate::samples::{Sample, not_mounted};

fn mirrored(registry: SocketAddr, mirrors: &[SocketAddr]) -> RegistryConfig {
    let mirrors = mirrors.iter().map(|mirror| format!("{registry}=http://{mirror}"));
    let mirrors = mirrors.map(|text| text.parse().unwrap()).collect();
    RegistryConfig { mirrors, ..RegistryConfig::default() }
}

#[tokio::test]
async fn mirrors_are_asked_in_order_and_then_the_registry() {
    let Some(fixture) = fixture() else { return };
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let Some(registry) = DockerRegistry::start(directories[0].path(), None).await else { return };
    registry.push(&Sample::small("mirrored")).await;
    let empty = DockerRegistry::start(directories[1].path(), None).await.unwrap();
    let proxy = format!("proxy:\n  remoteurl: http://{}\n", registry.address);
    let cache = DockerRegistry::start_with(directories[2].path(), &proxy).await.unwrap();
    let (closed, gone) =
        (pontoon_test_support::free_address(), pontoon_test_support::free_address());
    let pull = async |origin: SocketAddr, mirrors: &[SocketAddr]| {
        let (reference, config) = (app(origin), mirrored(origin, mirrors));
        let image = fixture.store.pull(&reference, &config, Progress::none()).await?;
        assert_eq!(image.reference, reference);
        let described = fixture.store.describe_remote(&reference, &config).await?;
        assert_eq!(described.digest, image.digest);
        fixture.store.remove(&reference, not_mounted).await
    };
    pull(registry.address, &[closed, empty.address]).await.unwrap();
    pull(gone, &[closed, empty.address, cache.address]).await.unwrap();
    let error = pull(gone, &[empty.address]).await.unwrap_err().to_string();
    assert!(error.contains(&format!("{gone} cannot be reached")), "{error}");
    assert!(error.contains(&format!("{} has no image", empty.address)), "{error}");
}

#[tokio::test]
async fn rejected_credentials_are_followed_by_an_anonymous_pull() {
    let Some(fixture) = fixture() else { return };
    let denied = ("403 Forbidden", "X-Reason: expired");
    let broken = ("400 Bad Request", "X-Reason: outage");
    let pull_after = async |failures: &[(&'static str, &'static str)]| {
        let registry = FakeRegistry::new(&Sample::small("public")).failing(failures);
        let address = Arc::new(registry).start().await;
        let mut config = plain(address);
        config.keychain = keychain_with(&address.to_string(), "me", "expired");
        fixture.store.pull(&app(address), &config, Progress::none()).await
    };

    pull_after(&[denied]).await.unwrap();
    for anonymous_failure in [denied, broken] {
        let error = pull_after(&[anonymous_failure, denied]).await.unwrap_err();
        assert!(error.is_refusal(), "{error}");
        assert!(error.to_string().contains("asked as \"me\""), "{error}");
    }
}

#[tokio::test]
async fn a_registry_confirms_a_digest_only_to_those_who_can_pull_it() {
    let Some(fixture) = fixture() else { return };
    let sample = Sample::small("private");
    let digest = Digest::of(&sample.registry_form().0);
    let mut registry = FakeRegistry::new(&sample);
    registry.password = Some("secret");
    let address = Arc::new(registry).start().await;
    let confirms = async |digest, password: &str| {
        let mut config = plain(address);
        config.keychain = keychain_with(&address.to_string(), "me", password);
        fixture.store.registry_confirms(&app(address), digest, &config).await
    };

    assert!(confirms(digest, "secret").await);
    assert!(!confirms(digest, "wrong").await);
    assert!(!confirms(Digest::of(b"another image"), "secret").await);
}

#[tokio::test]
async fn a_spare_copy_that_would_crowd_the_disk_is_not_downloaded() {
    let Some(fixture) = fixture() else { return };
    let mut registry = FakeRegistry::new(&Sample::small("spare"));
    let mut huge: serde_json::Value = serde_json::from_slice(&registry.manifests["1"]).unwrap();
    huge["layers"][0]["size"] = (1u64 << 50).into();
    registry.manifests.insert("huge".to_owned(), huge.to_string().into_bytes());
    let registry = Arc::new(registry);
    let address = registry.clone().start().await;

    let huge = format!("{address}/team/app:huge").parse().unwrap();
    let error = fixture.store.pull_spare(&huge, &plain(address)).await.unwrap_err();
    assert!(error.to_string().contains("spare image"), "{error}");
    assert_eq!(registry.blobs_served.load(Ordering::Relaxed), 0);
    fixture.store.pull_spare(&app(address), &plain(address)).await.unwrap();
}
