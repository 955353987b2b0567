//! The users that keep a network from being deleted, as the causes of the refusal.

use crate::resource::{PODS, Resource, SERVICES};
use crate::status::{Status, StatusCause};

/// The reason of a cause that names one user: its kind in `field`, `NAMESPACE/NAME` in `message`.
const REASON_USER: &str = "NetworkUser";
const REASON_OTHERS: &str = "MoreNetworkUsers";

/// The first pods and Services that use a network.
#[derive(Debug)]
pub struct NetworkUsers<'a> {
    /// The resource, namespace and name of each.
    pub named: Vec<(&'static Resource, &'a str, &'a str)>,
    pub has_others: bool,
}

impl<'a> NetworkUsers<'a> {
    /// The reason of the refusal's first cause, which has a sentence for people.
    pub const REASON: &'static str = "NetworkInUse";

    /// The causes that follow the first.
    #[must_use]
    pub fn causes(&self) -> Vec<StatusCause> {
        let cause = |reason: &str, field: &str, message: String| StatusCause {
            reason: reason.to_owned(),
            message,
            field: field.to_owned(),
        };
        let named = self.named.iter().map(|(resource, namespace, name)| {
            cause(REASON_USER, resource.singular, format!("{namespace}/{name}"))
        });
        let others = self.has_others.then(|| cause(REASON_OTHERS, "", "and others".to_owned()));
        named.chain(others).collect()
    }

    /// The users in the refusal of a deletion; `None` for any other error.
    #[must_use]
    pub fn of(status: &'a Status) -> Option<Self> {
        let causes = &status.details.as_ref()?.causes;
        let has_reason = |reason: &str| causes.iter().any(|cause| cause.reason == reason);

        let users = causes.iter().filter(|cause| cause.reason == REASON_USER);
        let named = users.filter_map(|cause| {
            let resource =
                [PODS, SERVICES].into_iter().find(|kind| kind.singular == cause.field)?;
            let (namespace, name) = cause.message.split_once('/')?;
            Some((resource, namespace, name))
        });
        has_reason(Self::REASON)
            .then(|| Self { named: named.collect(), has_others: has_reason(REASON_OTHERS) })
    }
}
