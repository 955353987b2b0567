//! Fuzzes the frames between a deployer and a manager, with the messages of both protocols.

use std::io::Cursor;

use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use pontoon_test_support::fuzz_target;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{FromManager, Question, ToManager};
use crate::build::{BuildOrder, FromBuilder, FromClient};
use crate::events::{BuildEvent, StepKind};
use crate::frames::{decode, encode, framed, is_json};
use crate::lines::BuildLines;

fuzz_target!(build_frames, seeds());

fn seeds() -> Vec<Vec<u8>> {
    let digest = "a".repeat(64);
    let names = ["a".to_owned(), format!("registry.example:5000/a/b:1@sha256:{digest}")];
    let names = names.map(|name| name.parse().unwrap()).to_vec();
    let order = Box::new(BuildOrder { names, ..BuildOrder::default() });
    let kind = StepKind::Instruction { position: (1, 2), label: Some("1/2".to_owned()) };
    let begin = BuildEvent::Begin { step: 1, text: "RUN a".to_owned(), kind };

    let messages = [
        encode(&FromClient::Order(order, vec!["more".to_owned()])).unwrap(),
        encode(&FromClient::Data(1, "data".into())).unwrap(),
        encode(&FromBuilder::Event(begin)).unwrap(),
        r#"{"type": "question", "question": {"list": {"path": "/a", "skipped": ["b"]}}}"#.into(),
        r#"{"refusal": {"reason": "denied", "message": "no"}}"#.into(),
        r#"{"answer": {"a": [1, null]}}"#.into(),
    ];
    let frame = |message: Bytes| [&(message.len() as u32).to_be_bytes()[..], &message].concat();
    messages.map(|message| frame(message).repeat(2)).to_vec()
}

fn build_frames(input: &[u8]) -> bool {
    let mut frames = framed(Box::new(Cursor::new(input.to_vec())));
    let (mut lines, mut has_message) = (BuildLines::default(), false);
    while let Some(Ok(frame)) = frames.next().now_or_never().unwrap() {
        has_message |= read_message::<FromClient>(&frame).is_some();
        has_message |= serde_json::from_slice::<ToManager<Value>>(&frame).is_ok();

        if let Some(FromBuilder::Event(event)) = read_message(&frame) {
            lines.log_text(&event);
        }
        if let Ok(FromManager::Question { question }) = serde_json::from_slice(&frame) {
            has_message |= serde_json::from_value::<Question>(question).is_ok();
        }
    }
    has_message
}

/// A manager passes a build's messages on, so they must mean the same after it has encoded them.
fn read_message<T: Serialize + DeserializeOwned>(frame: &[u8]) -> Option<T> {
    let message: T = decode(frame).ok()?;
    assert!(!is_json(frame), "the frame belongs to both protocols");

    let passed_on = encode(&message).unwrap();
    assert_eq!(encode(&decode::<T>(&passed_on).unwrap()).unwrap(), passed_on);
    Some(message)
}
