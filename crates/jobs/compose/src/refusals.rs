//! Asks the code of Docker's API whether it takes a request, before anything is sent, and finds the
//! field of the file that it refuses. Pure, except that a request may be read from files again.

use pontoon_docker_types::{CreateRequests, manifests};
use serde_json::json;

use crate::error::{ComposeResult, plain_message};
use crate::fields::ComposeField;
use crate::yaml::{YamlNode, YamlValue};

/// The largest collection in which the cause of a refusal is looked for.
const CHILDREN_MAX: usize = 200;
/// How much is read again in that search.
const SEARCH_BYTES_MAX: usize = 8 << 20;

/// Why the API refuses requests; `None` if it takes them.
pub(crate) fn refusal(requests: &CreateRequests) -> Option<String> {
    manifests(requests).err().map(|error| plain_message(&error.message).to_owned())
}

/// Checks the requests that `read` has made of a field.
///
/// # Errors
/// The API's, at the innermost part of the field without which it would not occur.
pub(crate) fn check(
    field: &ComposeField<'_>,
    requests: &CreateRequests,
    read: impl Fn(&ComposeField<'_>) -> ComposeResult<CreateRequests>,
) -> ComposeResult<()> {
    let Some(why) = refusal(requests) else { return Ok(()) };
    let (mut cause, mut path) = (field.clone(), Vec::new());
    let size = field.node.bytes() + json!(requests.services).to_string().len();
    let mut attempts = 0..SEARCH_BYTES_MAX / size;
    loop {
        let mut is_cause = |index: usize| {
            if attempts.next().is_none() {
                return false;
            }
            let mut rest = field.node.clone();
            remove(&mut rest, &path, index);
            let requests = read(&ComposeField::new(field.path.as_str(), &rest));
            requests.is_ok_and(|requests| refusal(&requests).as_ref() != Some(&why))
        };
        let entries = cause.entries().unwrap_or_default().into_iter().map(|(_, entry)| entry);
        let children: Vec<_> = entries.chain(cause.items().unwrap_or_default()).collect();
        // Of two that conflict, the later one is named.
        let mut candidates = children.into_iter().enumerate().take(CHILDREN_MAX).rev();
        let Some((index, child)) = candidates.find(|(index, _)| is_cause(*index)) else {
            return Err(cause.error(why));
        };
        path.push(index);
        cause = child;
    }
}

/// Removes a child of the collection to which the indexes of a path lead.
fn remove(node: &mut YamlNode, path: &[usize], index: usize) {
    let child = match (&mut node.value, path.first()) {
        (YamlValue::List(items), Some(first)) => items.get_mut(*first),
        (YamlValue::Map(map), Some(first)) => map.values_mut().nth(*first),
        (YamlValue::List(items), None) => return drop(items.remove(index)),
        (YamlValue::Map(map), None) => {
            let name = map.keys().nth(index).cloned().unwrap_or_default();
            return drop(map.remove(&name));
        }
        _ => None,
    };
    if let Some(child) = child {
        remove(child, &path[1..], index);
    }
}
