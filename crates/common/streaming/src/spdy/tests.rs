//! Tests of SPDY connections with in-memory pipes.

use proptest::prelude::*;

use super::frame::data_frame;
use super::test_client::{Received, TestClient};
use super::*;

/// A connection, and its client.
fn connect() -> (SpdyConnection, TestClient<impl ByteStream>) {
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    (SpdyConnection::open(Box::new(theirs)).unwrap(), TestClient::new(ours))
}

#[tokio::test]
async fn streams_carry_data_in_both_directions() {
    let (mut connection, mut client) = connect();
    client.open(1, &[("streamtype", "data")]).await;
    let SpdyStream { mut reader, writer, id, .. } = {
        let stream = connection.next_stream().await.unwrap();
        assert_eq!((stream.header("streamtype"), stream.header("port")), ("data", ""));
        stream
    };
    assert_eq!(id, 1);
    client.send_data(1, b"question", true).await;
    assert_eq!(reader.next().await.as_deref(), Some(&b"question"[..]));
    assert_eq!(reader.next().await, None);
    writer.send(b"answer").await.unwrap();
    writer.close().await;
    assert_eq!(client.read_to_end([1]).await, ["answer"]);
    drop(client);
    assert!(connection.next_stream().await.is_none());
}

#[tokio::test]
async fn pings_are_answered_and_invalid_streams_are_reset() {
    let (_connection, mut client) = connect();
    client.send(&ControlFrame::Ping(5)).await;
    assert_eq!(client.receive().await, Some(Received::Control(ControlFrame::Ping(5))));
    client.open(3, &[]).await;
    // The id of a server, one that was used, and one that is lower.
    for stream in [4, 3, 1] {
        client.send(&ControlFrame::SynStream { stream, is_last: false, headers: Vec::new() }).await;
        let reset = ControlFrame::RstStream { stream, status: PROTOCOL_ERROR };
        assert_eq!(client.receive().await, Some(Received::Control(reset)));
    }
}

#[tokio::test]
async fn a_reset_ends_both_directions() {
    let (mut connection, mut client) = connect();
    client.open(1, &[]).await;
    let mut stream = connection.next_stream().await.unwrap();
    let cancelled = 5;
    client.send(&ControlFrame::RstStream { stream: 1, status: cancelled }).await;
    stream.writer.abandoned().await;
    assert_eq!(stream.reader.next().await, None);
    assert!(stream.writer.send(b"x").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_busy_stream_makes_the_client_wait() {
    let (mut connection, mut client) = connect();
    client.open(1, &[]).await;
    // Nobody reads what the client sends.
    let _stream = connection.next_stream().await.unwrap();
    let mut sent = 0;
    let timeout = std::time::Duration::from_secs(1);
    while tokio::time::timeout(timeout, client.send_data(1, &[7; BLOCK_BYTES], false)).await.is_ok()
    {
        sent += 1;
    }
    // The connection and the pipe have buffers, too, for up to four blocks.
    assert!((BLOCKS_BUFFERED..=BLOCKS_BUFFERED + 4).contains(&sent), "{sent} blocks are buffered");
}

proptest! {
    #[test]
    fn arbitrary_frames_never_panic(
        frames in prop::collection::vec(
            prop_oneof![
                prop::collection::vec(any::<u8>(), 0..40),
                (0..4_u32, prop::collection::vec(any::<u8>(), 0..40), any::<bool>())
                    .prop_map(|(stream, data, is_last)| data_frame(stream, &data, is_last)),
                (0..12_u8, any::<u8>(), prop::collection::vec(any::<u8>(), 0..20)).prop_map(
                    |(kind, flags, payload)| {
                        let head = [0x80, 3, 0, kind, flags, 0, 0, payload.len() as u8];
                        [&head[..], &payload].concat()
                    },
                ),
            ],
            0..10,
        ),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let input = io::Cursor::new(frames.concat());
            let (frames, mut queue) = mpsc::channel(1);
            let (opened, mut streams) = mpsc::channel(1);
            let activity = Activity::begin();
            let receiver = FrameReceiver::new(Box::new(input), frames, opened, activity).unwrap();
            let discard = async {
                while queue.recv().await.is_some() {}
            };
            let take = async {
                while streams.recv().await.is_some() {}
            };
            // An error is a valid end.
            let (result, (), ()) = tokio::join!(receiver.run(), discard, take);
            drop(result);
        });
    }
}
