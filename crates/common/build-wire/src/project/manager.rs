//! The manager's side of the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use pontoon_http::BoxedStream;
use pontoon_uploads::Manifest;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::early::{AnsweredOrder, EarlyAnswers, PlainResult};
use super::relay::relay;
use super::{
    ANSWER_BYTES_MAX, BuildFiles, DATA_FRAME, FromManager, QUESTIONS_MAX, Question, TOO_MUCH,
    ToManager, disconnected,
};
use crate::build::BuildSummary;
use crate::build::client::LocalBuild;
use crate::frames::{Frames, encode_json, framed};
use crate::listing::{FileDetails, FileListing};
use crate::scope::wire_path;

/// For the order, for each answer, and for the client to take the result.
const ANSWER_TIMEOUT: Duration = Duration::from_mins(1);
/// For all answers together, without builds.
const WAITING_MAX: Duration = Duration::from_mins(10);
const UPLOAD_TIME_MAX: Duration = Duration::from_hours(12);
const PING_PAUSE: Duration = Duration::from_secs(15);
/// How many messages wait for a slow client.
const QUEUE: usize = 32;
/// Further notes are dropped, such as the lines of a build's log.
const NOTES_MAX: usize = 1024;
/// With this much, a reader may know that it does not want the rest.
const FETCH_BYTES: usize = 2 << 20;
const BUILD_STREAM_BYTES: usize = 256 << 10;

/// The client that has sent an order. Cheap to clone.
///
/// No read of a file waits for the client. It fails with [`ErrorKind::WouldBlock`] until
/// [`Self::fetch_missing`] has got its answer. Any other error is the client's refusal.
#[derive(Clone)]
pub struct ProjectClient(Arc<Shared>);

struct Shared {
    outgoing: mpsc::Sender<Bytes>,
    notes: mpsc::Sender<String>,
    files: parking_lot::Mutex<Files>,
    /// The variables that came with the order.
    variables: BTreeMap<String, Option<String>>,
    /// Only for a client without a stream: the `x-context` that it gets with the result.
    unconfirmed_context: Option<OnceLock<String>>,
    state: Mutex<State>,
    _writer: AbortOnDropHandle<io::Result<()>>,
}

struct Files {
    answers: BTreeMap<Question, Bytes>,
    missing: BTreeSet<Question>,
}

impl Files {
    fn new(early: Vec<(Value, Value)>) -> Self {
        let known = early.into_iter().filter_map(|(question, answer)| {
            Some((serde_json::from_value(question).ok()?, Bytes::from(answer.to_string())))
        });
        Self { answers: known.collect(), missing: BTreeSet::new() }
    }
}

struct State {
    incoming: SplitStream<Frames>,
    /// Once a caller has left any, nothing more is asked: a late answer would pass for the next.
    unanswered: usize,
    questions: usize,
    bytes: usize,
    waited: Duration,
}

impl State {
    fn check_limits(&self) -> io::Result<()> {
        if self.questions > QUESTIONS_MAX || self.bytes > ANSWER_BYTES_MAX {
            return Err(io::Error::other(TOO_MUCH));
        }
        if self.waited > WAITING_MAX { Err(too_slow()) } else { Ok(()) }
    }
}

impl ProjectClient {
    /// Waits for the order on a new stream.
    ///
    /// # Errors
    /// If the client sends none.
    pub async fn accept(stream: BoxedStream) -> io::Result<(Self, Value)> {
        let mut frames = framed(stream);
        let frame = timeout(ANSWER_TIMEOUT, frames.next()).await?.ok_or_else(disconnected)??;
        let (order, answers) = match serde_json::from_slice(&frame)? {
            ToManager::Order(order) => (order, EarlyAnswers::default()),
            ToManager::AnsweredOrder(AnsweredOrder { order, answers }) => (order, answers),
            ToManager::Answer(_) | ToManager::Refusal(_) => return Err(unexpected()),
        };
        Ok((Self::new(frames, answers, None), order))
    }

    /// The client of a plain request. Any question beyond its `answers` fails, and it gets no notes.
    #[must_use]
    pub fn absent(answers: EarlyAnswers) -> Self {
        Self::new(framed(Box::new(tokio::io::empty())), answers, Some(OnceLock::new()))
    }

    /// The response for an [absent](Self::absent) client.
    #[must_use]
    pub fn plain_result(&self, result: Value) -> PlainResult {
        let context = self.0.unconfirmed_context.as_ref().and_then(OnceLock::get).cloned();
        PlainResult { result, context }
    }

    fn new(
        frames: Frames,
        answers: EarlyAnswers,
        unconfirmed_context: Option<OnceLock<String>>,
    ) -> Self {
        let (sink, incoming) = frames.split();
        let (outgoing, queued) = mpsc::channel(QUEUE);
        let (notes, queued_notes) = mpsc::channel(NOTES_MAX);
        let state =
            State { incoming, unanswered: 0, questions: 0, bytes: 0, waited: Duration::ZERO };
        let shared = Shared {
            outgoing,
            notes,
            files: parking_lot::Mutex::new(Files::new(answers.files)),
            variables: answers.variables,
            unconfirmed_context,
            state: Mutex::new(state),
            _writer: AbortOnDropHandle::new(tokio::spawn(write(sink, queued_notes, queued))),
        };
        Self(Arc::new(shared))
    }

    /// Whether a read has lacked its answer.
    #[must_use]
    pub fn has_missing(&self) -> bool {
        !self.0.files.lock().missing.is_empty()
    }

    /// Drops the questions of the reads so far, without asking them.
    pub fn forget_missing(&self) {
        self.0.files.lock().missing.clear();
    }

    /// Gets the answers that reads have lacked, in few round trips. It stops after a few megabytes.
    ///
    /// # Errors
    /// If the connection fails, or the order is beyond its limits.
    pub async fn fetch_missing(&self) -> io::Result<()> {
        let missing = Vec::from_iter(std::mem::take(&mut self.0.files.lock().missing));
        let mut bytes = 0;
        for questions in missing.chunks(QUEUE) {
            let answers = self.fetch(questions).await?;
            bytes += answers.iter().map(Bytes::len).sum::<usize>();
            self.0.files.lock().answers.extend(questions.iter().cloned().zip(answers));
            if bytes > FETCH_BYTES {
                break;
            }
        }
        Ok(())
    }

    /// The content of a file, up to a byte more than 4 MiB.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let content: String = self.ask(Question::Read { path: wire_path(path) })?;
        STANDARD.decode(content).map_err(|_| unexpected())
    }

    /// The files in a directory and below it, without `.git` and the `skipped` paths in it.
    pub fn list(&self, directory: &Path, skipped: &[PathBuf]) -> io::Result<FileListing> {
        let skipped = skipped.iter().map(|path| wire_path(path)).collect();
        let listing: BTreeMap<String, u32> =
            self.ask(Question::List { path: wire_path(directory), skipped })?;

        let mut parts = listing.keys().flat_map(|path| path.split('/'));
        if parts.any(|part| matches!(part, "" | "." | "..")) {
            return Err(unexpected());
        }
        Ok(listing.into_iter().map(|(path, mode)| (path.into(), mode & 0o755)).collect())
    }

    /// The details of the same files. A single file has the empty path.
    pub fn describe(
        &self,
        path: &Path,
        skipped: &[PathBuf],
    ) -> io::Result<BTreeMap<String, FileDetails>> {
        let skipped = skipped.iter().map(|path| wire_path(path)).collect();
        let files: BTreeMap<String, FileDetails> =
            self.ask(Question::Describe { path: wire_path(path), skipped })?;
        let mut parts = files.keys().flat_map(|path| path.split_terminator('/'));
        if parts.any(|part| matches!(part, "" | "." | "..")) {
            return Err(unexpected());
        }
        Ok(files)
    }

    /// The manifest of a small path that services get a copy of.
    pub fn entries(&self, path: &Path, skipped: &[PathBuf]) -> io::Result<Manifest> {
        let skipped = skipped.iter().map(|path| wire_path(path)).collect();
        let manifest: Manifest = self.ask(Question::Entries { path: wire_path(path), skipped })?;
        manifest.validate().map(|()| manifest)
    }

    /// The manifest of a path that becomes a volume.
    pub async fn scan(&self, path: &Path, skipped: Vec<String>) -> io::Result<Manifest> {
        let mut json = Vec::new();
        let question = Question::Scan { path: wire_path(path), skipped };
        let (sender, mut chunks) = mpsc::channel::<Bytes>(1);
        let collecting = async {
            while let Some(chunk) = chunks.recv().await {
                json.extend_from_slice(&chunk);
            }
        };
        let receiving = self.receive::<()>(&question, Manifest::BYTES_MAX as u64, sender);
        futures::future::join(receiving, collecting).await.0?;
        let parse = move || {
            let manifest: Manifest = serde_json::from_slice(&json)?;
            manifest.validate().map(|()| manifest)
        };
        tokio::task::spawn_blocking(parse).await?
    }

    /// The digest of that manifest. A client that doesn't know this question refuses it with
    /// [`ErrorKind::Unsupported`].
    pub async fn digest(&self, path: &Path, skipped: Vec<String>) -> io::Result<String> {
        let question = Question::Digest { path: wire_path(path), skipped };
        self.receive(&question, 0, mpsc::channel(1).0).await
    }

    /// Passes on the contents of these files of the last manifest, given their paths and sizes.
    ///
    /// # Errors
    /// [`ErrorKind::BrokenPipe`] if `chunks` is closed.
    pub async fn upload(
        &self,
        files: &BTreeMap<String, u64>,
        chunks: mpsc::Sender<Bytes>,
    ) -> io::Result<()> {
        let question = Question::Upload { files: files.keys().cloned().collect() };
        self.receive(&question, files.values().sum(), chunks).await
    }

    /// Asks a question whose data precedes its answer.
    async fn receive<T: DeserializeOwned>(
        &self,
        question: &Question,
        mut bytes_left: u64,
        chunks: mpsc::Sender<Bytes>,
    ) -> io::Result<T> {
        let mut state = self.0.state.lock().await;
        self.send_question(&mut state, question, 0).await?;
        let deadline = Instant::now() + UPLOAD_TIME_MAX;
        while Instant::now() < deadline {
            let frame =
                timeout(ANSWER_TIMEOUT, state.incoming.next()).await.map_err(|_| too_slow())?;
            let frame = frame.ok_or_else(disconnected)??.freeze();
            if !frame.starts_with(&[DATA_FRAME]) {
                state.unanswered -= 1;
                return parse_answer(&frame);
            }
            let data = frame.slice(1..);
            bytes_left = bytes_left.checked_sub(data.len() as u64).ok_or_else(unexpected)?;
            if !data.is_empty() {
                chunks.send(data).await.map_err(|_| ErrorKind::BrokenPipe)?;
            }
        }
        Err(too_slow())
    }

    /// The sorted names in a directory. Those of directories end with `/`.
    pub fn names(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.ask(Question::Names { path: wire_path(directory) })
    }

    /// Those of these variables that the client's shell sets, and a file read so far refers to.
    pub async fn variables(&self, names: BTreeSet<String>) -> io::Result<BTreeMap<String, String>> {
        let early = &self.0.variables;
        if names.iter().all(|name| early.contains_key(name)) {
            let with_value = |name: String| early[&name].clone().map(|value| (name, value));
            return Ok(names.into_iter().filter_map(with_value).collect());
        }
        parse_answer(&self.fetch(&[Question::Variables { names }]).await?.concat())
    }

    /// Reports the project's `x-context`. Only the client knows whether that is this cluster.
    ///
    /// # Errors
    /// If the client ends the order.
    pub async fn confirm_context(&self, name: String) -> io::Result<()> {
        if let Some(unconfirmed) = &self.0.unconfirmed_context {
            return unconfirmed.set(name).map_err(|_| disconnected());
        }
        parse_answer(&self.fetch(&[Question::Context { name }]).await?.concat())
    }

    /// Waits until a message or a ping could not be written.
    pub async fn closed(&self) {
        self.0.outgoing.closed().await;
    }

    /// Shows the user a line.
    pub fn note(&self, text: &str) {
        // The next question notices that the client has gone.
        drop(self.0.notes.try_send(text.to_owned()));
    }

    /// Builds from directories of the client. `serve` runs a builder on the stream that it gets.
    ///
    /// # Errors
    /// Why the build has failed.
    pub async fn build<F: Future>(
        &self,
        build: LocalBuild,
        serve: impl FnOnce(BoxedStream) -> F,
    ) -> Result<BuildSummary, String> {
        let (ours, theirs) = tokio::io::duplex(BUILD_STREAM_BYTES);
        let relaying = self.relay_build(build, Box::new(ours));
        let (built, _) = futures::future::join(relaying, serve(Box::new(theirs))).await;
        built.map_err(|error| error.to_string())
    }

    /// Sends the result, and waits until the client has taken it.
    pub async fn finish(&self, result: Result<Value, String>) {
        let done = result.and_then(|result| {
            encode_json(&FromManager::Done { result }).map_err(|error| error.to_string())
        });
        let Ok(frame) = done.or_else(|message| encode_json(&FromManager::Failed { message }))
        else {
            return;
        };

        let finishing = async {
            drop(self.0.outgoing.send(frame).await);
            let mut state = self.0.state.lock().await;
            while let Some(Ok(_)) = state.incoming.next().await {}
        };
        // Nobody is left to tell.
        let _has_left = timeout(ANSWER_TIMEOUT, finishing).await;
    }

    fn relay_build(
        &self,
        build: LocalBuild,
        builder: BoxedStream,
    ) -> BoxFuture<'_, io::Result<BuildSummary>> {
        let directories = build.directories.iter();
        let question = Question::Build(BuildFiles {
            directories: directories.map(|(name, path)| (name.clone(), wire_path(path))).collect(),
            ignored: build.ignored.clone(),
            hidden: build.hidden.clone(),
            repository: build.order.repository.clone(),
        });

        Box::pin(async move {
            let mut state = self.0.state.lock().await;
            self.send_question(&mut state, &question, 0).await?;
            let (answer, summary) =
                relay(&build, builder, &self.0.outgoing, &mut state.incoming).await?;
            state.unanswered -= 1;
            parse_answer::<()>(&answer)?;
            summary.ok_or_else(unexpected)
        })
    }

    fn ask<T: DeserializeOwned>(&self, question: Question) -> io::Result<T> {
        let mut files = self.0.files.lock();
        if let Some(answer) = files.answers.get(&question) {
            return parse_answer(answer);
        }

        if files.missing.len() < QUESTIONS_MAX {
            files.missing.insert(question);
        }
        Err(ErrorKind::WouldBlock.into())
    }

    /// Gets the answers in one round trip. The questions must fit into the queue, since a
    /// client reads nothing while it writes.
    async fn fetch(&self, questions: &[Question]) -> io::Result<Vec<Bytes>> {
        let mut state = self.0.state.lock().await;
        for (position, question) in questions.iter().enumerate() {
            self.send_question(&mut state, question, position).await?;
        }

        let mut answers = Vec::new();
        for _ in questions {
            let began = Instant::now();
            let frame =
                timeout(ANSWER_TIMEOUT, state.incoming.next()).await.map_err(|_| too_slow())?;
            let answer = Bytes::copy_from_slice(&frame.ok_or_else(disconnected)??);

            state.unanswered -= 1;
            state.waited += began.elapsed();
            state.bytes += answer.len();
            state.check_limits()?;
            answers.push(answer);
        }
        Ok(answers)
    }

    /// `ahead` is the number of the caller's own questions that have no answer yet.
    async fn send_question(
        &self,
        state: &mut State,
        question: &Question,
        ahead: usize,
    ) -> io::Result<()> {
        let frame = encode_json(&FromManager::Question { question: json!(question) })?;
        state.questions += 1;
        state.bytes += frame.len();
        state.check_limits()?;
        if state.unanswered > ahead {
            return Err(too_slow());
        }

        state.unanswered += 1;
        self.0.outgoing.send_timeout(frame, ANSWER_TIMEOUT).await.map_err(|_| disconnected())
    }
}

/// Writes to the client. Notes go first, so that they precede what they announce.
async fn write(
    mut sink: SplitSink<Frames, Bytes>,
    mut notes: mpsc::Receiver<String>,
    mut frames: mpsc::Receiver<Bytes>,
) -> io::Result<()> {
    loop {
        let frame = tokio::select! {
            Some(text) = notes.recv() => encode_json(&FromManager::Note { text })?,
            Some(frame) = frames.recv() => {
                while let Ok(text) = notes.try_recv() {
                    sink.feed(encode_json(&FromManager::Note { text })?).await?;
                }
                frame
            }
            () = tokio::time::sleep(PING_PAUSE) => encode_json(&FromManager::Ping)?,
        };
        sink.send(frame).await?;
    }
}

fn parse_answer<T: DeserializeOwned>(frame: &[u8]) -> io::Result<T> {
    match serde_json::from_slice(frame) {
        Ok(ToManager::Answer(value)) => Ok(value),
        Ok(ToManager::Refusal(refusal)) => Err(refusal.into()),
        Ok(ToManager::Order(_) | ToManager::AnsweredOrder(_)) | Err(_) => Err(unexpected()),
    }
}

fn unexpected() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the client has sent an unexpected message")
}

fn too_slow() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, "the client has not answered in time")
}
