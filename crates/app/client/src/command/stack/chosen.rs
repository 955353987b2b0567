//! Finds the stack that an everyday command is for.

use anyhow::Context;
use pontoon_model::stack::StackName;
use pontoon_stack_types::requests::{OutlineOrder, ServiceOutline};
use pontoon_stack_types::rollback::current;
use pontoon_stack_types::{Stack, StackVersion};

use super::client::StackClient;
use super::plan::Deployer;
use crate::cli::{Global, OutputFormat, PlanOptions, StackChoice};
use crate::client::DaemonClient;
use crate::command::namespace_choice::{STACK_OPTION_ADVICE, choose_stack};
use crate::command::project::SharedFiles;
use crate::command::resolver;

/// A stack that exists, and the connection to its cluster.
pub(super) struct ChosenStack {
    cluster: DaemonClient,
    namespace: String,
    pub name: String,
    pub stack: Stack,
    pub output: OutputFormat,
    pub is_implied: bool,
}

impl ChosenStack {
    pub(super) async fn find(global: &Global, choice: StackChoice) -> anyhow::Result<Self> {
        let cluster = DaemonClient::choose(global, &choice.cluster).await?;
        Self::find_in(cluster, global, choice).await
    }

    /// Like [`Self::find`], for a command that names services. A full name such as `shop_web`
    /// chooses its stack.
    pub(super) async fn with_service(
        global: &Global,
        mut choice: StackChoice,
        service: Option<&str>,
    ) -> anyhow::Result<Self> {
        let cluster = DaemonClient::choose(global, &choice.cluster).await?;
        if let Some(service) = service {
            choice = resolver::with_owner(&cluster, &choice, service).await?;
        }
        Self::find_in(cluster, global, choice).await
    }

    async fn find_in(
        cluster: DaemonClient,
        global: &Global,
        choice: StackChoice,
    ) -> anyhow::Result<Self> {
        let named = choice.stack.clone();
        let StackName { namespace, name } =
            choose_stack(&cluster, &choice.namespace, named, STACK_OPTION_ADVICE).await?;

        let client = StackClient { cluster: &cluster, namespace: &namespace, name: &name };
        let stack = client.find().await?.with_context(|| match choice.stack {
            Some(_) => client.not_found(),
            None => format!(
                "there is no stack {name:?} in the namespace {namespace}; run `pontoon stack ls \
                 -A` to find your stack, then pass --stack NAME -n NAMESPACE"
            ),
        })?;
        let is_implied = choice.stack.is_none();
        Ok(Self { cluster, namespace, name, stack, output: global.output, is_implied })
    }

    pub(super) fn client(&self) -> StackClient<'_> {
        StackClient { cluster: &self.cluster, namespace: &self.namespace, name: &self.name }
    }

    pub(super) fn deployer(&self, options: PlanOptions) -> Deployer<'_> {
        self.cluster.announce();
        Deployer::new(self.client(), options, self.output).implied(self.is_implied)
    }

    /// The version of the last successful deployment, or an empty one.
    pub(super) async fn running(&self) -> anyhow::Result<StackVersion> {
        let history = self.client().history().await?;
        Ok(current(&history).map(|current| current.spec.version.clone()).unwrap_or_default())
    }

    /// The name in the stack's file for any name of a service or of one of its replicas.
    pub(super) async fn service_name(&self, typed: &str) -> anyhow::Result<String> {
        resolver::service_name(&self.cluster, &self.client().id(), typed).await
    }

    pub(super) async fn service_names(&self, typed: &[String]) -> anyhow::Result<Vec<String>> {
        let mut names = Vec::new();
        for name in typed {
            names.push(self.service_name(name).await?);
        }
        Ok(names)
    }

    pub(super) async fn services(&self) -> anyhow::Result<Vec<ServiceOutline>> {
        SharedFiles::none(&self.cluster).ask(&self.client().id(), &OutlineOrder {}).await
    }
}
