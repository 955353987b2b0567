//! The problems of the cluster as a whole. It has no object, so only the list `problems` has them.

use std::sync::Arc;

use pontoon_cache::Key;
use pontoon_diagnosis::cause::NodeCause;
use pontoon_diagnosis::{Cause, Finding};
use pontoon_model::resource::NODES;

use crate::fields::Fields;
use crate::problem::Subject;
use crate::row::{List, Row};

/// No node lacks a name, and whoever may list nodes sees the rows.
pub(crate) fn key() -> Key {
    Key::new(NODES, None, "")
}

pub(crate) fn row(finding: &Finding) -> Arc<Row> {
    let Subject { kind, title, .. } = Subject::cluster();
    let fields = Fields::Found { list: List::Problems, detail: None, swarm: None, container: None };

    let mut row = Row::new(List::Problems, &key(), "", fields).titled(Some(title));
    row.kind = kind.into();
    if let Cause::Node(NodeCause::Expiry(expiry)) = &finding.cause {
        let title = expiry.credential.title();
        row = row.part(&title).titled(Some(title));
        row.needs = row.needs | finding.needs;
    }
    row.part(finding.cause.topic().into()).finish(vec![finding.clone()])
}
