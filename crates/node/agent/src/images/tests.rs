//! Test cases for pull policies: when a local image is used, and when it is pulled.
//!
//! Every pull fails here. So if `ensure` tries one, it returns either an error, or the local image
//! with the reason in `EnsuredImage::stale`.

use parking_lot::Mutex;
use pontoon_image::{Digest, ImportChanges, Progress, RegistryCredentials};

use super::*;

/// A source whose pulls fail.
struct FailingImageSource {
    /// The error of a pull of this image.
    error: fn(ImageReference) -> ImageError,
    /// The credentials of each pull.
    keychains: Mutex<Vec<Keychain>>,
    /// The digest of the image that was loaded for the whole cluster, whatever name is asked for.
    loaded: Option<Digest>,
    /// The cluster's copy for the namespace `ours`, whatever name is asked for.
    deployed: Option<Arc<Image>>,
}

impl FailingImageSource {
    fn new(error: fn(ImageReference) -> ImageError) -> Self {
        Self { error, keychains: Mutex::default(), loaded: None, deployed: None }
    }
}

impl ImageSource for FailingImageSource {
    fn loaded_digest(&self, _: &ImageReference) -> Option<Digest> {
        self.loaded
    }

    fn fetch<'a>(
        &'a self,
        reference: &'a ImageReference,
        _: bool,
        keychain: &'a Keychain,
    ) -> BoxFuture<'a, Result<Arc<Image>, ImageError>> {
        Box::pin(async move {
            self.keychains.lock().push(keychain.clone());
            Err((self.error)(reference.clone()))
        })
    }

    fn check_access<'a>(
        &'a self,
        image: &'a Image,
        _: &'a Keychain,
    ) -> BoxFuture<'a, Result<(), ImageError>> {
        Box::pin(async move { Err((self.error)(image.reference.clone())) })
    }

    fn fetch_deployed<'a>(
        &'a self,
        namespace: &'a str,
        _: &'a ImageReference,
    ) -> BoxFuture<'a, Option<Arc<Image>>> {
        Box::pin(async move { self.deployed.clone().filter(|_| namespace == "ours") })
    }
}

/// The error if the registry denies access.
fn denied(reference: ImageReference) -> ImageError {
    ImageError::Denied { reference, reason: "no".to_owned() }
}

/// The error if the registry cannot be reached.
fn unreachable(reference: ImageReference) -> ImageError {
    ImageError::Registry { reference, reason: "no route".to_owned(), retry_seconds: None }
}

/// The name of the image that the node has.
const NAME: &str = "r.example/app:1";

/// A node that has pulled the image [`NAME`] earlier, and whose pulls now fail with this error.
/// `None` if the test does not run as root, which the image store needs.
async fn node(error: fn(ImageReference) -> ImageError) -> Option<(NodeImages, tempfile::TempDir)> {
    if !pontoon_test_support::is_root() {
        return None;
    }
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path().join("images")).unwrap();
    // A tar archive without entries.
    let tar = std::io::Cursor::new(vec![0; 1024]);
    let changes = ImportChanges::default();
    store.import(tar, &NAME.parse().unwrap(), changes, Progress::none()).await.unwrap();
    let images = NodeImages::new(store, Arc::new(FailingImageSource::new(error)));
    images.store.set_origin(&NAME.parse().unwrap(), Origin::Pulled).await.unwrap();
    Some((images, dir))
}

#[tokio::test]
async fn with_policy_always_the_registry_can_deny_a_local_image() {
    let Some((images, _dir)) = node(denied).await else { return };
    let no_credentials = ImageUser::default();
    let error = images.ensure(NAME, PullPolicy::Always, &no_credentials).await.unwrap_err();
    assert_eq!(error.reason, "ErrImagePull");
    assert!(error.message.contains("denies"), "{error}");
    for policy in [PullPolicy::IfNotPresent, PullPolicy::Never] {
        let ensured = images.ensure(NAME, policy, &no_credentials).await.unwrap();
        assert!(!ensured.fetched && ensured.stale.is_none(), "as in Kubernetes");
    }
    let ensured = images.ensure(NAME, PullPolicy::AlwaysTry, &no_credentials).await.unwrap();
    assert!(ensured.stale.is_some_and(|why| why.contains("denies")), "as in Swarm");
}

#[tokio::test]
async fn the_local_image_is_used_if_the_registry_is_unreachable() {
    let Some((images, _dir)) = node(unreachable).await else { return };
    let ensured = images.ensure(NAME, PullPolicy::Always, &ImageUser::default()).await.unwrap();
    assert!(ensured.stale.is_some_and(|why| why.contains("no route")));
}

#[tokio::test]
async fn images_are_pulled_with_the_pods_credentials() {
    let Some((mut images, _dir)) = node(denied).await else { return };
    let source = Arc::new(FailingImageSource::new(denied));
    images.source = source.clone();
    let mut keychain = Keychain::default();
    keychain.add("r.example", RegistryCredentials { username: "u".into(), password: "p".into() });
    let user = ImageUser { keychain: keychain.clone(), ..ImageUser::default() };
    images.ensure("r.example/other:1", PullPolicy::IfNotPresent, &user).await.unwrap_err();
    assert_eq!(*source.keychains.lock(), [keychain]);
}

#[tokio::test]
async fn policy_always_pulls_all_images_but_loaded_ones() {
    let Some((images, _dir)) = node(denied).await else { return };
    let no_credentials = ImageUser::default();
    // Images in archives often have names without a registry and a tag.
    for name in ["app", "team/app"] {
        // The image gets this second name. Its origin is set for each case below.
        let reference: ImageReference = name.parse().unwrap();
        images.store.tag(&NAME.parse().unwrap(), &reference).await.unwrap();
        let ensure = || images.ensure(name, PullPolicy::Always, &no_credentials);
        images.store.set_origin(&reference, Origin::Loaded).await.unwrap();
        assert_eq!(ensure().await.unwrap().stale, None, "{name} is not pulled");
        images.store.set_origin(&reference, Origin::Pulled).await.unwrap();
        assert_eq!(ensure().await.unwrap_err().reason, "ErrImagePull", "{name}");
        // An image of unknown origin may be from an archive, and no registry has it: if it cannot
        // be pulled, the local one is used.
        images.store.set_origin(&reference, Origin::Unknown).await.unwrap();
        assert!(ensure().await.unwrap().stale.is_some(), "{name}");
    }
}

#[tokio::test]
async fn an_image_that_was_loaded_for_the_cluster_replaces_another_local_one() {
    let Some((mut images, _dir)) = node(denied).await else { return };
    let no_credentials = ImageUser::default();
    let local = images.store.get(&NAME.parse().unwrap()).unwrap().digest;
    let policies = [PullPolicy::Always, PullPolicy::IfNotPresent, PullPolicy::Never];
    let source_with =
        |loaded| FailingImageSource { loaded: Some(loaded), ..FailingImageSource::new(denied) };
    images.source = Arc::new(source_with(local));
    for policy in policies {
        assert!(images.is_present(NAME, policy), "{policy:?}");
        let ensured = images.ensure(NAME, policy, &no_credentials).await.unwrap();
        assert_eq!(ensured.stale, None, "{policy:?}: the local image is the cluster's");
    }
    images.source = Arc::new(source_with(Digest::of(b"another image")));
    for policy in policies {
        assert!(!images.is_present(NAME, policy), "{policy:?}");
        let error = images.ensure(NAME, policy, &no_credentials).await.unwrap_err();
        assert_eq!(error.reason, "ErrImagePull", "{policy:?}: the cluster's image is fetched");
    }
}

#[tokio::test]
async fn an_image_for_other_platforms_is_listed_until_its_name_means_another() {
    let foreign = |reference| ImageError::NoPlatform { reference, available: "linux/s390x".into() };
    let Some((mut images, _dir)) = node(denied).await else { return };
    let user = ImageUser::default();
    images.ensure("a", PullPolicy::Always, &user).await.unwrap_err();
    assert_eq!(images.foreign(), [""; 0], "other errors do not count");

    images.source = Arc::new(FailingImageSource::new(foreign));
    for name in ["b", "a", "b"] {
        let error = images.ensure(name, PullPolicy::Always, &user).await.unwrap_err();
        assert_eq!(error.reason, "ErrImagePull");
    }
    assert_eq!(images.foreign(), ["a", "b"]);

    images.store.tag(&NAME.parse().unwrap(), &"a".parse().unwrap()).await.unwrap();
    assert_eq!(images.foreign(), ["b"]);

    let loaded = Some(Digest::of(b"another image"));
    images.source = Arc::new(FailingImageSource { loaded, ..FailingImageSource::new(foreign) });
    assert_eq!(images.foreign(), [""; 0]);
}

#[tokio::test]
async fn volumes_are_read_from_the_images_config() {
    let Some((images, _dir)) = node(denied).await else { return };
    let mut image = (*images.store.get(&NAME.parse().unwrap()).unwrap()).clone();
    let config = serde_json::json!({"architecture": "amd64", "os": "linux",
        "config": {"Volumes": {"/data": {}}}, "rootfs": {"type": "layers", "diff_ids": []}});
    image.config = serde_json::from_value(config).unwrap();
    assert_eq!(local_image(&image).defaults.volumes, ["/data"]);
}

#[tokio::test]
async fn the_clusters_copy_serves_its_namespace_as_far_as_the_policy_allows() {
    use PullPolicy::{Always, AlwaysTry, IfNotPresent, Never};
    let Some((mut images, _dir)) = node(denied).await else { return };
    let deployed = images.store.get(&NAME.parse().unwrap());
    let denied: fn(ImageReference) -> ImageError = denied;

    for (error, policy, namespace, is_served) in [
        (denied, IfNotPresent, "ours", true),
        (denied, AlwaysTry, "ours", true),
        (denied, Always, "ours", false),
        (unreachable, Always, "ours", true),
        (unreachable, Never, "ours", false),
        (unreachable, IfNotPresent, "theirs", false),
    ] {
        let deployed = deployed.clone();
        images.source = Arc::new(FailingImageSource { deployed, ..FailingImageSource::new(error) });
        let user = ImageUser { namespace: Some(namespace.to_owned()), ..ImageUser::default() };
        let ensured = images.ensure("r.example/absent:1", policy, &user).await;
        assert_eq!(ensured.is_ok(), is_served, "{policy:?} in {namespace}");
        assert!(ensured.ok().is_none_or(|ensured| ensured.stale.is_some()));
    }
}

#[tokio::test]
async fn a_private_image_only_runs_with_proven_access() {
    use PullPolicy::{Always, AlwaysTry, IfNotPresent, Never};
    let Some((mut images, _dir)) = node(unreachable).await else { return };
    let local = images.store.get(&NAME.parse().unwrap()).unwrap();
    let pinned = format!("r.example/app@{}", local.digest);
    let pinned = pinned.as_str();
    let user = |namespace: &str, entry: &str| ImageUser {
        namespace: Some(namespace.to_owned()),
        proven: Some(vec![entry.to_owned()]),
        ..ImageUser::default()
    };

    let other_version = format!("r.example/app@{}", Digest::of(b"older"));
    let other_repository = format!("evil.example/app@{}", local.digest);
    for policy in [Always, AlwaysTry, IfNotPresent, Never] {
        for (name, entry) in [(NAME, pinned), (NAME, NAME), (pinned, pinned)] {
            images.ensure(name, policy, &user("theirs", entry)).await.unwrap();
        }
        for name in [NAME, pinned] {
            for entry in [other_version.as_str(), &other_repository, "r.example/app:2"] {
                let error = images.ensure(name, policy, &user("theirs", entry)).await.unwrap_err();
                assert!(error.message.contains("is private"), "{policy:?}, {entry}: {error}");
            }
        }
    }

    // Another namespace has pulled a newer image under the tag that this one runs.
    let deployed = Some(local);
    images.source = Arc::new(FailingImageSource { deployed, ..FailingImageSource::new(denied) });
    let ensured = images.ensure(NAME, IfNotPresent, &user("ours", &other_version)).await.unwrap();
    assert!(ensured.stale.is_some());
}
