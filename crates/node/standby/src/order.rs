//! What the assignments say about a seat, and what its task has to do about that. Pure.

use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_agent_state::Assignments;
use pontoon_model::postgres_pair::{PASSWORD_KEY, PostgresPair, Record};
use pontoon_model::volumes::volume_name;
use pontoon_postgres_driver::Upstream;

use crate::files::Membership;
use crate::members::SeatId;

/// The node's seats, each with its pair.
pub(crate) fn seats<'a>(
    assignments: &'a Assignments,
    node: &'a str,
) -> impl Iterator<Item = (SeatId, &'a Arc<PostgresPair>)> {
    assignments.pairs.iter().filter_map(move |((namespace, _), pair)| {
        let service = pair.seat_of_node(node)?.service.clone();
        Some((SeatId { namespace: namespace.clone(), service }, pair))
    })
}

/// A seat's pair, as a manager has sent it. That manager may lag.
pub(crate) struct Order {
    pub pair: Arc<PostgresPair>,
    pub password: Option<String>,
    /// What the seat's file is at first.
    pub membership: Membership,
    /// The seat's claim and its volume, while a pod on the node uses them.
    pub claim: Option<(Arc<PersistentVolumeClaim>, Arc<PersistentVolume>)>,
}

impl Order {
    pub(crate) fn find(assignments: &Assignments, node: &str, id: &SeatId) -> Option<Self> {
        let (_, pair) = seats(assignments, node).find(|(seat, _)| seat == id)?;
        let secret = assignments.secrets.get(&(id.namespace.clone(), pair.spec.secret.clone()));
        let password = secret.and_then(|secret| secret.data.as_ref()?.get(PASSWORD_KEY));
        let seat = pair.seat_of_node(node)?;
        let claim = seat.claim.clone().and_then(|name| {
            let claim = assignments.claims.get(&(id.namespace.clone(), name))?;
            let volume =
                assignments.volumes.get(&(String::new(), volume_name(claim)?.to_owned()))?;
            Some((Arc::clone(claim), Arc::clone(volume)))
        });
        let membership = Membership {
            seat: id.clone(),
            volume: seat.volume.clone(),
            claim: seat.claim.clone(),
            port: pair.spec.port,
            pair: pair.metadata.name.clone()?,
            uid: pair.noted_uid()?.clone(),
            first_epoch: pair.founder().1,
            note: None,
            spec: pair.spec.clone(),
        };
        let password = password.and_then(|bytes| String::from_utf8(bytes.0.clone()).ok());
        Some(Self { pair: pair.clone(), password, membership, claim })
    }

    pub(crate) fn address_of(&self, node: &str) -> Option<IpAddr> {
        self.pair.status.reports.get(node)?.address
    }

    /// How another server reaches this record's primary.
    pub(crate) fn upstream(&self, record: &Record) -> Option<Upstream> {
        let address = self.address_of(&record.primary.node)?;
        Some(Upstream { address, port: self.pair.spec.port, password: self.password.clone()? })
    }

    /// The record that the node may adopt. That of a restored store may be outdated.
    pub(crate) fn trusted_record(&self) -> Option<&Record> {
        self.pair.active_record().filter(|_| self.pair.status.recovery.is_none())
    }
}

/// What a task has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    /// The seat has neither a pair nor a file.
    End,
    /// The file's pair seems to be deleted, or has formed again.
    Leave,
    /// The order is older than the file.
    Wait,
    /// The pair is being dissolved.
    Release,
    Join,
    /// The node has no record to act on yet.
    Found,
    Act,
}

pub(crate) fn duty(order: Option<&Order>, saved: Option<&Membership>) -> Duty {
    let Some(order) = order else {
        return if saved.is_some() { Duty::Leave } else { Duty::End };
    };
    let ordered = &order.membership;
    match saved {
        Some(saved) if saved.uid != ordered.uid => Duty::Leave,
        Some(saved) if saved.first_epoch < ordered.first_epoch => Duty::Leave,
        Some(saved) if saved.first_epoch > ordered.first_epoch => Duty::Wait,
        _ if order.pair.is_released() => Duty::Release,
        None => Duty::Join,
        Some(saved) if saved.note.is_none() && order.trusted_record().is_none() => Duty::Found,
        Some(_) => Duty::Act,
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::postgres_pair::{Dissolution, Stage};

    use super::*;
    use crate::files::tests::membership;

    fn order(change: impl FnOnce(&mut PostgresPair)) -> Order {
        let mut pair = PostgresPair::default();
        change(&mut pair);
        Order { pair: Arc::new(pair), password: None, membership: membership(), claim: None }
    }

    #[test]
    fn a_seat_follows_its_pair_from_the_first_record_to_the_release() {
        let joined = Membership { note: None, ..membership() };
        let record = membership().note.map(|note| note.record);
        let new = order(|_| {});
        assert_eq!(duty(Some(&new), None), Duty::Join);
        assert_eq!(duty(Some(&new), Some(&joined)), Duty::Found);
        assert_eq!(duty(Some(&new), Some(&membership())), Duty::Act, "the manager lags");

        let formed = order(|pair| pair.status.record = record.clone());
        assert_eq!(duty(Some(&formed), Some(&joined)), Duty::Act);
        let restored = order(|pair| {
            pair.status.record = record.clone();
            pair.status.recovery = Some("id".to_owned());
        });
        assert_eq!(duty(Some(&restored), Some(&joined)), Duty::Found);

        let dissolution = Dissolution { keep: "a".to_owned(), stage: Stage::Releasing };
        let released = order(|pair| pair.status.dissolution = Some(dissolution));
        assert_eq!(duty(Some(&released), Some(&membership())), Duty::Release);
        assert_eq!(duty(Some(&released), None), Duty::Release);
        assert_eq!(duty(None, None), Duty::End);
    }

    #[test]
    fn a_note_of_another_pair_is_never_acted_on() {
        let order = order(|_| {});
        let duty_with = |saved: Membership| duty(Some(&order), Some(&saved));
        assert_eq!(duty_with(Membership { uid: "other".to_owned(), ..membership() }), Duty::Leave);
        assert_eq!(duty_with(Membership { first_epoch: 4, ..membership() }), Duty::Leave);
        assert_eq!(duty_with(Membership { first_epoch: 6, ..membership() }), Duty::Wait);
        assert_eq!(duty(None, Some(&membership())), Duty::Leave);
    }
}
