//! Tests of the requests, against each service's documented limits and markup.

use proptest::prelude::{prop_assert, prop_assert_eq, proptest};

use super::*;
use crate::channel::tests::parse;
use crate::message::tests::{incident, message};
use crate::tracker::tests::at;

fn sent(channel: &str, message: &Message) -> (String, Value) {
    let (path, body) = request(&parse(channel).unwrap(), message, at(10));
    (path, body.unwrap_or_default())
}

#[test]
fn each_service_gets_its_path() {
    let message = message(&[incident(1, "shop/cart", "Why")], 1, None);
    for (channel, path) in [
        ("type=webhook url=https://a.test", "/"),
        ("type=heartbeat url=https://a.test/ping/1?up", "/ping/1?up"),
        ("type=discord url=https://a.test/api/webhooks/1/t", "/api/webhooks/1/t?wait=true"),
        ("type=discord url=https://a.test/t?thread_id=2", "/t?thread_id=2&wait=true"),
        ("type=telegram to=-1 token=1:a", "/bot1:a/sendMessage"),
        ("type=ntfy url=https://a.test/alerts", "/"),
        ("type=ntfy url=https://a.test/ntfy/alerts/?auth=x", "/ntfy/?auth=x"),
        ("type=alertmanager url=http://a.test:9093", "/api/v2/alerts"),
        ("type=alertmanager url=http://a.test/am/api/v2/alerts", "/am/api/v2/alerts"),
    ] {
        assert_eq!(sent(channel, &message).0, path, "{channel}");
    }
}

#[test]
fn markup_stays_text() {
    let cause = "<!channel> @everyone [a](https://b.test) `c`\n# d\u{202e}";
    let message = message(&[incident(1, "shop/cart", cause)], 1, None);
    let first_line =
        |text: &Value, line| text.as_str().unwrap().lines().nth(line).unwrap().to_owned();

    let slack = sent("type=slack url=https://a.test", &message).1;
    assert_eq!(slack["blocks"][1]["text"]["type"], "plain_text");
    assert_eq!(
        first_line(&slack["blocks"][1]["text"]["text"], 0),
        "&lt;!channel&gt; @everyone [a](https://b.test) `c` # d ."
    );

    let discord = sent("type=discord url=https://a.test", &message).1;
    assert_eq!(discord["allowed_mentions"], json!({"parse": []}));
    assert_eq!(
        first_line(&discord["content"], 1),
        r"\<!channel\> \@everyone \[a\]\(https\://b\.test\) \`c\` \# d \."
    );
}

#[test]
fn an_alert_keeps_its_labels_until_it_ends() {
    let channel = "type=alertmanager url=http://a.test";
    let [mut open, mut ended] = ["Why", "Another cause"].map(|why| incident(1, "shop/cart", why));
    open.problem.severity = Severity::Warning;
    (ended.problem.severity, ended.is_escalated) = (Severity::Failing, true);
    ended.ended = Some(at(8));

    let [open, ended] = [open, ended].map(|it| sent(channel, &message(&[it], 1, None)).1[0].take());
    assert_eq!(open["labels"], ended["labels"]);
    assert_eq!([&open["endsAt"], &ended["endsAt"]], [&json!(at(910)), &json!(at(8))]);
}

proptest! {
    #[test]
    fn no_text_is_beyond_a_limit(piece in "[a<&*\"😀ü]{1,3}", times in 0..400_usize, count in 1..14_u64) {
        let name = format!("shop/{}", "n".repeat(253));
        let all = Vec::from_iter((1..=count).map(|id| incident(id, &name, &piece.repeat(times))));
        let message = message(&all, all.len(), None);
        let size = |text: &Value| units(text.as_str().unwrap());

        let slack = sent("type=slack url=https://a.test", &message).1;
        prop_assert!(size(&slack["blocks"][0]["text"]["text"]) <= 150);
        prop_assert!(size(&slack["blocks"][1]["text"]["text"]) <= 3_000);
        prop_assert!(size(&sent("type=discord url=https://a.test", &message).1["content"]) <= 2_000);

        let ntfy = sent("type=ntfy url=https://a.test/t", &message).1;
        prop_assert!(ntfy["message"].as_str().unwrap().len() <= 4_096 && ntfy.to_string().len() <= 8_192);

        let telegram = sent("type=telegram to=1 token=t", &message).1;
        let (code, link) = (&telegram["entities"][1], units(message.link.as_ref().unwrap()));
        let end = code["offset"].as_u64().unwrap() + code["length"].as_u64().unwrap();
        prop_assert!(size(&telegram["text"]) <= 4_096);
        prop_assert_eq!(end as usize + 1 + link, size(&telegram["text"]));
    }
}
