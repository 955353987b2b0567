//! A client of the dashboard's port, which is curl.

use std::process::Command;

use serde_json::{Value, json};

use crate::harness::require;
use crate::terminal::Background;
use crate::world::{CURL_FOR_REFUSAL, World, run, text};

/// A response. The code is 0 if there was none.
#[derive(Debug)]
pub(super) struct Reply {
    pub code: u16,
    /// The status line and the headers.
    pub head: String,
    pub body: String,
}

impl Reply {
    pub(super) fn parse(output: &str) -> Self {
        let (head, body) = output.split_once("\r\n\r\n").unwrap_or((output, ""));
        let code = head.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or(0);
        Self { code, head: head.to_owned(), body: body.to_owned() }
    }

    /// The value of a header; empty if there is none.
    pub(super) fn header(&self, name: &str) -> &str {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }

    #[track_caller]
    pub(super) fn assert_refused(&self, code: u16, reason: &str) {
        assert!(self.code == code && self.body.contains(reason), "{code} {reason}: {self:?}");
    }
}

/// What a browser has of the dashboard at one origin.
#[derive(Clone, Default)]
pub(super) struct Tab {
    pub origin: String,
    /// Options of curl for each request.
    pub options: Vec<String>,
    pub cookie: String,
    pub key: String,
}

impl Tab {
    /// A tab without a session.
    pub(super) fn at(world: &World, manager: &str) -> Self {
        Self::default().moved_to(world, manager)
    }

    /// A tab that has opened a link of `pontoon ui` with these options.
    pub(super) fn signed_in(world: &World, manager: &str, options: &[&str]) -> Self {
        let mut tab = Self::at(world, manager);
        let reply = tab.sign_in(&link(world, manager, options));
        assert_eq!(reply.code, 200, "{reply:?}");
        tab
    }

    pub(super) fn moved_to(&self, world: &World, manager: &str) -> Self {
        Self { origin: format!("https://{}:6444", world.address(manager)), ..self.clone() }
    }

    /// Sends the secret of a link to this tab's origin.
    pub(super) fn sign_in(&mut self, link: &str) -> Reply {
        self.begin_session(&json!({"once": link.split_once("/ui/#once=").unwrap().1}))
    }

    pub(super) fn begin_session(&mut self, body: &Value) -> Reply {
        let reply = self.send("POST", "/ui/session", &[CURL_FOR_REFUSAL, "-d", &body.to_string()]);
        if reply.code == 200 {
            self.cookie = reply.header("set-cookie").split(';').next().unwrap().to_owned();
            self.key = text(&reply.json()["key"]);
        }
        reply
    }

    pub(super) fn get(&self, path: &str) -> Reply {
        self.send("GET", path, &[])
    }

    pub(super) fn send(&self, method: &str, path: &str, options: &[&str]) -> Reply {
        let mut curl = self.curl(path);
        curl.args(["-X", method, "-H", &format!("X-Pontoon-Key: {}", self.key)]).args(options);
        Reply::parse(&run(curl).out)
    }

    /// Starts a watch, and waits for its first event.
    pub(super) fn watch(&self) -> Background {
        let mut curl = self.curl("/api/v1/namespaces/default/pods?watch=1&resourceVersion=0");
        let watch = Background::spawn(curl.args(["-H", &format!("X-Pontoon-Key: {}", self.key)]));
        while !watch.out.next_line().expect("the watch has an event").contains("ADDED") {}
        watch
    }

    /// The first line of `/ui/live`, or its refusal.
    pub(super) fn first_line(&self, request: &Value) -> Option<String> {
        let mut curl = self.curl("/ui/live");
        curl.args(["-H", &format!("X-Pontoon-Key: {}", self.key), "-d", &request.to_string()]);
        let stream = Background::spawn(&mut curl);
        std::iter::from_fn(|| stream.out.next_line()).find(|line| line.starts_with('{'))
    }

    /// Opens a WebSocket as a browser does. Returns the head of the response, too.
    pub(super) fn web_socket(&self, path: &str) -> (Background, Reply) {
        let mut curl = self.curl(path);
        for header in [
            "Connection: Upgrade",
            "Upgrade: websocket",
            "Sec-WebSocket-Version: 13",
            "Sec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg==",
            &format!("Sec-WebSocket-Protocol: pontoon.key.{}, v5.channel.k8s.io", self.key),
            &format!("Origin: {}", self.origin),
        ] {
            curl.args(["-H", header]);
        }
        let socket = Background::spawn(curl.arg("--http1.1"));
        let head = std::iter::from_fn(|| socket.out.next_line().filter(|line| line != "\r"));
        let reply = Reply::parse(&head.collect::<Vec<_>>().join("\n"));
        (socket, reply)
    }

    fn curl(&self, path: &str) -> Command {
        let mut curl = Command::new(require("curl"));
        curl.args(["-sikN", "--noproxy", "*", "--path-as-is", "--connect-timeout", "10"]);
        curl.args(["-H", &format!("Cookie: {}", self.cookie)]).args(&self.options);
        curl.arg(format!("{}{path}", self.origin));
        curl
    }
}

/// The link of `pontoon ui` with these options.
pub(super) fn link(world: &World, manager: &str, options: &[&str]) -> String {
    text(&world.json(manager, &[&["ui"], options].concat())["url"])
}
