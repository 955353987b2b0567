//! Files that are saved from a stream, and read as one.

use std::io::{self, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use super::Site;
use crate::protocol::{Job, Task, line};
use crate::{Backup, Client, child};

const FILE: &str = "/dumps/default/data/dump";

struct Broken;

impl AsyncRead for Broken {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Ready(Err(io::Error::other("the server has gone away")))
    }
}

fn client(site: &Site) -> Client {
    Client::new(site.repository.clone()).in_process()
}

fn request(site: &Site) -> Backup {
    Backup { stream: Some(FILE.to_owned()), ..site.request() }
}

#[tokio::test]
async fn a_stream_comes_back_through_us_and_restic() {
    let site = Site::new();
    site.write("beside", "a file");
    let content: Vec<u8> = (0..1_200_000_u32).flat_map(u32::to_le_bytes).collect();
    let saved = client(&site).backup_stream(&request(&site), &mut &content[..]).await.unwrap();
    assert_eq!((saved.snapshot.files, saved.snapshot.bytes), (2, 4_800_006));

    let mut read = Vec::new();
    client(&site).dump(&saved.snapshot.id, FILE, &mut read).await.unwrap();
    assert!(read == content);
    assert_eq!(site.restored(&saved.snapshot), site.source());

    site.assert_sound();
    if let Some(mut restic) = site.restic(&["dump", "--no-lock", "latest", FILE]) {
        assert!(restic.output().unwrap().stdout == content);
    }
}

#[tokio::test]
async fn a_stream_that_fails_makes_no_snapshot() {
    let site = Site::new();
    let mut cut = b"half".chain(Broken);
    let error = client(&site).backup_stream(&request(&site), &mut cut).await.unwrap_err();
    assert_eq!(error.message, "the server has gone away");
    assert_eq!(site.snapshots(), []);
}

#[test]
fn the_end_of_a_stream_counts_only_if_the_client_confirms_it() {
    let site = Site::new();
    let task = Task::Backup { backup: request(&site), pauses: false };
    let job = Job { repository: site.repository.clone(), settings: site.settings.clone(), task };
    let [(mut control, socket), (mut data, stream)] = [(); 2].map(|()| UnixStream::pair().unwrap());
    control.write_all(&line(&job).unwrap()).unwrap();
    data.write_all(b"half").unwrap();
    drop(data);

    let worker = std::thread::spawn(|| child::serve(socket, stream, &Arc::default(), || ()));
    let mut events = io::BufRead::lines(io::BufReader::new(&control)).map(Result::unwrap);
    let last = events.find(|event| !event.contains("Progress"));
    control.shutdown(Shutdown::Write).unwrap();
    worker.join().unwrap().unwrap();

    assert_eq!(last.as_deref(), Some("\"StreamEnded\""));
    assert_eq!(site.snapshots(), []);
}
