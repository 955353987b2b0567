//! Reads checkouts that the real `git` has made.

use super::World;
use crate::{head, log};

#[test]
fn only_changes_in_the_directory_count() {
    let Some(world) = World::new(&[]) else { return };
    world.sh("new shop; mkdir app; echo 1 > app/page; ln -s page app/link
              echo cache/ > .gitignore; commit");
    let app = world.path().canonicalize().unwrap().join("shop/app");

    for (script, expected) in [
        ("true", false),
        ("touch -d yesterday page; mkdir -p cache empty; touch cache/file .env", false),
        ("echo 2 > ../name; touch ../new", false),
        ("echo 2 > page", true),
        ("echo 2 > page; git add page", true),
        ("rm page", true),
        ("mkdir new; touch new/file", true),
    ] {
        world.sh(&format!("cd \"$HOME/shop/app\"; git reset -q --hard; git clean -qdf; {script}"));
        assert_eq!(head(&app).unwrap().has_uncommitted_changes, expected, "{script}");
    }
}

#[test]
fn a_shallow_clone_of_a_tag_has_one_commit() {
    let Some(world) = World::new(&[]) else { return };
    world.sh("new shop; commit; echo 2 > name; commit
              git -c user.name=a -c user.email=a@a.test tag -m release v1; echo 3 > name; commit
              git clone -q --depth 1 --branch v1 \"file://$PWD\" ../clone");
    let root = world.path().canonicalize().unwrap();
    let [full, clone] = ["shop", "clone"].map(|name| root.join(name));
    let [newest, tagged] = [&full, &clone].map(|directory| head(directory).unwrap());

    assert!(!newest.is_tagged && !newest.is_shallow);
    assert!(tagged.is_tagged && tagged.is_shallow);
    assert_eq!(log(&full, &newest.id, 10).unwrap().len(), 3);
    assert_eq!(log(&full, &newest.id, 2).unwrap().len(), 2);
    assert_eq!(log(&clone, &newest.id, 10).unwrap_or_default().len(), 0);

    let commits = log(&clone, &tagged.id, 10).unwrap();
    assert!(commits.len() == 1 && commits[0].contains("\nparent "), "{commits:?}");
}
