//! The protocol between daemon and shim: postcard messages in frames over the sandbox's unix
//! socket.
//!
//! A frame is its length (u32, little endian), [`VERSION`] (u8) and the body. A shim outlives the
//! daemon that started it, so the protocol must stay compatible: add requests and responses at the
//! end of their enums, and fields at the end of a message. An older peer ignores new fields; a
//! newer one reads missing fields as zeros (0, `false`, `None`, empty). Any other change requires a
//! new version.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::Refusal;
use crate::exec::{AttachStdin, WindowSize};
use crate::info::{ContainerInfo, ProgramExit, Stats};
use crate::spec::{ContainerSpec, ExecSpec, ResourceLimits, SandboxSpec, SwapLimit};

/// Increased by every change that older shims or daemons would misread.
pub(crate) const VERSION: u8 = 1;
/// The largest frame body in bytes; an environment of more than 1 MiB fits.
pub(crate) const MAX_FRAME: usize = 8 << 20;
/// Zero bytes appended to a message of an older peer, for the fields that it lacks. More than all
/// fields ever added to one message can take.
const MISSING_FIELDS: usize = 64;
/// Size of the header before a frame's body.
pub(crate) const HEADER: usize = 5;
/// What this binary's shims support, as [`SandboxInfo::revision`]. Increased by each new request,
/// and each new field that an older shim must not ignore.
pub(crate) const REVISION: u32 = 8;
/// The revision of the previous release. Older shims would ignore parts of a [`ContainerSpec`], so
/// they get no new containers.
pub(crate) const OLDEST_REVISION: u32 = 7;
/// The first revision that supervises execs.
pub(crate) const SUPERVISOR_REVISION: u32 = 8;
/// The file in a container's runtime directory to which the shim writes the name of its cgroup, if
/// that is not its id.
pub(crate) const CGROUP_NAME_FILE: &str = "cgroup";

/// The shim's configuration, sent when it is started.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ShimConfig {
    pub(crate) spec: SandboxSpec,
    /// `<run_dir>/sandboxes/<id>`: the socket, the log and mount points.
    pub(crate) run_dir: PathBuf,
    /// `<state_dir>/sandboxes/<id>`: the containers' writable layers.
    pub(crate) state_dir: PathBuf,
    /// The sandbox's cgroup, relative to each hierarchy's mount.
    pub(crate) cgroup: String,
}

/// A request of the daemon. Unnamed `String`s are container ids. `Kill` signals the container's
/// first process, or `everything` in its cgroup.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ShimRequest {
    Info,
    Create(Box<ContainerSpec>),
    Start(String),
    Kill {
        id: String,
        signal: i32,
        everything: bool,
    },
    Delete(String),
    List,
    Exec {
        id: String,
        spec: ExecSpec,
    },
    Attach {
        id: String,
        stdin: AttachStdin,
    },
    Resize {
        id: String,
        size: WindowSize,
    },
    Stats(String),
    Subscribe,
    Shutdown,
    /// An empty ID means the whole sandbox.
    SetLimits {
        id: String,
        limits: ResourceLimits,
        /// `None` keeps the present limit.
        swap: Option<SwapLimit>,
    },
}

/// A response of the shim. Subscribers also receive events, and execs their exit status.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ShimResponse {
    Done,
    Refused(Refusal),
    Info(SandboxInfo),
    Container(ContainerInfo),
    Containers(Vec<ContainerInfo>),
    Stats(Stats),
    /// Followed by these descriptors, in this order: stdin, stdout, stderr, terminal.
    Streams(StreamSet),
    Exited(ProgramExit),
    Event(ContainerEvent),
}

/// Which descriptors accompany a response.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StreamSet {
    pub(crate) stdin: bool,
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
    pub(crate) terminal: bool,
}

/// What a daemon needs to know about a shim when it reconnects after a restart.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SandboxInfo {
    /// The shim's process id.
    pub(crate) pid: u32,
    pub(crate) labels: BTreeMap<String, String>,
    /// The shim's [`REVISION`]; 0 for the first release.
    pub(crate) revision: u32,
}

/// A container event, without the sandbox's id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ContainerEvent {
    Started { container: String, at: std::time::SystemTime },
    Exited { container: String, exit: ProgramExit },
}

/// Why a frame cannot be encoded or decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ShimFrameError {
    #[error("a frame of {0} bytes exceeds the size limit")]
    TooLong(usize),
    #[error("the peer uses version {0} of the protocol")]
    Version(u8),
    #[error("the frame's body is malformed")]
    Body,
}

/// Encodes a message as one frame.
pub(crate) fn encode<T: Serialize>(message: &T) -> Result<Vec<u8>, ShimFrameError> {
    let mut frame = vec![0; HEADER];
    postcard::to_extend(message, &mut frame).map_err(|_| ShimFrameError::Body)?;
    let length = frame.len() - HEADER;
    if length > MAX_FRAME {
        return Err(ShimFrameError::TooLong(length));
    }
    frame[..4].copy_from_slice(&(length as u32).to_le_bytes());
    frame[4] = VERSION;
    Ok(frame)
}

/// Removes one frame from the front of `buffer` and decodes it; `None` if it is incomplete.
pub(crate) fn decode<T: DeserializeOwned>(
    buffer: &mut Vec<u8>,
) -> Result<Option<T>, ShimFrameError> {
    let Some(header) = buffer.first_chunk::<HEADER>() else { return Ok(None) };
    let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize;
    if header[4] != VERSION {
        return Err(ShimFrameError::Version(header[4]));
    }
    if length > MAX_FRAME {
        return Err(ShimFrameError::TooLong(length));
    }
    let Some(body) = buffer.get(HEADER..HEADER + length) else { return Ok(None) };
    let message = match postcard::from_bytes(body) {
        // The message of an older peer ends before the newest fields.
        Err(postcard::DeserializerError::Decode(postcard::DecodeError::Pop(_))) => {
            postcard::from_bytes(&[body, &[0; MISSING_FIELDS]].concat())
        }
        result => result,
    };
    buffer.drain(..HEADER + length);
    message.map(Some).map_err(|_| ShimFrameError::Body)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn frames_are_decoded_from_a_byte_stream() {
        let mut bytes = encode(&ShimRequest::Start("a".into())).unwrap();
        bytes.extend(encode(&ShimRequest::List).unwrap());
        let mut buffer = Vec::new();
        let mut requests = Vec::new();
        for byte in bytes {
            buffer.push(byte);
            while let Some(request) = decode::<ShimRequest>(&mut buffer).unwrap() {
                requests.push(format!("{request:?}"));
            }
        }
        assert_eq!(requests, [r#"Start("a")"#, "List"]);
        assert!(buffer.is_empty());
    }

    #[test]
    fn fields_can_be_added_at_the_end() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Older {
            id: String,
        }
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Newer {
            id: String,
            score: i32,
            names: Vec<String>,
            size: Option<u64>,
        }
        let newer = Newer { id: "a".into(), score: -997, names: vec!["b".into()], size: Some(1) };
        let mut frames = encode(&newer).unwrap();
        frames.extend(encode(&Older { id: "c".into() }).unwrap());
        assert_eq!(decode::<Older>(&mut frames.clone()).unwrap(), Some(Older { id: "a".into() }));
        assert_eq!(decode::<Newer>(&mut frames).unwrap(), Some(newer));
        let zeros = Newer { id: "c".into(), score: 0, names: vec![], size: None };
        assert_eq!(decode::<Newer>(&mut frames).unwrap(), Some(zeros));
        assert!(frames.is_empty());
    }

    #[test]
    fn other_versions_and_oversized_frames_are_rejected() {
        let mut frame = encode(&ShimRequest::List).unwrap();
        frame[4] = VERSION + 1;
        assert_eq!(
            decode::<ShimRequest>(&mut frame).unwrap_err(),
            ShimFrameError::Version(VERSION + 1)
        );
        let mut oversized = u32::MAX.to_le_bytes().to_vec();
        oversized.push(VERSION);
        assert!(matches!(decode::<ShimRequest>(&mut oversized), Err(ShimFrameError::TooLong(_))));
    }

    proptest! {
        #[test]
        fn decoding_never_panics(mut bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            while let Ok(Some(request)) = decode::<ShimRequest>(&mut bytes) {
                drop(request);
            }
        }
    }
}
