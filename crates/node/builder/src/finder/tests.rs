//! Which images a guest gets.

mod fakes;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use pontoon_image::{Digest, ImageReference, Progress};

use self::fakes::{Client, Node};
use super::ImageFinder;

fn root() -> Client {
    Client { password: Some("secret"), ..Client::default() }
}

/// A guest who may not read the images of `other`.
fn guest(scope: &'static str, password: Option<&'static str>) -> Client {
    let check = |image: &ImageReference| match image.name().as_str() {
        "docker.io/other/web" | "n1:6443/other/web" => Err(format!("{image} is foreign")),
        _ => Ok(()),
    };
    Client { scope, password, pulls: false, check: Some(Box::new(check)) }
}

async fn refusal(node: &Node, client: &Client, name: &str) -> String {
    node.find(client, name).await.unwrap_err().message
}

#[tokio::test]
async fn no_spelling_gives_a_guest_a_foreign_image() {
    let (node, guest) = (Node::new().await, guest("a", None));
    let (short, pushed) = (node.load("other/web:1").await, node.load("n1:6443/other/web:1").await);
    for name in [
        "other/web:1",
        "docker.io/other/web:1",
        "index.docker.io/other/web:1",
        &format!("other/web@{}", short.digest),
        "N1:6443/other/web:1",
        &format!("n1:6443/other/web:any@{}", pushed.digest),
    ] {
        assert!(refusal(&node, &guest, name).await.ends_with("/other/web:1 is foreign"), "{name}");
        node.find(&root(), name).await.unwrap();
    }

    // Only another node has it, so this one would fetch it.
    assert_eq!(
        refusal(&node, &guest, "n1:6443/other/web:2").await,
        "n1:6443/other/web:2 is foreign"
    );
    node.load("loaded:1").await;
    node.find(&guest, "loaded:1").await.unwrap();
}

#[tokio::test]
async fn an_id_needs_a_name_that_the_guest_may_read() {
    let (node, guest) = (Node::new().await, guest("a", None));
    let private = format!("{}/private:1", node.registry.host);
    let pulled = node.find(&root(), &private).await.unwrap();

    for image in [node.load("n1:6443/other/web:1").await, pulled] {
        let ids = [image.id.to_string(), image.id.hex()[..12].to_owned()];
        for id in &ids {
            let expected = format!("this build may not read the image with the ID {id};");
            assert!(refusal(&node, &guest, id).await.starts_with(&expected));
            node.find(&root(), id).await.unwrap();
        }
        node.store.tag(&image.reference, &"z.example/for-all:1".parse().unwrap()).await.unwrap();
        assert_eq!(node.find(&guest, &ids[0]).await.unwrap().id, image.id);
    }
}

#[tokio::test]
async fn a_private_image_of_the_node_needs_the_guests_own_login() {
    let node = Node::new().await;
    let name = format!("{}/private:1", node.registry.host);
    let image = node.find(&guest("owner", Some("secret")), &name).await.unwrap();

    for name in [&name, &image.reference.pinned(image.digest).to_string()] {
        let pulling = Client { pulls: true, ..guest("a", None) };
        for stranger in [guest("a", None), guest("a", Some("wrong")), pulling] {
            let why = refusal(&node, &stranger, name).await;
            assert!(why.contains(&format!("denies access to `{name}`")), "{why}");
            assert!(why.contains("docker login"), "{why}");
        }
        assert_eq!(node.find(&guest("b", Some("secret")), name).await.unwrap().id, image.id);
        node.find(&Client::default(), name).await.unwrap();
    }
}

#[tokio::test]
async fn a_busy_registry_leaves_guests_what_it_has_given_them() {
    let node = Node::new().await;
    let name = format!("{}/private:1", node.registry.host);
    for scope in ["owner", "former"] {
        node.find(&guest(scope, Some("secret")), &name).await.unwrap();
    }
    assert!(refusal(&node, &guest("former", None), &name).await.contains("denies access"));

    node.registry.is_busy.store(true, Ordering::Relaxed);
    node.find(&guest("owner", Some("secret")), &name).await.unwrap();
    for scope in ["stranger", "former"] {
        let error = node.find(&guest(scope, None), &name).await.unwrap_err();
        assert!(error.message.contains("its registry must confirm"), "{error}");
        assert!(error.retry_in.is_some(), "{error}");
    }
}

#[tokio::test]
async fn a_public_image_is_confirmed_once_for_all() {
    let node = Node::new().await;
    let name = format!("{}/public:1", node.registry.host);
    node.find(&guest("a", Some("secret")), &name).await.unwrap();

    node.registry.requests.store(0, Ordering::Relaxed);
    node.find(&guest("b", None), &name).await.unwrap();
    assert_eq!(node.registry.requests.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn a_guest_pulls_a_tag_whose_old_image_the_registry_has_dropped() {
    let node = Node::new().await;
    let name = format!("{}/public:1", node.registry.host);
    let old = node.find(&root(), &name).await.unwrap();

    node.registry.publish("second").await;
    assert_ne!(node.find(&guest("a", None), &name).await.unwrap().id, old.id);
}

/// The ID of the image that a build gets if it keeps this digest for the tag.
async fn kept_id(node: &Node, tag: &str, digest: Digest, pulls: bool) -> Option<Digest> {
    let client = root();
    let finder = ImageFinder { host: node, store: &node.store, client: &client, scope: "", pulls };
    let kept = BTreeMap::from([(tag.to_owned(), digest.to_string())]);
    finder.find_kept(tag, &kept, Progress::none()).await.unwrap().map(|kept| kept.image.id)
}

#[tokio::test]
async fn a_kept_base_image_outlasts_a_newer_pull_of_its_tag() {
    let node = Node::new().await;
    let name = format!("{}/public:1", node.registry.host);
    let old = node.find(&root(), &name).await.unwrap();
    // The registry drops the old image, so the node needs another name for it.
    let spare = format!("{}/public:old", node.registry.host);
    node.store.tag(&old.reference, &spare.parse().unwrap()).await.unwrap();
    node.registry.publish("second").await;
    let new = node.find(&Client { pulls: true, ..root() }, &name).await.unwrap();
    assert_ne!(new.id, old.id);

    assert_eq!(kept_id(&node, &name, old.target(), false).await, Some(old.id));
    assert_eq!(kept_id(&node, &name, old.target(), true).await, None);
    assert_eq!(kept_id(&node, &name, Digest::of(b"dropped"), false).await, None);
}
