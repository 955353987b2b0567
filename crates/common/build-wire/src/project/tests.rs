//! Both ends of the protocol, on a stream in memory.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use pontoon_http::BoxedStream;
use pontoon_image_name::Digest;
use serde_json::json;

use super::*;
use crate::frames::Frames;
use crate::{
    BuildLines, BuildSummary, DockerLogins, FromBuilder, FromClient, LocalBuild, LocalProject,
    ProjectClient, ProjectEvent, ProjectScope, decode, encode, framed, order_project,
};

/// Runs a client against a manager, which gets the project's directory. Returns the client's result
/// and what it has shown.
async fn run(manager: impl AsyncFnOnce(BoxedStream, PathBuf)) -> (Result<Value, String>, String) {
    let top = tempfile::tempdir().unwrap();
    let root = top.path().join("shop");
    fs::create_dir_all(root.join(".git")).unwrap();
    fs::create_dir(root.join("bin")).unwrap();
    for (name, text) in [
        ("compose.yaml", "image: named.example/a:$TAG"),
        ("bin/start", "#!/bin/sh\r\n"),
        (".git/config", "token"),
        ("../secret", "secret"),
    ] {
        fs::write(root.join(name), text).unwrap();
    }
    std::os::unix::fs::symlink("../secret", root.join("link")).unwrap();

    let mut scope = ProjectScope::default();
    let root = scope.allow_project(&root).unwrap();
    let mut project = LocalProject::new(scope);
    project.environment = ["TAG", "KEY"].map(|name| (name.to_owned(), "1".to_owned())).into();
    let login = json!({"auth": "YTpi"});
    project.logins = DockerLogins(json!({"auths": {"named.example": login, "b.example": login}}));

    let (ours, theirs) = tokio::io::duplex(64);
    let (order, mut shown) = (json!("deploy"), String::new());
    let mut report = |event| match event {
        ProjectEvent::Note(text) => shown += &format!("{text}\n"),
        ProjectEvent::Build(event) => shown += &BuildLines::default().log_text(&event),
        ProjectEvent::Hashing { .. } => {}
    };
    let ordering = order_project(Box::new(ours), &order, None, &mut project, &mut report);
    let (result, ()) = tokio::join!(ordering, manager(Box::new(theirs), root.into()));
    (result, shown)
}

async fn fetched<T>(client: &ProjectClient, read: impl Fn() -> io::Result<T>) -> io::Result<T> {
    assert_eq!(read().err().map(|error| error.kind()), Some(ErrorKind::WouldBlock));
    client.fetch_missing().await?;
    read()
}

#[tokio::test]
async fn a_manager_gets_the_projects_files_and_their_variables() {
    let (result, shown) = run(async |stream, root| {
        let (client, order) = ProjectClient::accept(stream).await.unwrap();
        let variables = || client.variables(["TAG", "KEY"].map(str::to_owned).into());
        assert!(variables().await.unwrap().is_empty());
        let file = fetched(&client, || client.read(&root.join("compose.yaml"))).await;
        assert!(file.unwrap().starts_with(b"image"));
        assert_eq!(json!(variables().await.unwrap()), json!({"TAG": "1"}));

        let names = fetched(&client, || client.names(&root)).await;
        assert_eq!(names.unwrap(), [".git/", "bin/", "compose.yaml", "link"]);
        let listing = fetched(&client, || client.list(&root.join("bin"), &[])).await;
        assert_eq!(listing.unwrap(), [("start".into(), 0o644)].into());
        for (path, kind) in [
            ("bin", ErrorKind::IsADirectory),
            ("Bin/start", ErrorKind::NotFound),
            ("bin/start/a", ErrorKind::NotADirectory),
            ("link", ErrorKind::PermissionDenied),
        ] {
            let refused = fetched(&client, || client.read(&root.join(path))).await;
            assert_eq!(refused.unwrap_err().kind(), kind, "{path}");
        }
        client.note("all read");
        client.finish(Ok(order)).await;
    })
    .await;

    assert_eq!(result, Ok(json!("deploy")));
    assert!(!shown.contains("TAG is not sent"), "{shown}");
    for text in ["this shell: TAG\n", "KEY is not sent", "Bin is spelled bin", "all read"] {
        assert!(shown.contains(text), "{shown}");
    }
}

#[tokio::test]
async fn a_scan_after_a_digest_reads_no_file_again() {
    let (result, _) = run(async |stream, root| {
        let (client, order) = ProjectClient::accept(stream).await.unwrap();
        let path = root.join("bin");
        let digest = client.digest(&path, Vec::new()).await.unwrap();
        fs::write(path.join("start"), "new").unwrap();
        assert_eq!(client.scan(&path, Vec::new()).await.unwrap().digest(), digest);
        assert_ne!(client.scan(&path, Vec::new()).await.unwrap().digest(), digest);

        let (sender, mut chunks) = tokio::sync::mpsc::channel(1);
        client.upload(&[("start".to_owned(), 3)].into(), sender).await.unwrap();
        assert_eq!(chunks.recv().await.unwrap(), "new");

        client.digest(&path, Vec::new()).await.unwrap();
        assert_eq!(client.scan(&path, vec!["start".to_owned()]).await.unwrap().0.len(), 1);
        let outside = client.digest(&root.join("link"), Vec::new()).await;
        assert_eq!(outside.unwrap_err().kind(), ErrorKind::PermissionDenied);
        client.finish(Ok(order)).await;
    })
    .await;
    result.unwrap();
}

async fn next(frames: &mut Frames) -> Option<FromClient> {
    Some(decode(&frames.next().await?.ok()?).unwrap())
}

async fn ask(frames: &mut Frames, message: FromBuilder) -> Option<FromClient> {
    frames.send(encode(&message).unwrap()).await.ok()?;
    next(frames).await
}

/// A builder that wants a secret, two logins, and one file.
async fn builder(stream: BoxedStream, file: &str) -> Option<()> {
    let frames = &mut framed(stream);
    assert!(matches!(next(frames).await?, FromClient::Order(..)));
    let secret = ask(frames, FromBuilder::Secret("id".into())).await?;
    assert!(matches!(secret, FromClient::Secret(Some(_))));
    for (registry, is_sent) in [("named.example", true), ("b.example", false)] {
        let login = ask(frames, FromBuilder::Login(registry.into())).await?;
        assert!(matches!(login, FromClient::Login(login) if login.is_some() == is_sent));
    }

    let list = FromBuilder::List { directory: String::new(), paths: [String::new()].into() };
    let FromClient::Entries(entries) = ask(frames, list).await? else { panic!("no entries") };
    let paths = Vec::from_iter(entries.iter().map(|entry| String::from_utf8_lossy(&entry.path)));
    assert_eq!(paths, [".git", "bin", "bin/start", "link"]);
    next(frames).await?;

    let position = paths.iter().position(|path| path == file)?.try_into().unwrap();
    let data = ask(frames, FromBuilder::Send(vec![position])).await?;
    assert!(matches!(data, FromClient::Data(_, bytes) if bytes == "#!/bin/sh\r\n"));
    let summary = BuildSummary {
        id: Digest::of(b""),
        names: Vec::new(),
        architecture: String::new(),
        ports: vec![80],
        base_images: Default::default(),
    };
    frames.send(encode(&FromBuilder::Result(Ok(summary))).unwrap()).await.ok()
}

#[tokio::test]
async fn builds_share_the_stream_and_its_confinement() {
    let (result, shown) = run(async |stream, root| {
        let (client, _) = ProjectClient::accept(stream).await.unwrap();
        fetched(&client, || client.read(&root.join("compose.yaml"))).await.unwrap();
        let build = |directory: &str, file: &'static str| {
            let build = LocalBuild {
                directories: [(String::new(), root.join(directory))].into(),
                ignored: Some("!compose.yaml".into()),
                hidden: [(String::new(), "*.yaml".into())].into(),
                secrets: [("id".into(), b"value".into())].into(),
                ..LocalBuild::default()
            };
            client.build(build, move |stream| builder(stream, file))
        };

        assert_eq!(build(".", "bin/start").await.unwrap().ports, [80]);
        assert!(build(".", "link").await.unwrap_err().contains("not listed"));
        assert!(build("..", "secret").await.unwrap_err().contains("--allow-path"));
        assert!(build(".git", "config").await.unwrap_err().contains("may not read .git"));
        build(".", "bin/start").await.unwrap();
        client.finish(Err("no room".into())).await;
    })
    .await;

    assert_eq!(result.unwrap_err(), "no room");
    assert!(shown.contains("start has Windows line endings (CRLF)"), "{shown}");
    assert!(shown.contains("your login to b.example is not sent"), "{shown}");
}

#[tokio::test]
async fn a_newer_managers_question_is_refused_by_its_reason() {
    let (result, _) = run(async |stream, root| {
        let frame = |message: Value| Bytes::from(message.to_string());
        let mut frames = framed(stream);
        assert_eq!(frames.next().await.unwrap().unwrap(), r#"{"order":"deploy"}"#);
        frames.send(frame(json!({"type": "progress", "percent": 5}))).await.unwrap();

        for (question, reason) in [
            (json!({"watch": {}}), "unsupported"),
            (json!({"read": {"path": root, "offset": 5}}), "unsupported"),
            (json!({"read": {"path": root}}), "isADirectory"),
        ] {
            frames.send(frame(json!({"type": "question", "question": question}))).await.unwrap();
            let answer = frames.next().await.unwrap().unwrap();
            let answer: Value = serde_json::from_slice(&answer).unwrap();
            assert_eq!(answer["refusal"]["reason"], reason);
        }
        frames.send(frame(json!({"type": "done", "result": 1, "new": 2}))).await.unwrap();
    })
    .await;
    assert_eq!(result, Ok(json!(1)));
}

#[tokio::test(start_paused = true)]
async fn a_client_waits_for_a_busy_manager_but_not_for_a_silent_one() {
    let hour = Duration::from_hours(1);
    let (result, _) = run(async |stream, _| {
        let (client, order) = ProjectClient::accept(stream).await.unwrap();
        tokio::time::sleep(hour).await;
        client.finish(Ok(order)).await;
    })
    .await;
    result.unwrap();

    let (result, _) = run(async |_stream, _| tokio::time::sleep(hour).await).await;
    assert!(result.unwrap_err().contains("has sent nothing"));
}

#[tokio::test(start_paused = true)]
async fn a_late_answer_is_not_taken_for_the_next() {
    let (ours, theirs) = tokio::io::duplex(1024);
    let mut frames = framed(Box::new(theirs));
    frames.send(Bytes::from(r#"{"order":1}"#)).await.unwrap();
    let (client, _) = ProjectClient::accept(Box::new(ours)).await.unwrap();

    for path in ["/a", "/b"] {
        let error = fetched(&client, || client.read(path.as_ref())).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        frames.send(Bytes::from(r#"{"answer":""}"#)).await.unwrap();
    }
}

#[tokio::test]
async fn the_questions_of_an_order_are_limited() {
    let (result, _) = run(async |stream, _| {
        let (client, _) = ProjectClient::accept(stream).await.unwrap();
        let read = |number: usize| client.names(number.to_string().as_ref());
        assert!((0..QUESTIONS_MAX).all(|number| read(number).is_err()));
        client.fetch_missing().await.unwrap();
        let error = fetched(&client, || read(QUESTIONS_MAX)).await.unwrap_err();
        client.finish(Err(error.to_string())).await;
    })
    .await;
    assert_eq!(result.unwrap_err(), TOO_MUCH);
}

#[test]
fn a_confined_project_keeps_only_the_exact_paths_that_it_has_used() {
    let top = tempfile::tempdir().unwrap();
    let path = |name: &str| format!("{}/{name}", top.path().display());
    for directory in ["shop", "context"] {
        fs::create_dir(path(directory)).unwrap();
    }
    for name in ["shop/own", "used", "secret", "context/.env"] {
        fs::write(path(name), name).unwrap();
    }
    std::os::unix::fs::symlink("..", path("shop/up")).unwrap();

    let mut project = LocalProject::new(ProjectScope::unconfined());
    project.read(&path("used")).unwrap();
    let mut scope = ProjectScope::default();
    scope.allow_project(path("shop").as_ref()).unwrap();
    project.confine(scope, &[path("context")], "dev");

    for name in ["shop/own", "used"] {
        assert_eq!(project.read(&path(name)).unwrap(), name.as_bytes());
    }
    project.names(&path("context")).unwrap();
    project.locate_upload(&path("context")).unwrap_err();
    project.locate_upload(&path("shop")).unwrap();
    for name in ["secret", "shop/../secret", "shop/up/secret", "context/.env"] {
        let error = project.read(&path(name)).unwrap_err();
        assert!(error.to_string().contains("that dev stored"), "{name}: {error}");
    }
}

#[test]
fn each_order_gets_the_content_of_a_pipe() {
    use std::io::Write;
    use std::os::fd::AsRawFd;

    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(b"A=1").unwrap();
    drop(writer);

    let mut project = LocalProject::new(ProjectScope::unconfined());
    for _ in 0..2 {
        assert_eq!(project.read(&format!("/dev/fd/{}", reader.as_raw_fd())).unwrap(), b"A=1");
    }
}
