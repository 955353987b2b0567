//! Jobs that reach a directory only through its lender.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::nests::{client, root_with_two};
use super::{PATH, Site, picture};
use crate::cipher::hash;
use crate::error::Result;
use crate::layout::Kind;
use crate::{Action, Client, Lender, Permit, Purpose, Reason, Repository, Restore, Signer, Target};

fn backup() -> Purpose {
    Purpose::Backup { host: "cluster".to_owned(), tags: vec!["lent".to_owned()] }
}

async fn lender(root: &Client, purpose: Purpose) -> Arc<Lender> {
    Arc::new(Lender::new(&root.open_nested("a").await.unwrap(), purpose).unwrap())
}

/// The borrower has no such directory.
async fn borrower(site: &Site, root: &Client, lender: &Arc<Lender>) -> Client {
    let lent = root.open_nested("a").await.unwrap().for_borrower(Some("access".to_owned()));
    let target = Target::Directory(site.path("unmounted"));
    client(site, &Repository { target, ..lent }).signed_by(lender.clone())
}

async fn upload(lender: &Lender, path: &str, content: &[u8], is_last: bool) -> Result<Permit> {
    let content = BASE64_STANDARD.encode(content);
    lender.permit(Action::Upload { path: path.to_owned(), offset: 0, content, is_last }).await
}

#[tokio::test]
async fn a_borrower_saves_and_restores_files_of_several_pieces() {
    let (mut site, root) = root_with_two().await;
    site.settings.pack_bytes = 2 << 20;
    site.write("large", Vec::from_iter((0..3_000_000).map(|_| rand::random::<u8>())));
    let saving = lender(&root, backup()).await;
    borrower(&site, &root, &saving).await.backup(&site.request(), None).await.unwrap();

    let saved = root.snapshots().await.unwrap().into_iter().find(|it| it.tags == ["lent"]).unwrap();
    assert_eq!(saved.id, format!("{}@a", saving.published().unwrap()));
    for repository in root.repositories().await.unwrap() {
        let checked = repository.check(Some(crate::Subset::ALL)).await.unwrap();
        assert!(checked.faults.is_empty() && checked.damaged.is_empty(), "{checked:?}");
    }

    let reader = borrower(&site, &root, &lender(&root, Purpose::Restore).await).await;
    let destination = site.path("restored");
    fs::create_dir(&destination).unwrap();
    let restore =
        Restore { snapshot: saved.id, path: PATH.into(), destination: destination.clone() };
    reader.restore(&restore).await.unwrap();
    assert_eq!(picture(&destination), site.source());

    site.write("name", "changed");
    assert_eq!(reader.backup(&site.request(), None).await.unwrap_err().reason, Reason::Denied);
}

#[tokio::test]
async fn a_borrower_removes_only_what_it_has_added_and_leaves_no_lock() {
    let (site, root) = root_with_two().await;
    let lender = lender(&root, backup()).await;
    let remove = |path: &str| lender.permit(Action::Remove { path: path.to_owned() });
    let before = site.files("repositories/a");

    let earlier = fs::read(&site.files("repositories/a/data")[0]).unwrap();
    let earlier_path = Kind::Pack.path(hash(&earlier));
    assert_eq!(
        upload(&lender, &earlier_path, b"junk", true).await.unwrap_err().reason,
        Reason::Invalid
    );
    upload(&lender, &earlier_path, &earlier, true).await.unwrap();
    assert_eq!(remove(&earlier_path).await.unwrap_err().reason, Reason::Denied);

    let own = Kind::Pack.path(hash(b"own"));
    upload(&lender, &own, b"own", true).await.unwrap();
    remove(&own).await.unwrap();
    for path in ["../../config", "../b/config", "keys"] {
        let read = Action::Download { path: path.to_owned(), offset: 0, length: 1 };
        assert_eq!(lender.permit(read).await.unwrap_err().reason, Reason::Denied);
    }

    upload(&lender, &Kind::Lock.path(hash(b"lock")), b"lock", true).await.unwrap();
    upload(&lender, &own, b"o", false).await.unwrap();
    assert_eq!(site.files("repositories/a").len(), before.len() + 2);
    drop(lender);
    let deadline = Instant::now() + Duration::from_mins(1);
    while site.files("repositories/a").len() > before.len() {
        assert!(Instant::now() < deadline, "the lock or the upload has stayed");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_long_listing_comes_in_pages() {
    let (site, root) = root_with_two().await;
    let locks = site.path("target/repositories/a/locks");
    fs::create_dir_all(&locks).unwrap();
    (0..5_000).for_each(|number| fs::write(locks.join(number.to_string()), "").unwrap());

    let lent = root.open_nested("a").await.unwrap().for_borrower(Some("access".to_owned()));
    let lender = lender(&root, Purpose::Restore).await;
    let list = move || {
        crate::storage::connect_through(&lent, lender, Duration::ZERO)?.list("locks", usize::MAX)
    };
    let files = tokio::task::spawn_blocking(list).await.unwrap().unwrap();
    assert_eq!(files.len(), 5_000);
    assert!(files.is_sorted_by(|a, b| a.path < b.path));
}
