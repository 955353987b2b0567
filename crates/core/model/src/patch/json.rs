//! JSON patch (RFC 6902) with limits: a few `copy` operations, each of which doubles the object,
//! could fill the memory, and values that are put into each other could overflow the stack.

use json_patch::PatchOperation;
use serde::Deserialize;
use serde_json::Value;

use super::PatchError;

const MAX_OPERATIONS: usize = 10_000;
/// The limit on the JSON that all operations of a patch copy, or move to a deeper place.
const MAX_COPIED_BYTES: usize = 3 << 20;
/// How deep an operation may nest objects and lists: as deep as the body of a request.
const MAX_DEPTH: usize = 100;

/// Applies a JSON patch. An error leaves the object unchanged.
pub(super) fn apply(object: &mut Value, patch: &Value) -> Result<(), PatchError> {
    let operations = patch.as_array().map_or(0, Vec::len);
    if operations > MAX_OPERATIONS {
        return Err(PatchError::TooLarge {
            what: "the number of operations in a JSON patch",
            limit: MAX_OPERATIONS,
            found: operations,
        });
    }
    let syntax_error = |e| PatchError::Syntax(format!("error decoding patch: {e}"));
    let operations = Vec::<PatchOperation>::deserialize(patch).map_err(syntax_error)?;
    let mut patched = object.clone();
    let mut copied_bytes = 0;
    for (operation, text) in operations.into_iter().zip(patch.as_array().into_iter().flatten()) {
        if is_test_for_absence(&operation, &patched) {
            continue;
        }
        let operation = match standard_form(text, &patched) {
            Some(standard) => PatchOperation::deserialize(&standard).map_err(syntax_error)?,
            None => operation,
        };
        check_limits(&operation, &patched, &mut copied_bytes)?;
        // "Unsafe" is that a failure leaves its argument half changed; this is a copy.
        json_patch::patch_unsafe(&mut patched, std::slice::from_ref(&operation))
            .map_err(|e| PatchError::Apply(format!("{operation}: {}", e.kind)))?;
    }
    *object = patched;
    Ok(())
}

fn check_limits(
    operation: &PatchOperation,
    object: &Value,
    copied_bytes: &mut usize,
) -> Result<(), PatchError> {
    let mut copied =
        |from: &str| object.pointer(from).inspect(|value| *copied_bytes += encoded_length(value));
    let placed = match operation {
        PatchOperation::Add(add) => Some(&add.value),
        PatchOperation::Replace(replace) => Some(&replace.value),
        PatchOperation::Copy(copy) => copied(copy.from.as_str()),
        PatchOperation::Move(moved) if moved.path.count() > moved.from.count() => {
            copied(moved.from.as_str())
        }
        _ => None,
    };
    if *copied_bytes > MAX_COPIED_BYTES {
        let what = "the number of bytes that a JSON patch copies";
        return Err(PatchError::TooLarge { what, limit: MAX_COPIED_BYTES, found: *copied_bytes });
    }
    let found = placed.map_or(0, |value| operation.path().count() + depth(value));
    if found > MAX_DEPTH {
        let what = "the depth to which a JSON patch nests values";
        return Err(PatchError::TooLarge { what, limit: MAX_DEPTH, found });
    }
    Ok(())
}

/// The number of objects and lists that are nested in a value.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Whether the operation tests that a member is null, and its object lacks it. As in Kubernetes,
/// that holds: controllers add the first finalizer on this condition.
fn is_test_for_absence(operation: &PatchOperation, object: &Value) -> bool {
    let PatchOperation::Test(test) = operation else { return false };
    let path = test.path.as_str();
    let parent = path.rsplit_once('/').and_then(|(parent, _)| object.pointer(parent));
    test.value.is_null() && parent.is_some_and(Value::is_object) && object.pointer(path).is_none()
}

/// What RFC 6902 writes for an operation that only Kubernetes takes: `replace` adds a member that
/// its object lacks, and negative indexes count from the end. `None` for all others.
fn standard_form(operation: &Value, object: &Value) -> Option<Value> {
    let (op, given) = (operation["op"].as_str()?, operation["path"].as_str()?);
    let (mut path, mut at, mut is_new_member) = (String::new(), Some(object), false);
    let mut segments = given.split('/').skip(1).peekable();
    while let Some(segment) = segments.next() {
        let parent = at?;
        let from_end = segment.strip_prefix('-').and_then(|count| count.parse::<usize>().ok());
        let step = match (parent, from_end) {
            (Value::Array(items), Some(count)) => {
                let is_insertion = op == "add" && segments.peek().is_none();
                format!("/{}", (items.len() + usize::from(is_insertion)).checked_sub(count)?)
            }
            _ => format!("/{segment}"),
        };
        at = parent.pointer(&step);
        is_new_member = at.is_none() && parent.is_object();
        path.push_str(&step);
    }
    let standard_op = if op == "replace" && is_new_member { "add" } else { op };
    (standard_op != op || path != given).then(|| {
        let mut standard = operation.clone();
        standard["op"] = standard_op.into();
        standard["path"] = path.into();
        standard
    })
}

fn encoded_length(value: &Value) -> usize {
    value.to_string().len()
}
