//! The messages of `pontoon-project/1`. The client sends an order, and the manager asks for what it
//! needs of the project. The answers come in the order of the questions.

// The manager loads projects, because the loader needs most of the server's crates, and an old
// client would read a file differently. No request here writes an object: the client writes the
// resulting version, so roles, grants and the audit log work as for `kubectl`. A load never waits
// for a client. It's repeated until it lacks nothing, at one round trip for each level of files.
// The client checks each path where it opens the file, because any stored variable can end up in a
// path.

pub(crate) mod client;
pub(crate) mod early;
#[cfg(test)]
mod fuzz;
pub(crate) mod local;
pub(crate) mod manager;
mod relay;
#[cfg(test)]
mod tests;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::early::AnsweredOrder;

/// The name of the protocol in the header `Upgrade`.
pub const PROJECT_PROTOCOL: &str = "pontoon-project/1";
/// The first byte of a frame with data. A frame with nothing after it shows that the client works.
const DATA_FRAME: u8 = 0xff;

/// The limits of one order, without the contexts of its builds. Both ends enforce them.
const QUESTIONS_MAX: usize = 10_000;
const ANSWER_BYTES_MAX: usize = 64 << 20;
const TOO_MUCH: &str = "the project needs more than 10,000 reads or 64 MiB besides its builds; \
    copy large directories into an image";

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
enum FromManager {
    /// Has a [`Question`], or one that only a newer client knows.
    Question {
        question: Value,
    },
    Note {
        text: String,
    },
    /// Shows that the manager is still there.
    Ping,
    Done {
        result: Value,
    },
    Failed {
        message: String,
    },
    /// A newer manager's message, which needs no answer.
    #[serde(other)]
    Unknown,
}

/// A client refuses a question with a field that it does not know, instead of ignoring the field.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
enum Question {
    /// The content of a file, in base64.
    Read { path: String },
    /// The modes of the files below a directory, by their paths.
    List { path: String, skipped: Vec<String> },
    /// The sizes, modes and owners of the same files, or of a single file.
    Describe { path: String, skipped: Vec<String> },
    /// The manifest of a small path that services get a copy of.
    Entries { path: String, skipped: Vec<String> },
    /// The manifest of a path that becomes a volume. It comes as data, before the answer null.
    Scan { path: String, skipped: Vec<String> },
    /// The digest of that manifest. If a scan of the same path follows, it reads no file again.
    Digest { path: String, skipped: Vec<String> },
    /// The contents of these files of the last manifest. They come as data, too.
    Upload { files: BTreeSet<String> },
    /// The sorted names in a directory. Those of directories end with `/`.
    Names { path: String },
    /// The values of the shell's variables, by their names.
    Variables { names: BTreeSet<String> },
    /// The `x-context` of the loaded files, or empty. The client answers with null or ends the order.
    Context { name: String },
    /// Messages of `pontoon-build/1` follow, until the client answers with null or refuses.
    Build(BuildFiles),
}

/// What a client needs to know of a build.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct BuildFiles {
    directories: BTreeMap<String, String>,
    ignored: Option<String>,
    hidden: BTreeMap<String, String>,
    repository: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum ToManager<T> {
    Order(T),
    /// Only for a manager that has sent [`early::EARLY_ANSWERS_HEADER`].
    AnsweredOrder(AnsweredOrder),
    Answer(T),
    Refusal(Refusal),
}

impl ToManager<Value> {
    fn answer(answer: io::Result<Value>) -> Self {
        answer.map_or_else(|error| Self::Refusal(error.into()), Self::Answer)
    }
}

#[derive(Serialize, Deserialize)]
struct Refusal {
    /// One of [`REASONS`]. Any other text stands for another error.
    reason: String,
    message: String,
}

const REASONS: [(&str, ErrorKind); 5] = [
    ("notFound", ErrorKind::NotFound),
    ("isADirectory", ErrorKind::IsADirectory),
    ("notADirectory", ErrorKind::NotADirectory),
    ("denied", ErrorKind::PermissionDenied),
    ("unsupported", ErrorKind::Unsupported),
];

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        let known = REASONS.into_iter().find(|(_, kind)| *kind == error.kind());
        let reason = known.map_or("other", |(reason, _)| reason).to_owned();
        Self { reason, message: error.to_string() }
    }
}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> Self {
        let known = REASONS.into_iter().find(|(reason, _)| *reason == refusal.reason);
        Self::new(known.map_or(ErrorKind::Other, |(_, kind)| kind), refusal.message)
    }
}

fn disconnected() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the client has disconnected")
}
