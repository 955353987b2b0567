"""A handler for the mail server aiosmtpd: it requires a password, and delivers to the inbox."""

import base64
import email
import email.policy
from pathlib import Path
from typing import Any

from inbox import record


class Handler:
    def __init__(self, directory: str, user: str, password: str) -> None:
        self.directory, self.login = Path(directory), [user, password]

    @classmethod
    def from_cli(cls, _parser: object, *arguments: str) -> "Handler":
        return cls(*arguments)

    async def handle_AUTH(self, _server: Any, session: Any, _mail: Any, words: list[str]) -> str:
        """The server calls this only after STARTTLS."""
        session.authenticated = base64.b64decode(words[-1]).decode().split("\0")[1:] == self.login
        return "235 2.7.0 Accepted" if session.authenticated else "535 5.7.8 Wrong password"

    async def handle_RCPT(
        self, _server: Any, _session: Any, envelope: Any, address: str, _options: list[str]
    ) -> str:
        if address.startswith("gone@"):
            return "550 5.1.1 No such user"

        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server: Any, session: Any, envelope: Any) -> str:
        if not session.authenticated:
            return "530 5.7.0 Authentication required"

        mail = email.message_from_bytes(envelope.content, policy=email.policy.SMTP)
        is_complete = all(name in mail for name in ("Date", "From", "To", "Message-ID"))
        if mail.defects or not is_complete or mail.get_content_type() != "text/plain":
            record(self.directory, "email", refused=550, why=str(mail))
            return "550 5.6.0 Malformed message"

        record(self.directory, "email", title=str(mail["Subject"]), text=mail.get_content())
        return "250 OK"
