//! The bytes of `pontoon-build/1`, which released clients and daemons speak.

use futures::SinkExt;
use serde::de::DeserializeOwned;
use tokio::io::AsyncReadExt;

use super::*;
use crate::events::{StepKind, StepOutcome};
use crate::frames::{decode, encode, framed};

#[track_caller]
fn check<T: Serialize + DeserializeOwned>(message: &T, bytes: &[u8]) {
    assert_eq!(encode(message).unwrap(), bytes);
    assert_eq!(encode(&decode::<T>(bytes).unwrap()).unwrap(), bytes);
}

#[tokio::test]
async fn a_frame_begins_with_its_length() {
    let (ours, mut theirs) = tokio::io::duplex(64);
    framed(Box::new(ours)).send(Bytes::from("ab")).await.unwrap();
    let mut bytes = Vec::new();
    theirs.read_to_end(&mut bytes).await.unwrap();
    assert_eq!(bytes, b"\0\0\0\x02ab");
}

#[test]
fn the_messages_of_clients_keep_their_bytes() {
    let map = |key: &str| [(key.to_owned(), "v".to_owned())].into();
    let order = BuildOrder {
        dockerfile: "D".into(),
        names: vec!["n:1".parse().unwrap()],
        repository: Some("r".into()),
        target: None,
        arguments: map("g"),
        labels: map("l"),
        aliases: map("s"),
        ignores_cache: true,
        pulls: false,
        network: Some("w".into()),
        extra_hosts: vec!["h".into()],
    };
    check(
        &FromClient::Order(Box::new(order), vec!["x".into()]),
        b"\0\x01D\x01\x03n:1\x01\x01r\0\x01\x01g\x01v\x01\x01l\x01v\x01\x01s\x01v\
          \x01\0\x01\x01w\x01\x01h\x01\x01x",
    );

    for (kind, bytes) in [
        (ListedKind::Directory, &b"\0"[..]),
        (ListedKind::File { size: 300 }, b"\x01\xac\x02"),
        (ListedKind::Symlink { target: b"t".into() }, b"\x02\x01t"),
    ] {
        let entry = ListedEntry {
            path: b"p".into(),
            kind,
            mode: 0o644,
            owner: (0, 0),
            mtime: (3, 4),
            unused: [0; 4],
        };
        let bytes = [b"\x01\x01\x01p", bytes, b"\xa4\x03\0\0\x06\x04\0\0\0\0"].concat();
        check(&FromClient::Entries(vec![entry]), &bytes);
    }

    check(&FromClient::Listed("i".into()), b"\x02\x01i");
    check(&FromClient::Data(7, "x".into()), b"\x03\x07\x01x");
    check(&FromClient::Secret(Some(b"s".into())), b"\x04\x01\x01s");
    check(&FromClient::Login(Some("l".into())), b"\x05\x01\x01l");
}

#[test]
fn the_messages_of_builders_keep_their_bytes() {
    let begin = |kind| BuildEvent::Begin { step: 7, text: "t".into(), kind };
    let end = |outcome| BuildEvent::End { step: 7, outcome };
    let instruction = StepKind::Instruction { position: (2, 3), label: Some("l".into()) };
    let transfer = BuildEvent::Transfer { step: 7, item: "i".into(), current: 2, total: Some(3) };
    for (event, bytes) in [
        (begin(StepKind::Internal), &b"\0\0\x07\x01t\0"[..]),
        (begin(instruction), b"\0\0\x07\x01t\x01\x02\x03\x01\x01l"),
        (
            BuildEvent::Output { step: 7, is_stderr: true, bytes: "o".into() },
            b"\0\x01\x07\x01\x01o",
        ),
        (transfer, b"\0\x02\x07\x01i\x02\x01\x03"),
        (end(StepOutcome::Done), b"\0\x03\x07\0"),
        (end(StepOutcome::Cached), b"\0\x03\x07\x01"),
        (end(StepOutcome::Failed("w".into())), b"\0\x03\x07\x02\x01w"),
    ] {
        check(&FromBuilder::Event(event), bytes);
    }

    let list = FromBuilder::List { directory: "x".into(), paths: ["p".into()].into() };
    check(&list, b"\x01\x01x\x01\x01p");
    check(&FromBuilder::Send(vec![7]), b"\x02\x01\x07");
    check(&FromBuilder::Secret("s".into()), b"\x03\x01s");
    check(&FromBuilder::Login("r".into()), b"\x04\x01r");
    check(&FromBuilder::Result(Err("w".into())), b"\x05\x01\x01w");

    let (id, names) = (Digest::of(b""), vec!["n:1".parse().unwrap()]);
    let base_images = Default::default();
    let summary =
        BuildSummary { id, names, architecture: "x".into(), ports: vec![80], base_images };
    let bytes = format!("\x05\0\x47{id}\x01\x03n:1\x01x\x01\x50");
    check(&FromBuilder::Result(Ok(summary)), bytes.as_bytes());
}
