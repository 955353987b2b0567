//! Why a repository cannot be read.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Failure;

const CHARS_MAX: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct GitError {
    /// A sentence for the user.
    pub message: String,
    /// If the failure may pass by itself: the least wait before another attempt.
    pub retry_in: Option<Duration>,
}

impl GitError {
    pub(crate) fn passing(message: String) -> Self {
        Self { message, retry_in: Some(Duration::ZERO) }
    }

    pub(crate) fn lasting(message: String) -> Self {
        Self { message, retry_in: None }
    }

    /// The causes of this error in one line. Only one of this type can be a passing failure.
    pub(crate) fn of(error: &(dyn std::error::Error + 'static)) -> Self {
        let causes =
            std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string);
        let mut text = String::new();
        for cause in causes {
            if !text.contains(&cause) {
                text = if text.is_empty() { cause } else { format!("{text}: {cause}") };
            }
        }
        let message = text.replace(char::is_control, " ").chars().take(CHARS_MAX).collect();
        Self { message, retry_in: error.downcast_ref::<Self>().and_then(|own| own.retry_in) }
    }

    /// The same failure, after what was tried.
    pub(crate) fn during(what: &str, failure: &Failure) -> Failure {
        let Self { message, retry_in } = Self::of(&**failure);
        Box::new(Self { message: format!("{what}: {message}"), retry_in })
    }
}
