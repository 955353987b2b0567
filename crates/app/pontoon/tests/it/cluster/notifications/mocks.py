"""mocks.py DIRECTORY ADDRESS PORT NTFY: plays Slack, Discord, Telegram and webhooks over HTTPS.

They follow the services' documented formats and limits, and write to the inbox what a reader would
see. So does a subscriber of the real ntfy at the URL NTFY, and a receiver of the real Alertmanager.

A channel is down while DIRECTORY has the file CHANNEL.down. With CHANNEL.busy, a chat refuses its
next message as too fast.
"""

import html
import json
import math
import re
import ssl
import sys
import threading
import time
import urllib.request
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

from inbox import record

DIRECTORY, (ADDRESS, PORT, NTFY) = Path(sys.argv[1]), sys.argv[2:]
TOKEN, CHAT = "123456:the-token", "-1001234"
# Longer than a sender would wait anyway.
BUSY_SECONDS = 7

Json = dict[str, Any]


class Answer(Exception):
    def __init__(self, status: int, body: Json | str = "", retry_after: int = 0) -> None:
        self.status, self.body, self.retry_after = status, body, retry_after


class Shown(NamedTuple):
    """A message as its reader sees it, and whether it calls a whole channel."""

    title: str
    text: str
    pings: bool = False


def require(condition: object, refusal: Answer) -> None:
    if not condition:
        raise refusal


def without_markup(text: str) -> str:
    return re.sub(r"[*_~`]", "", text)


def slack_text(text: Json, limit: int) -> tuple[str, bool]:
    invalid = Answer(400, "invalid_blocks")
    option = {"plain_text": "emoji", "mrkdwn": "verbatim"}.get(text["type"])
    require(option and set(text) <= {"type", "text", option}, invalid)
    require(1 <= len(text["text"]) <= limit, invalid)
    if text["type"] == "plain_text":
        return html.unescape(text["text"]), False

    shown = re.sub(r"<(?:[^|>]*\|)?([^>]*)>", r"\1", text["text"])
    return html.unescape(without_markup(shown)), "<!" in text["text"]


def slack(body: Json) -> Shown:
    """An incoming webhook, with the blocks `header` and `section`."""
    fallback, blocks, invalid = body.get("text", ""), body.get("blocks"), "invalid_blocks"
    require(fallback or blocks, Answer(400, "no_text"))
    blocks = blocks or [{"type": "section", "text": {"type": "mrkdwn", "text": fallback}}]
    require(len(blocks) <= 50, Answer(400, invalid))

    texts = []
    for block in blocks:
        is_header = block["type"] == "header" and block["text"]["type"] == "plain_text"
        require(is_header or block["type"] == "section", Answer(400, invalid))
        texts.append(slack_text(block["text"], 150 if is_header else 3000))
    title, *rest = (text for text, _ in texts)
    return Shown(title, "\n".join(rest), "<!" in fallback or any(pings for _, pings in texts))


def discord(body: Json) -> Shown:
    """Execute Webhook, without embeds and files."""
    content, invalid = body.get("content", ""), {"code": 50035, "message": "Invalid Form Body"}
    require(content, Answer(400, {"code": 50006, "message": "Cannot send an empty message"}))
    require(len(content) <= 2000, Answer(400, invalid))
    # A webhook may suppress embeds and notifications.
    require(body.get("flags", 0) & ~(1 << 2 | 1 << 12) == 0, Answer(400, invalid))
    mentions = body.get("allowed_mentions", {"parse": ["everyone"]}).get("parse", [])
    require(set(mentions) <= {"everyone", "roles", "users"}, Answer(400, invalid))

    shown = re.sub(r"\\([^\w\s]|_)|[*_~`|]", lambda match: match[1] or "", content)
    title, _, text = shown.partition("\n")
    return Shown(title, text, "everyone" in mentions and bool(re.search("@everyone|@here", shown)))


def telegram_error(status: int, description: str, **more: object) -> Answer:
    return Answer(status, {"ok": False, "error_code": status, "description": description, **more})


def telegram(body: Json) -> Shown:
    """sendMessage. Entities count in units of UTF-16."""
    text = body.get("text", "")
    units = text.encode("utf-16-le")
    require(str(body.get("chat_id")) == CHAT, telegram_error(400, "Bad Request: chat not found"))
    require(text.strip(), telegram_error(400, "Bad Request: message text is empty"))
    require(len(units) <= 2 * 4096, telegram_error(400, "Bad Request: message is too long"))

    outside_code = bytearray(units)
    for entity in body.get("entities", []):
        start, end = 2 * entity["offset"], 2 * (entity["offset"] + entity["length"])
        is_known = entity["type"] in ("bold", "italic", "code", "pre", "url", "text_link")
        invalid = telegram_error(400, "Bad Request: can't parse entities")
        require(is_known and 0 <= start < end <= len(units), invalid)
        if entity["type"] in ("code", "pre"):
            outside_code[start:end] = bytes(end - start)

    title, _, rest = (without_markup(text) if "parse_mode" in body else text).partition("\n")
    return Shown(title, rest, bool(re.search(r"\B@\w{5}", outside_code.decode("utf-16-le"))))


class Chat(NamedTuple):
    name: str
    read: Callable[[Json], Shown]
    # So many messages in so many seconds.
    limits: list[tuple[int, int]]
    accepted: Answer
    malformed: Answer
    too_fast: Callable[[float], Answer]


SLACK = Chat(
    "slack",
    slack,
    [(1, 1)],
    Answer(200, "ok"),
    Answer(400, "invalid_payload"),
    lambda wait: Answer(429, "rate_limited", math.ceil(wait)),
)
DISCORD = Chat(
    "discord",
    discord,
    [(5, 2), (30, 60)],
    Answer(200, {"id": "1", "channel_id": "2"}),
    Answer(400, {"code": 50109, "message": "The request body contains invalid JSON."}),
    lambda wait: Answer(
        429,
        {"message": "You are being rate limited.", "retry_after": wait, "global": False},
        math.ceil(wait),
    ),
)
TELEGRAM = Chat(
    "telegram",
    telegram,
    [(1, 1), (20, 60)],
    Answer(200, {"ok": True, "result": {"message_id": 1}}),
    telegram_error(400, "Bad Request: message text is empty"),
    lambda wait: telegram_error(
        429,
        f"Too Many Requests: retry after {math.ceil(wait)}",
        parameters={"retry_after": math.ceil(wait)},
    ),
)
CHATS = {
    "/services/T0/B0/secret": SLACK,
    "/api/webhooks/1/secret": DISCORD,
    f"/bot{TOKEN}/sendMessage": TELEGRAM,
}
sent: dict[str, list[float]] = {chat.name: [] for chat in CHATS.values()}
busy_until = dict.fromkeys(sent, 0.0)


def post_to_chat(chat: Chat, content: bytes) -> Answer:
    now, times, busy = time.monotonic(), sent[chat.name], DIRECTORY / f"{chat.name}.busy"
    if busy.exists():
        busy.unlink()
        busy_until[chat.name] = now + BUSY_SECONDS
    ends = [times[-count] + seconds for count, seconds in chat.limits if len(times) >= count]
    wait = max([busy_until[chat.name], *ends]) - now
    require(wait <= 0, chat.too_fast(wait))

    try:
        shown = chat.read(json.loads(content))
    except (ValueError, LookupError, TypeError, AttributeError):
        raise chat.malformed from None
    times.append(now)
    record(DIRECTORY, chat.name, **shown._asdict())
    return chat.accepted


def post_alerts(notification: Json) -> None:
    for alert in notification["alerts"]:
        is_over, texts = alert["status"] == "resolved", alert["annotations"]
        # The alert of a test ends by itself.
        if not (is_over and alert["labels"]["severity"] == "info"):
            title = ("Resolved: " if is_over else "") + texts["summary"]
            record(DIRECTORY, "alertmanager", title=title, text=texts["description"])


class Services(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        record(DIRECTORY, self.path.strip("/"), title="", text="")
        self.answer(Answer(200))

    def do_POST(self) -> None:
        content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path = self.path.partition("?")[0]
        channel = CHATS[path].name if path in CHATS else path.rpartition("/")[2]
        try:
            self.answer(self.take(path, channel, content))
        except Answer as refusal:
            record(DIRECTORY, channel, refused=refusal.status, why=refusal.body)
            self.answer(refusal)

    def take(self, path: str, channel: str, content: bytes) -> Answer:
        require(not (DIRECTORY / f"{channel}.down").exists(), Answer(503))
        require(self.headers.get_content_type() == "application/json", Answer(400))
        if path in CHATS:
            return post_to_chat(CHATS[path], content)

        body = json.loads(content)
        if path == "/alerts":
            post_alerts(body)
        else:
            require(path.startswith("/hooks/"), Answer(404))
            require(self.headers.get("Authorization") == f"Bearer {TOKEN}", Answer(401))
            record(DIRECTORY, channel, title=body["title"], text=body["text"], body=body)
        return Answer(204)

    def answer(self, answer: Answer) -> None:
        is_text = isinstance(answer.body, str)
        content = (str(answer.body) if is_text else json.dumps(answer.body)).encode()
        self.send_response(answer.status)
        self.send_header("Content-Type", "text/plain" if is_text else "application/json")
        self.send_header("Content-Length", str(len(content)))
        if answer.retry_after:
            self.send_header("Retry-After", str(answer.retry_after))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, format: str, *args: object) -> None:
        """Nobody reads the log, whose pipe would fill."""


def subscribe() -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"{NTFY}/json?since=all") as events:
        for event in map(json.loads, events):
            if event["event"] == "message":
                record(DIRECTORY, "ntfy", title=event["title"], text=event["message"])


threading.Thread(target=subscribe, daemon=True).start()
server = ThreadingHTTPServer((ADDRESS, int(PORT)), Services)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(DIRECTORY / "server.pem", DIRECTORY / "key.pem")
# A client that dies in its handshake must not hold up the others.
server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
