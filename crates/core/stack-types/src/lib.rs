//! The Rust types of the kinds `Stack` and `StackDeployment`.

#[cfg(test)]
mod tests;

use pontoon_model::resource::LinkedType;
pub use pontoon_model::stack::*;
pub use pontoon_model::{
    stack_catalog as catalog, stack_order as requests, stack_plan as plan,
    stack_previews as previews, stack_rollback as rollback,
};

inventory::submit!(LinkedType::of::<Stack>());
inventory::submit!(LinkedType::of::<StackDeployment>());
