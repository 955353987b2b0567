//! Reads and changes one stack.

use anyhow::{Context, anyhow};
use http::Method;
use pontoon_http::percent::encode;
use pontoon_model::grant::{self, Grants};
use pontoon_model::stack::{LABEL_STACK, StackName};
use pontoon_stack_types::plan::{ANNOTATION_PLAN, DeploymentPlan};
use pontoon_stack_types::{Stack, StackDeployment, StackVersion};
use serde::Deserialize;

use super::written::Written;
use crate::client::Whole;
use crate::client::{DaemonClient, already_exists, is_conflict, is_not_found, suggest_namespace};
use crate::output;

pub(in crate::command) const API: &str = "/apis/pontoon.io/v1";
/// The leader writes the status meanwhile.
const ATTEMPTS: u32 = 20;

#[derive(Clone, Copy)]
pub(in crate::command) struct StackClient<'c> {
    pub cluster: &'c DaemonClient,
    pub namespace: &'c str,
    pub name: &'c str,
}

/// A text that tells a request from all others.
pub(in crate::command) fn new_request() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

/// Says which grants a stack has got since it had these.
pub(super) fn note_grants(stack: &Stack, before: &Grants) {
    let new = grant::arguments(stack.spec.granted().difference(before));
    if !new.is_empty() {
        output::note(&format!("granted {new}"));
    }
}

impl StackClient<'_> {
    pub(in crate::command) fn id(&self) -> StackName {
        StackName::new(self.namespace, self.name)
    }

    /// How a suggested command names the stack.
    pub(in crate::command) fn argument(&self) -> String {
        self.cluster.argument(self.namespace, self.name)
    }

    pub(super) fn collection(&self, plural: &str) -> String {
        format!("{API}/namespaces/{}/{plural}", self.namespace)
    }

    pub(in crate::command) fn path(&self) -> String {
        format!("{}/{}", self.collection("stacks"), encode(self.name))
    }

    pub(in crate::command) async fn find(&self) -> anyhow::Result<Option<Stack>> {
        Ok(self.find_whole().await?.map(|stack| stack.known))
    }

    pub(in crate::command) async fn find_whole(&self) -> anyhow::Result<Option<Whole<Stack>>> {
        match self.cluster.get(&self.path()).await {
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(suggest_namespace(self.namespace, error)),
            Ok(stack) => Ok(Some(Whole::new(stack)?)),
        }
    }

    pub(in crate::command) async fn get(&self) -> anyhow::Result<Stack> {
        self.find().await?.with_context(|| self.not_found())
    }

    pub(in crate::command) fn not_found(&self) -> String {
        let (name, namespace) = (self.name, self.namespace);
        format!(
            "stack {name:?} not found in the namespace {namespace}; see `pontoon stack ls -A{}`",
            self.cluster.advice()
        )
    }

    /// The deployments, the oldest first.
    pub(in crate::command) async fn history(&self) -> anyhow::Result<Vec<StackDeployment>> {
        let selector = encode(&format!("{LABEL_STACK}={}", self.name));
        let list = self
            .cluster
            .get(&format!("{}?labelSelector={selector}", self.collection("stackdeployments")))
            .await?;
        let mut all = Vec::<StackDeployment>::deserialize(&list["items"])?;
        all.sort_by_key(|deployment| deployment.spec.number);
        Ok(all)
    }

    pub(in crate::command) async fn deployment(
        &self,
        number: u32,
    ) -> anyhow::Result<Option<StackDeployment>> {
        Ok(self.whole_deployment(number).await?.map(|deployment| deployment.known))
    }

    async fn whole_deployment(
        &self,
        number: u32,
    ) -> anyhow::Result<Option<Whole<StackDeployment>>> {
        let name = pontoon_stack_types::deployment_name(self.name, number);
        match self
            .cluster
            .get(&format!("{}/{}", self.collection("stackdeployments"), encode(&name)))
            .await
        {
            Err(error) if is_not_found(&error) => Ok(None),
            deployment => Ok(Some(Whole::new(deployment?)?)),
        }
    }

    /// Changes the newest state of the stack, or of a new one, which has no uid. Returns the result.
    pub(in crate::command) async fn change(
        &self,
        change: impl Fn(&mut Stack) -> anyhow::Result<()>,
    ) -> anyhow::Result<Stack> {
        Ok(self.change_version(None, None, change).await?.stack)
    }

    /// Like [`Self::change`], for a change that may put a new `version` in place. The first attempt
    /// starts from the `known` stack, which saves a round trip unless it has changed since.
    pub(super) async fn change_version(
        &self,
        known: Option<&Whole<Stack>>,
        version: Option<&Whole<StackVersion>>,
        change: impl Fn(&mut Stack) -> anyhow::Result<()>,
    ) -> anyhow::Result<Written> {
        let written = self.write("", known, version, change).await?;
        note_grants(&written.stack, &written.replaced.granted());
        Ok(written)
    }

    /// The plan of a change, which is not made. `None` if it deploys nothing.
    pub(in crate::command) async fn plan(
        &self,
        known: Option<&Whole<Stack>>,
        version: Option<&Whole<StackVersion>>,
        change: impl Fn(&mut Stack) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<DeploymentPlan>> {
        let stack = self.write("?dryRun=All", known, version, change).await?.stack;
        let plan = stack.metadata.annotations.and_then(|mut all| all.remove(ANNOTATION_PLAN));
        Ok(plan.as_deref().map(serde_json::from_str).transpose()?)
    }

    async fn write(
        &self,
        query: &str,
        mut known: Option<&Whole<Stack>>,
        version: Option<&Whole<StackVersion>>,
        change: impl Fn(&mut Stack) -> anyhow::Result<()>,
    ) -> anyhow::Result<Written> {
        for _ in 0..ATTEMPTS {
            let may_be_gone = known.is_some();
            let present = match known.take() {
                Some(known) => known,
                None => &self.find_whole().await?.unwrap_or_default(),
            };
            let mut stack = present.known.clone();
            if stack.metadata.deletion_timestamp.is_some() {
                return Err(anyhow!(
                    "{} is being removed; see `pontoon stack show {}`",
                    self.name,
                    self.argument()
                ));
            }
            stack.metadata.name = Some(self.name.to_owned());
            change(&mut stack)?;

            // A version has its own unknown fields, and not those of the version that it replaces.
            let mut document = present.edited(&stack);
            let restored = self.restored_version(&present.known, &stack).await?;
            if let Some(version) = version.or(restored.as_ref()) {
                document["spec"]["version"] = version.edited(&stack.spec.version);
            }

            let (method, path) = match stack.metadata.uid {
                Some(_) => (Method::PUT, self.path()),
                None => (Method::POST, self.collection("stacks")),
            };
            match self.cluster.call(method, &(path + query), Some(&document)).await {
                Err(error) if is_conflict(&error) || already_exists(&error) => {}
                Err(error) if may_be_gone && is_not_found(&error) => {}
                written => {
                    let stack = Stack::deserialize(&written?)?;
                    return Ok(Written { stack, replaced: present.known.spec.clone() });
                }
            }
        }
        Err(anyhow!("someone else is changing {}; try again", self.name))
    }

    /// The version to which a change goes back.
    async fn restored_version(
        &self,
        old: &Stack,
        new: &Stack,
    ) -> anyhow::Result<Option<Whole<StackVersion>>> {
        let number = new.spec.rollback_to.filter(|_| new.spec.request != old.spec.request);
        let Some(number) = number else { return Ok(None) };
        let target = self.whole_deployment(number).await?;
        Ok(Some(target.with_context(|| format!("deployment {number} not found"))?.version()))
    }
}
