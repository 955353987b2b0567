//! Finds the object to which a client refers: by its full ID, or by name, or by a unique prefix of
//! its ID.

use crate::error::{DockerError, DockerResult};

/// An object that a client can name.
pub struct LookupCandidate<T> {
    pub id: String,
    pub name: String,
    pub object: T,
}

/// Finds the object. `kind` names the type of object in the error, such as `service`.
///
/// # Errors
/// 404 if no object matches, and 400 if several do.
pub fn find<T>(
    kind: &str,
    wanted: &str,
    candidates: impl Iterator<Item = LookupCandidate<T>>,
) -> DockerResult<T> {
    let (mut by_name, mut by_prefix) = (Vec::new(), Vec::new());
    for LookupCandidate { id, name, object } in candidates {
        if id == wanted {
            return Ok(object);
        }
        if name == wanted {
            by_name.push(object);
        } else if !wanted.is_empty() && id.starts_with(wanted) {
            by_prefix.push(object);
        }
    }
    let mut found = if by_name.is_empty() { by_prefix } else { by_name };
    match found.len() {
        0 => Err(DockerError::not_found(format!("{kind} {wanted} not found"))),
        1 => Ok(found.swap_remove(0)),
        count => Err(DockerError::bad_request(format!(
            "{kind} {wanted} is ambiguous ({count} matches found)"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find_in(wanted: &str) -> DockerResult<usize> {
        let objects =
            [("abc1", "web"), ("abd2", "db"), ("web3", "abd2"), ("x4", "db"), ("db5", "y")];
        let candidates = objects.iter().enumerate().map(|(object, (id, name))| LookupCandidate {
            id: (*id).to_owned(),
            name: (*name).to_owned(),
            object,
        });
        find("service", wanted, candidates)
    }

    #[test]
    fn whole_ids_come_before_names_and_these_before_prefixes() {
        for (wanted, object) in [("abd2", 1), ("web", 0), ("web3", 2), ("abc", 0), ("x", 3)] {
            assert_eq!(find_in(wanted), Ok(object), "{wanted}");
        }
    }

    #[test]
    fn errors_say_what_was_found() {
        for (wanted, status, message) in [
            ("nosuch", 404, "service nosuch not found"),
            ("", 404, "service  not found"),
            ("ab", 400, "service ab is ambiguous (2 matches found)"),
            ("db", 400, "service db is ambiguous (2 matches found)"),
        ] {
            let error = find_in(wanted).unwrap_err();
            assert_eq!((error.status.as_u16(), error.message.as_str()), (status, message));
        }
    }
}
