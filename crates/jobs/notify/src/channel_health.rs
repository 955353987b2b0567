//! What is wrong with the channels themselves. Any manager reads that from the stored outboxes.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use pontoon_cache::Key;
use pontoon_diagnosis::cause::ChannelCause;
use pontoon_diagnosis::{Cause, Finding, Show, State};
use pontoon_manager::view::View;
use pontoon_model::resource::SECRETS;
use pontoon_store::{Read, Store};

use crate::channel::StoredChannel;
use crate::outbox::Outbox;
use crate::records::Records;

/// A channel that fails for this long is a problem.
const FAILURE_GRACE: SignedDuration = SignedDuration::from_mins(5);

/// The findings by the Secrets of their channels.
pub async fn channel_findings(store: &Store, view: &View) -> BTreeMap<Key, Vec<Finding>> {
    let outboxes = Records::new(store).outboxes(Read::Local).await.unwrap_or_default();
    let outboxes = BTreeMap::from_iter(outboxes.iter().map(|outbox| (&outbox.uid, outbox)));
    let secrets = StoredChannel::secrets(&view.read());

    let mut all = BTreeMap::new();
    for stored in StoredChannel::read_all(&secrets) {
        let found = findings(&stored, outboxes.get(&stored.uid).copied(), Timestamp::now());
        if !found.is_empty() {
            all.insert(Key::new(SECRETS, Some(&stored.namespace), &stored.secret_name()), found);
        }
    }
    all
}

fn findings(stored: &StoredChannel, outbox: Option<&Outbox>, now: Timestamp) -> Vec<Finding> {
    let finding = |cause| {
        Finding::new(State::Warning, Show::Yaml, Cause::Channel(stored.name.clone(), cause))
    };
    let (channel, outbox) = match (&stored.channel, outbox) {
        (Err(why), _) => return vec![finding(ChannelCause::Invalid(why.clone()))],
        (Ok(_), None) => return Vec::new(),
        (Ok(channel), Some(outbox)) => (channel, outbox),
    };

    let lasting =
        outbox.failure.iter().filter(|failure| now.duration_since(failure.since) >= FAILURE_GRACE);
    let failures = lasting.map(|failure| {
        let since = Some(failure.since.as_second());
        finding(ChannelCause::NotDelivering(failure.message.clone())).since(since)
    });
    let refusal = channel.describe_refusals(&outbox.refused).map(ChannelCause::Refused);
    failures.chain(refusal.map(finding)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channel::tests::parse;
    use crate::tracker::tests::at;

    fn sentences(to: &str, outbox: &Outbox, second: i64) -> Vec<String> {
        let [namespace, name, uid] = ["shop", "ops", "u"].map(str::to_owned);
        let channel = parse(&format!("type=email url=smtp://a to={to}"));
        let stored = StoredChannel { namespace, name, uid, channel };
        let all = findings(&stored, Some(outbox), at(second));
        all.iter().map(|finding| finding.cause.sentence()).collect()
    }

    #[test]
    fn a_refused_recipient_is_a_problem_until_it_is_removed() {
        let mut outbox = Outbox::default();
        outbox.refused.insert("bob@x.test".to_owned(), "550".to_owned());

        let expected = ["The mail server rejected bob@x.test (550)"];
        assert_eq!(sentences("ann@x.test,bob@x.test", &outbox, 0), expected);
        assert_eq!(sentences("ann@x.test,jimbob@x.test", &outbox, 0), [""; 0]);
    }

    #[test]
    fn a_failure_is_a_problem_after_five_minutes() {
        let mut outbox = Outbox::default();
        outbox.record_failure("no answer".to_owned(), at(0));

        assert_eq!(sentences("ann@x.test", &outbox, 299), [""; 0]);
        assert_eq!(
            sentences("ann@x.test", &outbox, 300),
            ["Alerts are not being delivered: no answer"]
        );
    }
}
