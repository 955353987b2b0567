//! What a node keeps beside its copy. A note is durable before the node acts on it.

use serde::{Deserialize, Serialize};

use crate::record::Record;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Note<N> {
    /// The newest record that the node has seen. It ignores older ones.
    pub record: Record<N>,
    /// The last link that the copy has begun.
    pub linked: u64,
    /// The last link over which the copy has equalled the other one. For the writer, that is its
    /// promise not to write alone. A copy that lags behind [`Record::confirmed`] is not the one
    /// that the record means: its disk was wiped, or restored.
    pub synced: u64,
    /// The mirror was created with a new volume, so the first resync skips what is still empty.
    pub is_pristine: bool,
    pub is_formatted: bool,
    /// The copy was attached after its last link began. A power cut may have taken writes that a
    /// mirror had confirmed: the protocol does not count on the mirror's disk to have them.
    pub is_restarted: bool,
    /// The mirror was flushed after its link had ended.
    pub is_sealed: bool,
    /// The disk has refused a request.
    pub is_failed: bool,
}

impl<N: Clone + PartialEq> Note<N> {
    /// The note of a copy that is created for this record.
    pub(crate) fn new(record: &Record<N>, is_pristine: bool) -> Self {
        Self {
            record: record.clone(),
            linked: 0,
            synced: record.confirmed,
            is_pristine,
            is_formatted: false,
            is_restarted: false,
            is_sealed: false,
            is_failed: false,
        }
    }

    /// The same note with a newer record.
    pub(crate) fn with_record(&self, record: &Record<N>, node: &N) -> Self {
        let is_chosen = record.forced > self.record.forced && record.writer == *node;
        Self { record: record.clone(), is_failed: self.is_failed && !is_chosen, ..self.clone() }
    }

    /// Whether the copy is worth keeping when it is given up. The record alone does not tell: it
    /// may be that of a volume which has started over since.
    pub fn may_have_data(&self) -> bool {
        self.linked != 0 || self.record.was_mirrored() || self.record.forced != 0
    }

    /// Whether nothing says that the copy has lost what the record credits it with.
    pub(crate) fn is_intact(&self) -> bool {
        !self.is_failed && self.synced >= self.record.confirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::{start_over, turn_off};

    #[test]
    fn a_copy_has_data_after_its_volume_has_started_over() {
        let new = Note::new(&Record::new("a", "b"), true);
        assert!(!new.may_have_data());

        let mirrored = Record { first_link: 2, confirmed: 2, ..new.record.clone() };
        let again = turn_off(&start_over(&turn_off(&mirrored), "b", "c").unwrap());
        assert!(!again.was_mirrored());
        assert!(Note { linked: 2, ..new }.with_record(&again, &"a").may_have_data());
    }
}
