//! Why a container waits, as kubelet names it in the container's status.

use std::fmt;

use k8s_openapi::api::core::v1::ContainerStateWaiting;

/// The `reason` of a waiting container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitingReason {
    /// Also stands for a status without a reason.
    ContainerCreating,
    PodInitializing,
    CrashLoopBackOff,
    ErrImagePull,
    ImagePullBackOff,
    ErrImageNeverPull,
    InvalidImageName,
    /// Any other failure to start, such as `CreateContainerConfigError`.
    Other(String),
}

impl WaitingReason {
    const KNOWN: [Self; 7] = [
        Self::ContainerCreating,
        Self::PodInitializing,
        Self::CrashLoopBackOff,
        Self::ErrImagePull,
        Self::ImagePullBackOff,
        Self::ErrImageNeverPull,
        Self::InvalidImageName,
    ];

    pub fn of(waiting: &ContainerStateWaiting) -> Self {
        let Some(text) = waiting.reason.as_deref().filter(|text| !text.is_empty()) else {
            return Self::ContainerCreating;
        };
        let known = Self::KNOWN.into_iter().find(|reason| reason.as_str() == text);
        known.unwrap_or_else(|| Self::Other(text.to_owned()))
    }

    /// The value as the API spells it.
    pub fn as_str(&self) -> &str {
        match self {
            Self::ContainerCreating => "ContainerCreating",
            Self::PodInitializing => "PodInitializing",
            Self::CrashLoopBackOff => "CrashLoopBackOff",
            Self::ErrImagePull => "ErrImagePull",
            Self::ImagePullBackOff => "ImagePullBackOff",
            Self::ErrImageNeverPull => "ErrImageNeverPull",
            Self::InvalidImageName => "InvalidImageName",
            Self::Other(text) => text,
        }
    }

    /// Whether the node cannot get the container's image.
    pub fn is_about_image(&self) -> bool {
        matches!(
            self,
            Self::ErrImagePull
                | Self::ImagePullBackOff
                | Self::ErrImageNeverPull
                | Self::InvalidImageName
        )
    }
}

impl fmt::Display for WaitingReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
