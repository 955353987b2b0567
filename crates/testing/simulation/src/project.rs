//! Deploys a directory as `pontoon deploy` does. Unlike a version that is written by hand, that
//! looks for containers to take over.

use std::sync::Arc;

use futures::future::BoxFuture;
use pontoon_build_wire::{BuildSummary, LocalBuild};
use pontoon_cluster::rpc::RpcError;
use pontoon_compose::ProjectOptions;
use pontoon_model::stack::StackName;
use pontoon_stack_types::StackSpec;
use pontoon_stacks::{DataOptions, Source, SourceBuilder, SourceTree, StackHost};

use crate::system::random;
use crate::user::{NAMESPACE, STACK, User, spec_of};

/// A cluster admin, whose project has nothing to build.
struct Admin(Arc<StackHost>);

impl SourceBuilder for Admin {
    fn note(&mut self, text: &str) {
        tracing::info!(text);
    }

    fn data_options(&self) -> DataOptions {
        let host = Arc::clone(&self.0);
        DataOptions { host, overwrite: Vec::new(), may_upload: true, may_take_over: true }
    }

    fn build(&mut self, _: LocalBuild) -> BoxFuture<'_, Result<BuildSummary, String>> {
        unreachable!("the simulated stack has no build")
    }
}

impl User {
    /// The request to deploy a directory with this Compose file, with the grants that it needs.
    pub(crate) async fn read_project(&self, compose_file: &str) -> Result<StackSpec, RpcError> {
        let directory = std::env::current_dir().unwrap().join(format!("project-{}", random()));
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(directory.join("compose.yaml"), compose_file).unwrap();
        let mut stack = self.stack().await.unwrap_or_default();
        stack.metadata.name = Some(STACK.to_owned());
        stack.metadata.namespace = Some(NAMESPACE.to_owned());

        let host = self.cluster.follower().stack_host();
        let source = Source {
            stack: &StackName::new(NAMESPACE, STACK),
            tree: &SourceTree::Confined(directory),
            options: &ProjectOptions { directory: "/".into(), ..ProjectOptions::default() },
            earlier: &stack.spec.version,
            commit: "",
        };
        let version = source.build(&mut Admin(Arc::clone(&host))).await;
        stack.spec = StackSpec { version: version.map_err(RpcError::conflict)?, ..spec_of("") };

        let needs = host.reader.needs_of_next(&stack, &self.history().await).await;
        let grants = needs.map_err(RpcError::conflict)?.iter().map(ToString::to_string).collect();
        Ok(StackSpec { grants: Some(grants), ..stack.spec })
    }
}
