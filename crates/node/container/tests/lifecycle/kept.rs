//! What `docker` needs besides: clients that are attached before the start, frozen containers, and
//! files that stay when a container is removed.

use pontoon_container::{AttachStdin, ContainerSpec};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::fixture::RuntimeFixture;

pub(crate) async fn clients_attach_before_the_start() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let spec = ContainerSpec { stdin: true, ..fixture.container("c", &["echo"]) };
    sandbox.create(spec).await.unwrap();
    let clients = [AttachStdin::Once, AttachStdin::No];
    let (info, streams) = sandbox.start_attached("c", &clients).await.unwrap();
    assert_eq!(info.id, "c");
    let [first, second] = <[_; 2]>::try_from(streams).unwrap().map(Result::unwrap);
    let mut stdin = first.stdin.unwrap();
    stdin.write_all(b"one\n").await.unwrap();
    drop(stdin);
    assert!(second.stdin.is_none());
    for mut stdout in [first.stdout.unwrap(), second.stdout.unwrap()] {
        let mut text = String::new();
        stdout.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "got one\nend\n");
    }
    assert_eq!(fixture.wait_exit("c").await.code, 0);
    let error = sandbox.start_attached("c", &[]).await.unwrap_err().to_string();
    assert!(error.contains("stopped"), "{error}");
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn frozen_containers_can_be_killed() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let pid = fixture.start(&sandbox, fixture.container("c", &["sleep"])).await.pid.unwrap();
    let runtime = fixture.runtime.clone();
    assert_eq!(runtime.processes("s", "c").unwrap(), [pid]);
    assert!(runtime.usage("s", "c").unwrap().total.memory_usage_bytes > 0);
    for _ in 0..2 {
        runtime.freeze("s", "c").unwrap();
        assert!(runtime.is_frozen("s", "c"));
        runtime.thaw("s", "c").unwrap();
        assert!(!runtime.is_frozen("s", "c"));
    }
    runtime.freeze("s", "c").unwrap();
    // For a copy of its volumes.
    runtime.pause("s").unwrap();
    runtime.resume("s");
    assert!(runtime.is_frozen("s", "c"));
    sandbox.kill("c", libc::SIGKILL).await.unwrap();
    assert_eq!(fixture.wait_exit("c").await.signal, Some(libc::SIGKILL));
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn files_can_outlive_a_container() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let layer = fixture.path("kept");
    for (id, arguments, output) in [
        ("a", &["write", "/file", "kept"][..], "written\n"),
        ("b", &["cat", "/file"], "kept"),
        ("c", &["write", "/volume/file", "too"], "written\n"),
        ("d", &["cat", "/volume/file"], "too"),
    ] {
        let writable_layer = Some(layer.clone());
        let volumes = vec!["/volume".to_owned()];
        let spec = ContainerSpec { writable_layer, volumes, ..fixture.container(id, arguments) };
        assert_eq!(fixture.run(&sandbox, spec).await.code, 0);
        assert!(fixture.logged_output(id).starts_with(output));
        sandbox.delete(id).await.unwrap();
    }
    assert!(layer.join("upper/file").exists());
    fixture.finish(vec![sandbox]).await;
}
