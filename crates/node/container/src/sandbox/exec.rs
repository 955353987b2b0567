//! Runs commands in a sandbox's containers.

use std::io;

use super::Sandbox;
use crate::error::Result;
use crate::exec::{AttachedStreams, ExecExit, ExecSession};
use crate::protocol::{SUPERVISOR_REVISION, ShimRequest, ShimResponse};
use crate::shim::wrapper;
use crate::spec::ExecSpec;

impl Sandbox {
    /// Runs a command in a running container, in its namespaces, cgroup and limits. It waits while
    /// a cancelled run of the same command still has processes.
    pub async fn exec(&self, container: &str, spec: ExecSpec) -> Result<ExecSession> {
        let needs_wrapper = self.inner.info.revision < SUPERVISOR_REVISION;
        self.exec_with(container, spec, needs_wrapper).await
    }

    /// Like [`Self::exec`], as if the shim didn't supervise commands. This is for tests.
    #[doc(hidden)]
    pub async fn exec_wrapped(&self, container: &str, spec: ExecSpec) -> Result<ExecSession> {
        self.exec_with(container, spec, true).await
    }

    async fn exec_with(
        &self,
        container: &str,
        mut spec: ExecSpec,
        needs_wrapper: bool,
    ) -> Result<ExecSession> {
        let key = self.inner.cancelled.wait_for(container, &spec.argv).await;
        if needs_wrapper && self.install_wrapper(container).await? {
            spec = wrapper::wrap(spec);
        }

        let mut connection = self.connect().await?;
        let request = ShimRequest::Exec { id: container.to_owned(), spec };
        let ShimResponse::Streams(set) = connection.request(&request).await? else {
            return Err(self.unexpected_response());
        };
        let AttachedStreams { stdin, stdout, stderr, resize } =
            self.take_streams(&mut connection, set)?;
        let duplicate = stderr.as_ref().and_then(|stderr| stderr.duplicate().ok());
        let cancellation = duplicate.map(|stderr| self.inner.cancelled.guard(key, stderr));
        let exit = ExecExit { connection, cancellation };
        Ok(ExecSession { stdin, stdout, stderr, resize, exit })
    }

    /// Returns whether the container has the wrapper now. If not, its checks must still run.
    async fn install_wrapper(&self, container: &str) -> Result<bool> {
        let containers = self.list().await?;
        let info = containers.iter().find(|info| info.id == container);
        let Some(first_process) = info.and_then(|info| info.pid) else { return Ok(false) };

        let binary = self.inner.runtime.binary().to_owned();
        let installing = pontoon_blocking::spawn(move || wrapper::install(&binary, first_process));
        let result = installing.await.map_err(io::Error::other).and_then(|result| result);
        if let Err(error) = &result {
            self.inner.unsupervised_warning.call_once(|| {
                tracing::warn!(
                    sandbox = self.id(),
                    %error,
                    "cannot supervise commands in this pod until it is restarted"
                );
            });
        }
        Ok(result.is_ok())
    }
}
