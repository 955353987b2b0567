//! A database server in a pod, and how a manager calls the functions of its scripts.

use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;
use pontoon_cluster::dialer::NodeDialer;
use pontoon_database_engines::scripts::{Script, manager_command};
use pontoon_database_engines::{DatabaseEngine, DatabaseLogin, PostgresInstance};
use pontoon_model::pod_state::PodExt;
use tokio::sync::mpsc;

use super::EngineError;
use super::exec::{Disconnected, ExecTarget, Exit, Streams, exec};

/// The exit codes in `shared.sh`.
const NOT_READY: i32 = 75;
const ADMIN_REJECTED: i32 = 77;
const REFUSED: i32 = 78;
/// The command was killed, usually with its container.
const KILLED: i32 = 137;

const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Enough for a line about each of several hundred thousand tables.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
const INPUT_LINE_BYTES_MAX: usize = 1024;
/// How many blocks of a stream are in memory.
pub(super) const BLOCKS_BUFFERED: usize = 16;

/// A database server in a running pod. Its tools log in as the administrator in the container's
/// environment.
#[derive(Clone)]
pub struct DatabaseServer {
    dialer: NodeDialer,
    pub(super) engine: DatabaseEngine,
    target: ExecTarget,
    /// The pod's IP address.
    pub(super) address: String,
    admin: DatabaseLogin,
}

/// A call of a script's function.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub script: Script,
    pub function: &'static str,
    /// Completes "cannot …" in an error message.
    pub action: &'static str,
    pub arguments: &'a [&'a str],
    /// The function reads this from standard input.
    pub password: Option<&'a str>,
}

impl Call<'_> {
    pub(super) fn new(script: Script, function: &'static str, action: &'static str) -> Self {
        Self { script, function, action, arguments: &[], password: None }
    }
}

impl DatabaseServer {
    /// The server in the pod's first container.
    ///
    /// # Errors
    /// If the pod hasn't started.
    pub fn new(
        dialer: &NodeDialer,
        engine: DatabaseEngine,
        pod: &Pod,
    ) -> Result<Self, EngineError> {
        let name = pod.metadata.name.clone().unwrap_or_default();
        let container = pod.spec.as_ref().and_then(|spec| spec.containers.first());
        let (Some(node), Some(address), Some(container)) =
            (pod.node_name(), pod.address(), container)
        else {
            return Err(EngineError::NotReady { pod: name });
        };

        let target = ExecTarget {
            node: node.to_owned(),
            namespace: pod.metadata.namespace.clone().unwrap_or_default(),
            pod: name,
            container: container.name.clone(),
        };
        let address = address.to_owned();
        Ok(Self {
            dialer: dialer.clone(),
            engine,
            target,
            address,
            admin: DatabaseLogin::default(),
        })
    }

    /// Tries this login before those in the container's environment.
    #[must_use]
    pub fn with_admin(self, admin: DatabaseLogin) -> Self {
        Self { admin, ..self }
    }

    #[must_use]
    pub fn pod(&self) -> &str {
        &self.target.pod
    }

    #[must_use]
    pub fn container(&self) -> &str {
        &self.target.container
    }

    /// The size of all databases in bytes. For Redis and Valkey, this is the memory in use.
    ///
    /// # Errors
    /// If the server doesn't respond.
    pub async fn size(&self) -> Result<u64, EngineError> {
        self.number(Call::new(Script::Admin, "data_size", "measure its size")).await
    }

    /// The free space on the data volume, in bytes.
    ///
    /// # Errors
    /// If the server doesn't respond.
    pub async fn free_bytes(&self) -> Result<u64, EngineError> {
        self.number(Call::new(Script::Admin, "free_bytes", "measure the free space")).await
    }

    /// What changes when PostgreSQL recovers from a crash. It doesn't connect to the server. `None`
    /// for other engines, and while the server is starting.
    ///
    /// # Errors
    /// If the container or the server isn't running.
    pub async fn postgres_instance(&self) -> Result<Option<PostgresInstance>, EngineError> {
        if self.engine != DatabaseEngine::Postgres {
            return Ok(None);
        }
        let call = Call::new(Script::Admin, "print_instance", "read postmaster.pid");
        Ok(parse_instance(&self.call(call).await?))
    }

    /// Whether PostgreSQL's start is still checking or rebuilding its indexes. False once it accepts
    /// connections.
    ///
    /// # Errors
    /// If it does neither.
    pub async fn is_checking_indexes(&self) -> Result<bool, EngineError> {
        let call = Call::new(Script::Admin, "is_checking_indexes", "check its start");
        Ok(self.engine == DatabaseEngine::Postgres && self.call(call).await? == "t")
    }

    /// Whether PostgreSQL has started read-only, because it couldn't rebuild its indexes.
    ///
    /// # Errors
    /// If the container isn't running, or the server is still starting.
    pub async fn has_failed_rebuild(&self) -> Result<bool, EngineError> {
        let call = Call::new(Script::Admin, "has_failed_rebuild", "check its mode");
        Ok(self.engine == DatabaseEngine::Postgres && self.call(call).await? == "t")
    }

    /// The databases whose indexes were built with another sort order than PostgreSQL has now. This
    /// also records the sort order in the data, if that lacks it.
    ///
    /// # Errors
    /// If the server doesn't respond.
    pub async fn databases_with_stale_indexes(&self) -> Result<Vec<String>, EngineError> {
        if self.engine != DatabaseEngine::Postgres {
            return Ok(Vec::new());
        }
        self.lines(Call::new(Script::Admin, "stale_databases", "check the sort order")).await
    }

    /// Makes PostgreSQL's next start rebuild [those indexes](Self::databases_with_stale_indexes).
    ///
    /// # Errors
    /// If the container isn't running.
    pub async fn request_rebuild(&self) -> Result<(), EngineError> {
        self.call(Call::new(Script::Admin, "request_rebuild", "ask for new indexes"))
            .await
            .map(drop)
    }

    /// The number of tables in the main database, or of keys for Redis and Valkey.
    ///
    /// # Errors
    /// If the server doesn't respond.
    pub async fn table_count(&self) -> Result<u64, EngineError> {
        self.number(Call::new(Script::Admin, "table_count", "count the tables")).await
    }

    /// The database that apps use, which the container's environment names. Empty for Redis and
    /// Valkey.
    ///
    /// # Errors
    /// If the server doesn't respond, or it is unclear which database is meant.
    pub async fn main_database(&self) -> Result<String, EngineError> {
        self.call(Call::new(Script::Admin, "print_main_database", "find the main database")).await
    }

    /// The databases that an export, an import and a clone leave out.
    ///
    /// # Errors
    /// If the server doesn't respond.
    pub async fn other_databases(&self) -> Result<Vec<String>, EngineError> {
        self.lines(Call::new(Script::Admin, "other_databases", "list the databases")).await
    }

    pub(super) async fn number<T: FromStr>(&self, call: Call<'_>) -> Result<T, EngineError> {
        let output = self.call(call).await?;
        output.parse().map_err(|_| self.failed(call, "the result isn't a number".to_owned()))
    }

    pub(super) async fn lines(&self, call: Call<'_>) -> Result<Vec<String>, EngineError> {
        Ok(self.call(call).await?.lines().map(str::to_owned).collect())
    }

    /// Calls a function that takes little time, and returns its output.
    pub(super) async fn call(&self, call: Call<'_>) -> Result<String, EngineError> {
        let result = tokio::time::timeout(CALL_TIMEOUT, self.output(call, no_input())).await;
        result
            .map_err(|_| EngineError::Timeout { pod: self.pod().to_owned(), action: call.action })?
    }

    /// Calls a function without a time limit, and returns its output.
    pub(super) async fn output(
        &self,
        call: Call<'_>,
        input: mpsc::Receiver<Bytes>,
    ) -> Result<String, EngineError> {
        let (output, mut blocks) = mpsc::channel::<Bytes>(BLOCKS_BUFFERED);
        let collect = async {
            let mut bytes = Vec::new();
            while let Some(block) = blocks.recv().await {
                if bytes.len() + block.len() > OUTPUT_BYTES_MAX {
                    return Err(self.failed(call, "the output is too long".to_owned()));
                }
                bytes.extend_from_slice(&block);
            }
            Ok(bytes)
        };
        let ((), bytes) = tokio::try_join!(self.stream(call, input, output), collect)?;
        Ok(String::from_utf8_lossy(&bytes).trim_end().to_owned())
    }

    /// Calls a function without a time limit. Boxed, to keep the callers' futures small.
    pub(super) fn stream<'a>(
        &'a self,
        call: Call<'a>,
        input: mpsc::Receiver<Bytes>,
        output: mpsc::Sender<Bytes>,
    ) -> BoxFuture<'a, Result<(), EngineError>> {
        Box::pin(async move {
            let header = header(&self.admin, call.password)?;
            let mut command = manager_command(self.engine, call.script, call.function);
            command.extend(call.arguments.iter().copied().map(str::to_owned));

            let streams = Streams { header, input, output };
            let pod = self.pod().to_owned();
            match exec(&self.dialer, &self.target, &command, streams).await {
                Ok(Exit { code: 0, .. }) => Ok(()),
                Ok(Exit { code: NOT_READY | KILLED, .. }) => Err(EngineError::NotReady { pod }),
                Ok(Exit { code: ADMIN_REJECTED, .. }) => Err(EngineError::AdminRejected { pod }),
                Ok(Exit { code: REFUSED, stderr }) => Err(EngineError::Refused(stderr)),
                Ok(Exit { stderr, .. }) => Err(self.failed(call, stderr)),
                Err(Disconnected(reason)) => Err(EngineError::Unreachable { pod, reason }),
            }
        })
    }

    fn failed(&self, call: Call<'_>, mut message: String) -> EngineError {
        let passwords = [self.admin.password.0.as_str(), call.password.unwrap_or_default()];
        for password in passwords.into_iter().filter(|password| !password.is_empty()) {
            message = message.replace(password, "[hidden]");
        }
        EngineError::Failed { pod: self.pod().to_owned(), action: call.action, message }
    }
}

fn parse_instance(output: &str) -> Option<PostgresInstance> {
    let [started_at, _key, memory_id] = Vec::from_iter(output.split_whitespace())[..] else {
        return None;
    };
    Some(PostgresInstance {
        started_at: started_at.parse().ok()?,
        memory_id: memory_id.parse().ok()?,
    })
}

/// Standard input that ends at once.
pub(super) fn no_input() -> mpsc::Receiver<Bytes> {
    mpsc::channel(1).1
}

/// The lines with which standard input begins.
fn header(admin: &DatabaseLogin, password: Option<&str>) -> Result<Bytes, EngineError> {
    let mut text = String::new();
    for line in [admin.user.as_str(), admin.password.0.as_str()].into_iter().chain(password) {
        if line.len() > INPUT_LINE_BYTES_MAX || line.contains(['\0', '\n', '\r']) {
            return Err(EngineError::Refused(format!(
                "a database user or password must be one line of at most {INPUT_LINE_BYTES_MAX} \
                 bytes"
            )));
        }
        text.push_str(line);
        text.push('\n');
    }
    Ok(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starting_server_has_no_instance() {
        let expected = PostgresInstance { started_at: 1_799_164_800, memory_id: 2 };
        assert_eq!(parse_instance("1799164800\n  5432001         2"), Some(expected));
        assert_eq!(parse_instance("1799164800"), None);
    }

    #[test]
    fn a_password_is_exactly_one_line() {
        let admin = DatabaseLogin::default();
        assert_eq!(header(&admin, None).unwrap(), "\n\n");
        assert_eq!(header(&admin, Some(" it's $x ")).unwrap(), "\n\n it's $x \n");
        for password in ["two\nlines", "nul\0", &"x".repeat(2000)] {
            assert!(header(&admin, Some(password)).is_err());
        }
    }
}
