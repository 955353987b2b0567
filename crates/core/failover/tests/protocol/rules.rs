//! The safety rules, and how the model does without one: it leaves out a part of a step, or
//! feeds the real functions an input that turns their check off.

use pontoon_failover::{Record, Report, Server, Status};

use crate::world::Node;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Rule {
    RecordChangesByCompareAndSwap,
    ReportsCountInTheirEpoch,
    OlderRecordsAreIgnored,
    WaitingOnlyEndsWithANewerLink,
    SettingIsActiveBeforeTheMark,
    NoOtherSenderIsSynchronous,
    StandbyReachesTheMark,
    StandbyFlushesBeforeItReplies,
    LinksHaveTheirOwnNames,
    ServersStartReadOnly,
    OnlyTheNamedRunIsPromoted,
    OnlyTheNamedRunFollows,
    DivergedCopyIsRebuilt,
    RebuildNeedsTheCurrentRecord,
    FloorIsChecked,
    PositionsAreCompared,
    RestoredRecordIsRecovered,
}

impl Rule {
    pub(crate) const ALL: [Self; 17] = [
        Self::RecordChangesByCompareAndSwap,
        Self::ReportsCountInTheirEpoch,
        Self::OlderRecordsAreIgnored,
        Self::WaitingOnlyEndsWithANewerLink,
        Self::SettingIsActiveBeforeTheMark,
        Self::NoOtherSenderIsSynchronous,
        Self::StandbyReachesTheMark,
        Self::StandbyFlushesBeforeItReplies,
        Self::LinksHaveTheirOwnNames,
        Self::ServersStartReadOnly,
        Self::OnlyTheNamedRunIsPromoted,
        Self::OnlyTheNamedRunFollows,
        Self::DivergedCopyIsRebuilt,
        Self::RebuildNeedsTheCurrentRecord,
        Self::FloorIsChecked,
        Self::PositionsAreCompared,
        Self::RestoredRecordIsRecovered,
    ];

    /// Hides from a node what this rule would make it react to.
    pub(crate) fn hide_from_node(self, node: Node, record: &Record<Node>, server: &mut Server) {
        let standby = record.standby.as_ref().filter(|standby| standby.node == node);
        match self {
            Self::OnlyTheNamedRunIsPromoted if record.primary.node == node => {
                server.run = record.primary.run.unwrap_or(server.run);
            }
            Self::OnlyTheNamedRunFollows => {
                server.run = standby.and_then(|standby| standby.run).unwrap_or(server.run);
            }
            Self::DivergedCopyIsRebuilt if standby.is_some() && server.copy.term != record.term => {
                server.copy = record.fork;
            }
            _ => {}
        }
    }

    /// Hides from the authority what this rule would make it react to.
    pub(crate) fn hide_from_authority(self, record: &mut Record<Node>, report: &mut Report) {
        match (self, &mut report.status) {
            (Self::ReportsCountInTheirEpoch, _) => report.epoch = record.epoch,
            (Self::FloorIsChecked, Status::Disconnected(_)) => record.floor = 0,
            (Self::PositionsAreCompared, Status::Disconnected(candidate)) => {
                candidate.copy.position = candidate.copy.position.min(record.floor);
            }
            _ => {}
        }
    }
}
