//! Reads and changes one stack.

use anyhow::{Context, anyhow};
use http::Method;
use pontoon_http::percent::encode;
use pontoon_model::stack::{LABEL_STACK, Stack, StackDeployment};
use serde_json::json;

use crate::client::{DaemonClient, already_exists, is_conflict, is_not_found};

pub(in crate::command) const STACKS: &str = "/apis/pontoon.io/v1/namespaces/default/stacks";
const DEPLOYMENTS: &str = "/apis/pontoon.io/v1/namespaces/default/stackdeployments";
/// The leader writes the status meanwhile.
const ATTEMPTS: u32 = 20;

#[derive(Clone, Copy)]
pub(in crate::command) struct StackClient<'c> {
    pub cluster: &'c DaemonClient,
    pub name: &'c str,
}

/// A text that tells a request from all others.
pub(in crate::command) fn new_request() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

impl StackClient<'_> {
    pub(in crate::command) fn path(&self) -> String {
        format!("{STACKS}/{}", encode(self.name))
    }

    pub(in crate::command) async fn find(&self) -> anyhow::Result<Option<Stack>> {
        match self.cluster.get(&self.path()).await {
            Err(error) if is_not_found(&error) => Ok(None),
            stack => Ok(Some(serde_json::from_value(stack?)?)),
        }
    }

    pub(in crate::command) async fn get(&self) -> anyhow::Result<Stack> {
        self.find().await?.with_context(|| self.not_found())
    }

    pub(in crate::command) fn not_found(&self) -> String {
        format!("stack {:?} not found; see `pontoon stack ls`", self.name)
    }

    /// The deployments, the oldest first.
    pub(in crate::command) async fn history(&self) -> anyhow::Result<Vec<StackDeployment>> {
        let selector = encode(&format!("{LABEL_STACK}={}", self.name));
        let mut list = self.cluster.get(&format!("{DEPLOYMENTS}?labelSelector={selector}")).await?;
        let mut all: Vec<StackDeployment> = serde_json::from_value(list["items"].take())?;
        all.sort_by_key(|one| one.spec.number);
        Ok(all)
    }

    pub(in crate::command) async fn deployment(
        &self,
        number: u32,
    ) -> anyhow::Result<Option<StackDeployment>> {
        let name = pontoon_model::stack::deployment_name(self.name, number);
        match self.cluster.get(&format!("{DEPLOYMENTS}/{}", encode(&name))).await {
            Err(error) if is_not_found(&error) => Ok(None),
            deployment => Ok(Some(serde_json::from_value(deployment?)?)),
        }
    }

    /// Changes the newest state of the stack, or of a new one, which has no uid. Returns the result.
    pub(in crate::command) async fn change(
        &self,
        change: impl Fn(&mut Stack) -> anyhow::Result<()>,
    ) -> anyhow::Result<Stack> {
        for _ in 0..ATTEMPTS {
            let mut stack = self.find().await?.unwrap_or_default();
            if stack.metadata.deletion_timestamp.is_some() {
                return Err(anyhow!(
                    "{} is being removed; see `pontoon stack show {0}`",
                    self.name
                ));
            }
            stack.metadata.name = Some(self.name.to_owned());
            change(&mut stack)?;

            let written = match stack.metadata.uid {
                Some(_) => self.cluster.call(Method::PUT, &self.path(), Some(&json!(stack))).await,
                None => self.cluster.post(STACKS, &json!(stack)).await,
            };
            match written {
                Err(error) if is_conflict(&error) || already_exists(&error) => {}
                written => return Ok(serde_json::from_value(written?)?),
            }
        }
        Err(anyhow!("others keep changing {}; try again", self.name))
    }
}
