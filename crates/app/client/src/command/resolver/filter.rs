//! Which pods `ps` and `top` list.

use anyhow::Context;
use pontoon_http::percent::encode;

use super::{Application, Target};
use crate::cli::StackChoice;
use crate::client::{DaemonClient, suggest_namespace};
use crate::command::entry::pod_path;
use crate::command::namespace_choice::{Subject, choose};
use crate::command::stack_scope;

#[derive(Default)]
pub(in crate::command) struct PodFilter {
    /// `None` means all.
    pub namespace: Option<String>,
    labels: Option<String>,
    pod: Option<String>,
}

impl PodFilter {
    /// The pods of a name, of the chosen stack, or else of the namespace. `everything` is the
    /// command that ignores the directory.
    pub(in crate::command) async fn choose(
        client: &DaemonClient,
        choice: &StackChoice,
        name: Option<&str>,
        everything: &str,
    ) -> anyhow::Result<Self> {
        let target = match name {
            Some(_) => Some(Target::choose(client, choice, name).await?),
            None => stack_scope::for_list(client, choice, everything)
                .await?
                .map(|stack| Target::of_stack(stack, choice.stack.is_none())),
        };
        let Some(target) = target else {
            let namespace = choose(client, &choice.namespace, Subject::Listing).await?;
            return Ok(Self { namespace: Some(namespace), ..Self::default() });
        };

        let Target { namespace, name: wanted, .. } = &target;
        let mut filter = Self { namespace: Some(namespace.clone()), ..Self::default() };
        let found = Application::resolve(client, namespace, wanted).await;
        if let Some(found) = found.map_err(|error| suggest_namespace(namespace, error))? {
            found.note_sleep(client).await;
            filter.labels = Some(found.selector);
        } else if name.is_none() && target.is_implied {
            // The stack exists, but has no service yet, and no pod has an empty name.
            filter.pod = Some(String::new());
        } else {
            client.get(&pod_path(namespace, wanted)).await.ok().with_context(|| {
                format!(
                    "application {:?} not found; see `pontoon stack ls -A{}`",
                    target.title(),
                    choice.cluster.advice()
                )
            })?;
            filter.pod = Some(wanted.clone());
        }
        Ok(filter)
    }

    /// Whether the pods can belong to several stacks.
    pub(in crate::command) fn spans_stacks(&self) -> bool {
        self.labels.is_none() && self.pod.is_none()
    }

    /// The query of a list request, with the user's own label selector.
    pub(in crate::command) fn query(&self, selector: Option<&str>) -> String {
        let labels = selector.into_iter().chain(self.labels.as_deref());
        let labels = Vec::from_iter(labels.filter(|labels| !labels.is_empty())).join(",");
        let mut query = format!("?labelSelector={}", encode(&labels));
        if let Some(pod) = &self.pod {
            query.push_str(&format!("&fieldSelector={}", encode(&format!("metadata.name={pod}"))));
        }
        query
    }
}
