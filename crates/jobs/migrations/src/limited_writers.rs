//! 0.5.0 recorded who had set a stack's variables without holding all grants, but didn't mark that
//! user as the stack's limited writer.

use pontoon_model::resource::STACKS;
use pontoon_model::stack::{ANNOTATION_LIMITED_WRITER, ANNOTATION_VARIABLES_SET_BY};
use pontoon_model::status::Status;
use serde_json::Value;

use crate::Migration;

pub(crate) const MIGRATION: Migration = Migration {
    name: "limited-writers",
    protocol: 10,
    run: |context| Box::pin(context.rewrite_all(STACKS, convert)),
};

fn convert(stack: &mut Value) -> Result<(), Status> {
    let annotations = stack.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    if let Some(annotations) = annotations
        && let Some(user) = annotations.get(ANNOTATION_VARIABLES_SET_BY).cloned()
    {
        annotations.entry(ANNOTATION_LIMITED_WRITER).or_insert(user);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::TestStore;

    #[tokio::test]
    async fn the_user_who_set_variables_is_the_limited_writer_unless_there_is_one() {
        let both = json!({ANNOTATION_VARIABLES_SET_BY: "ci", ANNOTATION_LIMITED_WRITER: "anna"});
        let cases = [
            ("old", json!({ANNOTATION_VARIABLES_SET_BY: "ci"}), json!("ci")),
            ("new", both, json!("anna")),
            ("of-root", json!({"other": "ci"}), Value::Null),
        ];
        let store = TestStore::new().await;
        for (name, annotations, _) in &cases {
            let metadata =
                json!({"namespace": "default", "name": name, "annotations": annotations});
            store.put(STACKS, json!({"metadata": metadata})).await;
        }

        assert_eq!(store.migrate(&MIGRATION).await, []);

        for (name, _, writer) in cases {
            let stack = store.get(STACKS, "default", name).await;
            assert_eq!(
                stack["metadata"]["annotations"][ANNOTATION_LIMITED_WRITER], writer,
                "{name}"
            );
        }
    }
}
