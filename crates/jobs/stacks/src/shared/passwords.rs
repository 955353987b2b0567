//! Generates passwords for previews and databases.

use uuid::Uuid;

#[must_use]
pub fn new_password() -> String {
    Uuid::new_v4().simple().to_string()
}
