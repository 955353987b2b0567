//! The databases of a stack: which ones it has, where they run, and the rules for their passwords.

pub(crate) mod fence;
pub(crate) mod inherit;
pub(crate) mod pair;
pub(crate) mod retained;
pub(crate) mod rules;
pub(crate) mod server;
pub(crate) mod state;
pub(crate) mod switch;

use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::database::EngineError;
use pontoon_model::status::Status;

/// Why a `db` command has failed.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error(
        "the stack {0} has services that `pontoon deploy` didn't create; deploy it with that \
         command first"
    )]
    NotKept(String),
    #[error("the stack {0} was not found")]
    NoStack(String),
    #[error("the stack {0} is being deleted")]
    Deleted(String),
    #[error("the stack's next deployment is refused: {0}")]
    NotDeployable(String),
    #[error("deployment {number} has failed: {cause}")]
    Failed { number: u32, cause: String },
    #[error("the stack {stack} has no database {database}; `pontoon db ls` lists them")]
    NoDatabase { stack: String, database: String },
    #[error(
        "the stack {stack} is attached to {database}; first run `pontoon db detach` for that stack"
    )]
    InUse { database: String, stack: String },
    #[error(
        "it's unknown which server of {database} has the newest data; first run `pontoon db \
         failover {database} --stack {stack} --force`"
    )]
    NoChosenCopy { stack: String, database: String },
    #[error("{database} isn't running; check it with `pontoon stack show {stack}`")]
    NotRunning { stack: String, database: String },
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("cannot end read-only mode: {0}")]
    ReadOnly(EngineError),
    /// An edit has refused the change.
    #[error(transparent)]
    Refused(RpcError),
    #[error(transparent)]
    Store(#[from] Status),
}

impl DatabaseError {
    /// Whether another attempt may work soon.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::NotRunning { .. } => true,
            Self::Engine(error) => error.is_transient(),
            Self::Store(status) => (502..=504).contains(&status.code),
            _ => false,
        }
    }
}

impl From<DatabaseError> for RpcError {
    fn from(error: DatabaseError) -> Self {
        match error {
            DatabaseError::Refused(error) => error,
            DatabaseError::Store(status) => status.into(),
            DatabaseError::NoStack(_) | DatabaseError::NoDatabase { .. } => {
                Self::not_found(error.to_string())
            }
            _ => Self::conflict(error.to_string()),
        }
    }
}
