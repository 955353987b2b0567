//! Searches the logs of many nodes from a manager, and merges their lines by time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt, future};
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use memchr::memchr;
use pontoon_cluster::dialer::{NodeDialer, Reader};
use pontoon_http::full;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::query::LogQuery;
use crate::read::MAX_LINE;
use crate::search::{SEARCH_PATH, TAIL_BYTES_MAX, Time, time_of};

/// How long a node may take to answer, and then to send anything more.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// An item of the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Found {
    Line(FoundLine),
    /// The result lacks some or all lines of this node.
    Gap {
        node: String,
        error: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundLine {
    pub time: String,
    pub node: String,
    pub pod: String,
    pub container: String,
    /// `stdout` or `stderr`.
    pub stream: String,
    pub line: String,
}

/// What a node sends, or why it sends no more.
type Chunks = BoxStream<'static, Result<Bytes, String>>;

/// Asks these nodes. Dropping the stream ends their searches.
pub fn search(
    dialer: &NodeDialer,
    nodes: Vec<String>,
    query: &LogQuery,
) -> BoxStream<'static, Found> {
    let path = format!("{SEARCH_PATH}?{}", query.to_url());
    let ask = |node: String| {
        let chunks = stream::once(ask(dialer.clone(), node.clone(), path.clone())).try_flatten();
        (node, chunks.boxed())
    };
    let merged = merge(nodes.into_iter().map(ask).collect());
    match query.tail {
        Some(count) => stream::once(newest(merged, count)).flat_map(stream::iter).boxed(),
        None => merged,
    }
}

async fn ask(dialer: NodeDialer, node: String, path: String) -> Result<Chunks, String> {
    let sent = dialer.send(&node, Method::GET, &path, full(""), Reader::Prompt);
    let response = timeout(ANSWER_TIMEOUT, sent).await.map_err(|_| "it does not answer")?;
    let response = response.map_err(|error| error.message)?;
    match response.status() {
        StatusCode::OK => {
            let chunks = response.into_body().into_data_stream();
            Ok(chunks.map_err(|why| format!("its search ended early ({why}); try again")).boxed())
        }
        StatusCode::TOO_MANY_REQUESTS => Err("it serves too many searches; try again".to_owned()),
        status => Err(format!("it answers {status}")),
    }
}

struct NodeLines {
    node: String,
    chunks: Chunks,
    buffer: BytesMut,
}

impl NodeLines {
    /// The next line without its line break; `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        loop {
            if let Some(end) = memchr(b'\n', &self.buffer) {
                return Ok(Some(self.buffer.split_to(end + 1).freeze().slice(..end)));
            }
            if self.buffer.len() > 2 * MAX_LINE {
                return Err("it sends a line without an end".to_owned());
            }
            let chunk = timeout(SILENCE_TIMEOUT, self.chunks.next()).await;
            match chunk.map_err(|_| "it has stopped answering")? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk?),
                None => return Ok(None),
            }
        }
    }

    /// `None` for a line that has only a time.
    fn parse(&self, line: &[u8]) -> Option<FoundLine> {
        let mut words = line.splitn(5, |byte| *byte == b' ');
        let mut next = || words.next().map(|word| String::from_utf8_lossy(word).into_owned());
        let (time, pod, container, stream, line) = (next()?, next()?, next()?, next()?, next()?);
        Some(FoundLine { time, node: self.node.clone(), pod, container, stream, line })
    }
}

/// The next line of each node, and what is ready to be returned.
struct Merge {
    nodes: Vec<NodeLines>,
    heads: BinaryHeap<Reverse<(Time, usize, Bytes)>>,
    ready: VecDeque<Found>,
}

impl Merge {
    fn take(&mut self, place: usize, next: Result<Option<Bytes>, String>) {
        match next {
            Ok(line) => self.heads.extend(line.map(|line| Reverse((time_of(&line), place, line)))),
            Err(error) => {
                self.ready.push_back(Found::Gap { node: self.nodes[place].node.clone(), error });
            }
        }
    }

    async fn next(&mut self) -> Option<Found> {
        while self.ready.is_empty() {
            let Reverse((_, place, line)) = self.heads.pop()?;
            self.ready.extend(self.nodes[place].parse(&line).map(Found::Line));
            let next = self.nodes[place].next().await;
            self.take(place, next);
        }
        self.ready.pop_front()
    }
}

fn merge(nodes: Vec<(String, Chunks)>) -> BoxStream<'static, Found> {
    let begin = async move {
        let lines = |(node, chunks)| NodeLines { node, chunks, buffer: BytesMut::new() };
        let mut nodes = Vec::from_iter(nodes.into_iter().map(lines));
        let firsts = future::join_all(nodes.iter_mut().map(NodeLines::next)).await;

        let mut merge = Merge { nodes, heads: BinaryHeap::new(), ready: VecDeque::new() };
        firsts.into_iter().enumerate().for_each(|(place, first)| merge.take(place, first));
        stream::unfold(merge, |mut merge| async { Some((merge.next().await?, merge)) })
    };
    stream::once(begin).flatten().boxed()
}

/// All gaps, and then the last lines.
async fn newest(mut all: BoxStream<'static, Found>, count: usize) -> Vec<Found> {
    let (mut gaps, mut lines, mut bytes) = (Vec::new(), VecDeque::new(), 0);
    while let Some(found) = all.next().await {
        match found {
            Found::Line(line) => {
                bytes += line.line.len();
                lines.push_back(line);
            }
            gap => gaps.push(gap),
        }
        while (lines.len() > count || bytes > TAIL_BYTES_MAX)
            && let Some(oldest) = lines.pop_front()
        {
            bytes -= oldest.line.len();
        }
    }
    gaps.into_iter().chain(lines.into_iter().map(Found::Line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that sends these lines byte by byte. Each has the last digit of its time first.
    fn node(name: &str, lines: &[&str], end: Option<&str>) -> (String, Chunks) {
        let line =
            |line: &&str| format!("2026-01-01T00:00:00.00000000{}Z{}\n", &line[..1], &line[1..]);
        let bytes = String::from_iter(lines.iter().map(line)).into_bytes();
        let chunks = bytes.into_iter().map(|byte| Ok(Bytes::from(vec![byte])));
        (name.to_owned(), stream::iter(chunks.chain(end.map(|why| Err(why.to_owned())))).boxed())
    }

    fn texts(all: Vec<Found>) -> Vec<String> {
        let text = |found| match found {
            Found::Line(line) => format!("{}: {}", line.node, line.line),
            Found::Gap { node, error } => format!("{node} fails: {error}"),
        };
        all.into_iter().map(text).collect()
    }

    fn three_nodes() -> BoxStream<'static, Found> {
        merge(vec![
            node("a", &["1 p c stdout one", "4 p c stderr four  4"], None),
            node("b", &["0", "2 p c stdout two", "3", "3 p c stdout "], Some("reset")),
            node("c", &[], Some("off")),
        ])
    }

    #[tokio::test]
    async fn lines_are_merged_and_gaps_are_named() {
        let all = ["c fails: off", "a: one", "b: two", "b: ", "b fails: reset", "a: four  4"];
        assert_eq!(texts(three_nodes().collect().await), all);

        let last = ["c fails: off", "b fails: reset", "b: ", "a: four  4"];
        assert_eq!(texts(newest(three_nodes(), 2).await), last);
    }

    #[tokio::test]
    async fn a_node_that_finds_nothing_does_not_hold_back_earlier_lines() {
        let (name, promise) = node("b", &["5"], None);
        let busy = (name, promise.chain(stream::pending()).boxed());
        let mut merged = merge(vec![node("a", &["1 p c stdout one"], None), busy]);
        assert_eq!(texts(Vec::from_iter(merged.next().await)), ["a: one"]);
    }
}
