//! A clone with the settings of Git for Windows, as a builder and a manager get it.

use std::collections::BTreeMap;

use futures::{SinkExt, StreamExt};
use pontoon_http::BoxedStream;
use pontoon_test_support::find_program;
use tempfile::TempDir;

use super::*;
use crate::frames::Frames;
use crate::{
    FromBuilder, FromClient, ListedKind, LocalBuild, LocalProject, ProjectScope, decode, encode,
    framed, order_build,
};

const CLONE: &str = r"
    git init -q origin; cd origin; mkdir bin
    printf '#!/bin/sh\na\n' > bin/start; printf 'a\n' > lib.sh; printf 'a\n' > notes
    printf '#!/bin/sh\r\n' > saved; ln -s start bin/link
    git add .; git -c user.name=a -c user.email=a@a.test commit -qm a
    git clone -q -c core.symlinks=false -c core.autocrlf=true . ../shop";

fn windows_clone() -> Option<(TempDir, PathBuf)> {
    find_program("git")?;
    let top = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
    assert!(shell.current_dir(&top).args(["-ec", CLONE]).status().unwrap().success());
    let root = top.path().join("shop").canonicalize().unwrap();
    assert_eq!(fs::read(root.join("bin/start")).unwrap(), b"#!/bin/sh\r\na\r\n");
    Some((top, root))
}

async fn next(frames: &mut Frames) -> FromClient {
    decode(&frames.next().await.unwrap().unwrap()).unwrap()
}

/// The content of each file that a builder receives, or `-> TARGET` for a symlink.
async fn receive_context(stream: BoxedStream) -> BTreeMap<String, String> {
    let frames = &mut framed(stream);
    next(frames).await;
    let list = FromBuilder::List { directory: String::new(), paths: [String::new()].into() };
    frames.send(encode(&list).unwrap()).await.unwrap();
    let FromClient::Entries(entries) = next(frames).await else { panic!("no entries") };
    next(frames).await;

    let mut files = BTreeMap::new();
    for (position, entry) in (0..).zip(entries) {
        let content = match entry.kind {
            ListedKind::Symlink { target } => [b"-> ", &target[..]].concat(),
            ListedKind::File { size } => {
                frames.send(encode(&FromBuilder::Send(vec![position])).unwrap()).await.unwrap();
                let FromClient::Data(_, data) = next(frames).await else { panic!("no data") };
                next(frames).await;
                assert_eq!(data.len() as u64, size);
                data.to_vec()
            }
            ListedKind::Directory => continue,
        };
        files.insert(String::from_utf8(entry.path).unwrap(), String::from_utf8(content).unwrap());
    }
    files
}

#[tokio::test]
async fn a_build_gets_scripts_and_symlinks_as_they_are_in_git() {
    let Some((_top, root)) = windows_clone() else { return };
    let build = LocalBuild {
        directories: [(String::new(), root)].into(),
        ignored: Some(".git".into()),
        ..LocalBuild::default()
    };
    let (ours, theirs) = tokio::io::duplex(1024);
    let mut report = drop;
    let ordering = order_build(Box::new(ours), &build, &mut report);
    let (_, files) = tokio::join!(ordering, receive_context(Box::new(theirs)));

    assert_eq!(files["bin/start"], "#!/bin/sh\na\n");
    assert_eq!(files["lib.sh"], "a\n");
    assert_eq!(files["bin/link"], "-> start");
    assert_eq!(files["notes"], "a\r\n");
    assert_eq!(files["saved"], "#!/bin/sh\r\n");
}

#[test]
fn a_mount_gets_a_restored_script_but_no_flattened_symlink() {
    let Some((_top, root)) = windows_clone() else { return };
    let mut scope = ProjectScope::default();
    let root = scope.allow_project(&root).unwrap();
    let mut project = LocalProject::new(scope);

    assert_eq!(project.read(&format!("{root}/bin/start")).unwrap(), b"#!/bin/sh\na\n");
    let unread = project.read(&format!("{root}/bin/link")).unwrap_err();
    let unmounted = project.locate_upload(&format!("{root}/bin")).unwrap_err();
    for error in [unread, unmounted] {
        assert!(error.to_string().contains("link is a symlink in Git"), "{error}");
    }
}
