//! A root with nested repositories, and its passwords.

use std::fs::File;
use std::time::SystemTime;

use super::Site;
use crate::protocol::Task;
use crate::{Client, Opened, Reason, Repository};

pub(super) fn client(site: &Site, repository: &Repository) -> Client {
    let mut client = Client::new(repository.clone()).in_process();
    client.settings = site.settings.clone();
    client
}

/// The repositories `a` and `b` each have a snapshot whose file `name` has their name.
pub(super) async fn root_with_two() -> (Site, Client) {
    let mut site = Site::without_repository();
    site.repository.is_root = true;
    assert!(site.run::<Opened>(Task::Init).unwrap().is_root);

    let root = client(&site, &site.repository);
    for name in ["a", "b"] {
        site.write("name", name);
        let nested = root.create_nested(name).await.unwrap().for_borrower(None);
        client(&site, &nested).backup(&site.request(), None).await.unwrap();
    }
    (site, root)
}

#[tokio::test]
async fn the_root_reads_everything_and_a_nested_key_nothing_else() {
    let (site, root) = root_with_two().await;
    let snapshots = root.snapshots().await.unwrap();
    assert_eq!(snapshots.len(), 2);
    assert_eq!(site.restored(&snapshots[1]), site.source());
    site.assert_sound();

    let own = root.open_nested("a").await.unwrap().for_borrower(None);
    for target in [site.repository.target.clone(), site.repository.target.nested("b")] {
        let refusal = client(&site, &Repository { target, ..own.clone() }).snapshots().await;
        assert!(refusal.unwrap_err().message.contains("cannot be decrypted"));
    }
    assert_eq!(root.open_nested("../a").await.unwrap_err().reason, Reason::Invalid);
}

#[tokio::test]
async fn a_repository_goes_with_its_last_snapshot() {
    let (site, root) = root_with_two().await;
    let snapshots = root.snapshots().await.unwrap();
    root.forget(std::slice::from_ref(&snapshots[0].id)).await.unwrap();
    for repository in root.repositories().await.unwrap() {
        repository.prune().await.unwrap();
    }

    root.remove_empty_nested().await.unwrap();
    assert_eq!(root.repositories().await.unwrap().len(), 3, "a new repository stays");
    for file in site.files("repositories") {
        File::open(file).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    root.remove_empty_nested().await.unwrap();

    assert!(site.files("repositories/a").is_empty());
    assert_eq!(root.snapshots().await.unwrap(), snapshots[1..]);
    assert_eq!(site.restored(&snapshots[1]), site.source());
}

#[tokio::test]
async fn a_new_password_replaces_the_former_everywhere() {
    let (site, root) = root_with_two().await;
    let Repository { target, password: former, .. } = &site.repository;
    let changed = Repository { password: "new".into(), ..site.repository.clone() };

    root.add_password(&changed.password).await.unwrap();
    root.create_nested("late").await.unwrap();
    for removed in [former, &changed.password] {
        client(&site, &changed).remove_password(removed).await.unwrap();
    }

    for target in [target.clone(), target.nested("a"), target.nested("late")] {
        client(&site, &Repository::new(target.clone(), "new")).open().await.unwrap();
        let refusal = client(&site, &Repository::new(target, former.clone())).open().await;
        assert_eq!(refusal.unwrap_err().reason, Reason::WrongPassword);
    }
}
