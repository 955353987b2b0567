//! The client's side of the protocol. It reads files on the thread that polls it.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use futures::future::BoxFuture;
use pontoon_http::BoxedStream;
use serde_json::{Value, json};

use super::early::{AnsweredOrder, EarlyAnswers};
use super::local::LocalProject;
use super::upload::ScannedFiles;
use super::{
    ANSWER_BYTES_MAX, BuildFiles, FromManager, QUESTIONS_MAX, Question, TOO_MUCH, ToManager,
};
use crate::build::client::Client;
use crate::events::BuildEvent;
use crate::frames::{Connection, encode_json, is_json};

/// A manager pings much more often.
const SILENCE_TIMEOUT: Duration = Duration::from_mins(2);

/// What to show the user during an order.
pub enum ProjectEvent {
    Note(String),
    Build(BuildEvent),
    /// Sent every second while the files of a mounted path are hashed. The amounts are bytes.
    Hashing {
        path: PathBuf,
        done: u64,
        total: u64,
    },
}

/// Sends a manager an order, and answers its questions until it has the result. There must be no
/// `answers` unless the manager has said that it accepts them.
pub fn order_project<'a>(
    stream: BoxedStream,
    order: &'a Value,
    answers: Option<EarlyAnswers>,
    project: &'a mut LocalProject,
    report: &'a mut (dyn FnMut(ProjectEvent) + Send),
) -> BoxFuture<'a, Result<Value, String>> {
    let mut session = Session {
        connection: Connection::new(stream),
        project,
        report,
        ending: None,
        scanned: ScannedFiles::default(),
        digested: None,
    };
    Box::pin(async move {
        let result = session.run(order, answers).await;
        session.project.warn_of_withheld_variables();
        session.show_notes();
        result.map_err(|error| error.to_string())
    })
}

struct Session<'a> {
    connection: Connection,
    project: &'a mut LocalProject,
    report: &'a mut (dyn FnMut(ProjectEvent) + Send),
    /// What has ended the whole order in the middle of an answer.
    ending: Option<io::Error>,
    scanned: ScannedFiles,
    /// The path and the skipped files of `scanned`, while the manager has only its digest.
    digested: Option<(String, Vec<String>)>,
}

impl Session<'_> {
    async fn run(&mut self, order: &Value, answers: Option<EarlyAnswers>) -> io::Result<Value> {
        let order = encode_json(&match answers {
            Some(answers) => {
                ToManager::AnsweredOrder(AnsweredOrder { order: order.clone(), answers })
            }
            None => ToManager::Order(order),
        })?;
        self.show_notes();
        self.connection.send(order).await;

        let (mut questions, mut bytes) = (0, 0);
        loop {
            let question = match receive(&mut self.connection).await? {
                Received::Project(FromManager::Question { question }) => question,
                Received::Project(FromManager::Done { result }) => return Ok(result),
                Received::Project(FromManager::Note { text }) => {
                    (self.report)(ProjectEvent::Note(text));
                    continue;
                }
                // Also the last messages of a build that this client has given up.
                _ => continue,
            };

            let answer = self.answer(question).await;
            self.show_notes();
            if let Some(error) = self.ending.take() {
                return Err(error);
            }

            let frame = encode_json(&ToManager::answer(answer))?;
            questions += 1;
            bytes += frame.len();
            if questions > QUESTIONS_MAX || bytes > ANSWER_BYTES_MAX {
                return Err(io::Error::other(TOO_MUCH));
            }
            self.connection.send(frame).await;
        }
    }

    fn show_notes(&mut self) {
        for note in self.project.notes.drain(..) {
            (self.report)(ProjectEvent::Note(note));
        }
    }

    async fn answer(&mut self, question: Value) -> io::Result<Value> {
        let question = serde_json::from_value(question).map_err(|_| {
            let why = "this client is too old for what the manager needs; upgrade the client";
            io::Error::new(ErrorKind::Unsupported, why)
        })?;
        Ok(match question {
            Question::Read { path } => STANDARD.encode(self.project.read(&path)?).into(),
            Question::List { path, skipped } => json!(self.project.list(&path, &skipped)?),
            Question::Describe { path, skipped } => json!(self.project.describe(&path, &skipped)?),
            Question::Entries { path, skipped } => json!(self.project.entries(&path, &skipped)?),
            Question::Scan { path, skipped } => {
                let digested = self.digested.take();
                if digested.is_none_or(|it| it.0 != path || it.1 != skipped) {
                    self.scan(&path, skipped).await?;
                }
                json!(self.scanned.send_manifest(&mut self.connection).await?)
            }
            Question::Digest { path, skipped } => {
                self.scan(&path, skipped.clone()).await?;
                self.digested = Some((path, skipped));
                self.scanned.digest().into()
            }
            Question::Upload { files } => {
                json!(self.scanned.send(&mut self.connection, files).await?)
            }
            Question::Names { path } => json!(self.project.names(&path)?),
            Question::Variables { names } => json!(self.project.variables(names)),
            Question::Context { name } => {
                self.ending = self.project.check_context(&name).err();
                Value::Null
            }
            Question::Build(files) => self.build(files).await.map(|()| Value::Null)?,
        })
    }

    async fn scan(&mut self, path: &str, skipped: Vec<String>) -> io::Result<()> {
        let root = self.project.locate_upload(path)?;
        let is_remote = self.project.is_confined();
        let connection = &mut self.connection;
        self.scanned =
            ScannedFiles::scan(connection, root, skipped, is_remote, &mut *self.report).await?;
        Ok(())
    }

    async fn build(&mut self, files: BuildFiles) -> io::Result<()> {
        let build = self.project.build(files)?;
        let mut report = |event| (self.report)(ProjectEvent::Build(event));
        let mut client = Client::new(&mut self.connection, &build, &mut report);

        while self.ending.is_none() {
            match receive(client.connection).await {
                Ok(Received::Build(frame)) => {
                    let built = client.answer(&frame).await.map_err(io::Error::other)?;
                    if built.is_some() {
                        break;
                    }
                }
                Ok(Received::Project(FromManager::Note { text })) => self.project.notes.push(text),
                Ok(Received::Project(_)) => {}
                Err(error) => self.ending = Some(error),
            }
        }
        Ok(())
    }
}

enum Received {
    Project(FromManager),
    Build(BytesMut),
}

/// The next message. The failure of the order is an error.
async fn receive(connection: &mut Connection) -> io::Result<Received> {
    let frame = tokio::time::timeout(SILENCE_TIMEOUT, connection.receive()).await;
    let frame = frame
        .map_err(|_| io::Error::other("the manager has sent nothing for two minutes; try again"))?
        .ok_or_else(|| io::Error::other("the connection to the manager has ended; try again"))?;
    if !is_json(&frame) {
        return Ok(Received::Build(frame));
    }

    match serde_json::from_slice(&frame)? {
        FromManager::Failed { message } => Err(io::Error::other(message)),
        message => Ok(Received::Project(message)),
    }
}
