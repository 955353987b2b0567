//! The progress of a build. These types are part of `pontoon-build/1`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// What happens in a build. Each step has a number of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BuildEvent {
    Begin {
        step: u32,
        text: String,
        kind: StepKind,
    },
    Output {
        step: u32,
        is_stderr: bool,
        bytes: Bytes,
    },
    /// Bytes are transferred. A slow client misses some of these.
    Transfer {
        step: u32,
        item: String,
        current: u64,
        total: Option<u64>,
    },
    End {
        step: u32,
        outcome: StepOutcome,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepKind {
    /// What a build does besides its instructions, such as a pull.
    Internal,
    Instruction {
        /// Its number from 1, and the count of the instructions in all stages.
        position: (usize, usize),
        /// For an instruction that gets or changes files: its stage and position, as `build 2/5`.
        label: Option<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepOutcome {
    Done,
    Cached,
    Failed(String),
}
