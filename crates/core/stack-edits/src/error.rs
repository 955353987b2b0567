//! Why an edit doesn't fit a stack. The messages name no command, so that each client can add its
//! own advice.

/// A refused [`StackEdit`](crate::StackEdit).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EditError {
    #[error("{0:?} is not a valid environment variable name")]
    InvalidVariableName(String),
    #[error("the value of {0} contains a NUL character")]
    NulInValue(String),
    #[error("variable {0} not found")]
    NoVariable(String),
    #[error("can't unset {0}, because an earlier deploy read it from the shell")]
    ShellVariable(String),
    #[error(
        "{0} was not added to the stack as a domain; if the domain comes from your Compose file, \
         remove it from that file"
    )]
    NoDomain(String),
    #[error("can't remove {0}; to remove the app's only domain, add another one first")]
    OnlyDomain(String),
    #[error("the stack has never been built")]
    NeverBuilt,
    #[error("the stack is not stopped")]
    NotStopped,
    #[error("no deployment of the stack has succeeded")]
    NeverSucceeded,
    #[error("deployment {0} not found")]
    NoDeployment(u32),
    #[error("deployment {0} did not succeed")]
    FailedDeployment(u32),
    #[error("the stack no longer deploys from a Git branch")]
    NoBranch,
    #[error("the grant {grant:?} {why}")]
    InvalidGrant { grant: String, why: String },
    #[error("the stack does not have the permission {0}")]
    NoGrant(String),
}
