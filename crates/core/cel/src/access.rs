//! The questions that an expression asks through the variable `authorizer`.

/// Decides what users may do.
pub trait Authorizer {
    fn authorize(&self, check: &AccessCheck) -> Decision;
}

/// Whether a user may do something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessCheck {
    /// The namespace and name of the account in question. Without one, it is the request's user.
    pub service_account: Option<(String, String)>,
    pub verb: String,
    pub target: AccessTarget,
}

/// What a verb applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessTarget {
    /// A non-resource path, such as `/healthz`.
    Path(String),
    Resource(ResourceAttributes),
}

/// Some objects of a resource. What the expression has not set is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResourceAttributes {
    pub group: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    pub field_selector: String,
    pub label_selector: String,
}

/// The answer to an [`AccessCheck`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    pub reason: String,
    pub error: Option<String>,
}
