//! Asks a test registry what its images are.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{FakeRegistry, app, fixture, keychain_with, plain};
use crate::digest::Digest;
use crate::error::ImageError;
use crate::manifest::{INDEX_TYPE, MANIFEST_TYPE, architecture};
use crate::registry::RegistryConfig;
use crate::samples::{FOREIGN, Sample, index_of};

#[tokio::test]
async fn an_image_is_described_without_its_layers() {
    let Some(fixture) = fixture() else { return };
    let sample = Sample::small("x");
    let manifest = sample.registry_form().0;
    let foreign = Sample::foreign("x").registry_form().0;
    let index = index_of(&[(FOREIGN, &foreign), (architecture(), &manifest)]);
    let mut server = FakeRegistry::new(&sample);
    server.manifests.insert("both".to_owned(), index.clone());
    let server = Arc::new(server);
    let address = server.clone().start().await;
    for (tag, document, kind, platforms) in [
        ("1", &manifest, MANIFEST_TYPE, &[architecture()][..]),
        ("both", &index, INDEX_TYPE, &[FOREIGN, architecture()]),
    ] {
        let reference = format!("{address}/team/app:{tag}").parse().unwrap();
        let image = fixture.store.describe_remote(&reference, &plain(address)).await.unwrap();
        assert_eq!((image.media_type.as_str(), image.digest), (kind, Digest::of(document)));
        assert_eq!(image.size, document.len() as u64);
        let found: Vec<&str> =
            image.platforms.iter().map(|platform| platform.architecture.as_str()).collect();
        assert_eq!(found, platforms);
    }
    assert_eq!(server.blobs_served.load(Ordering::Relaxed), 1, "a configuration");
    let absent = format!("{address}/team/app:none").parse().unwrap();
    let absent = fixture.store.describe_remote(&absent, &plain(address)).await.unwrap_err();
    assert!(matches!(absent, ImageError::NotInRegistry { .. }), "{absent}");
}

#[tokio::test]
async fn a_private_image_is_described_to_those_who_can_pull_it() {
    let Some(fixture) = fixture() else { return };
    let mut server = FakeRegistry::new(&Sample::small("x"));
    server.password = Some("secret");
    let address = Arc::new(server).start().await;
    for (password, is_right) in [("wrong", false), ("secret", true)] {
        let keychain = keychain_with(&address.to_string(), "me", password);
        let config = RegistryConfig { keychain, ..plain(address) };
        let described = fixture.store.describe_remote(&app(address), &config).await;
        assert_eq!(described.is_ok(), is_right, "{described:?}");
    }
}

#[tokio::test]
async fn the_defaults_of_an_image_in_an_index_are_read_without_its_layers() {
    let Some(fixture) = fixture() else { return };
    let sample = Sample::small("x");
    let foreign = Sample::foreign("x").registry_form().0;
    let index = index_of(&[(FOREIGN, &foreign), (architecture(), &sample.registry_form().0)]);
    let mut server = FakeRegistry::new(&sample);
    server.manifests.insert("both".to_owned(), index);
    let server = Arc::new(server);
    let address = server.clone().start().await;

    let reference = format!("{address}/team/app:both").parse().unwrap();
    let defaults = fixture.store.remote_defaults(&reference, &plain(address)).await.unwrap();
    assert_eq!(defaults.cmd, ["/bin/x"]);
    assert_eq!(server.blobs_served.load(Ordering::Relaxed), 1, "the configuration");
}
