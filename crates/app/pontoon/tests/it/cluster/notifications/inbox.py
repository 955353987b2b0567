"""The file with a line of JSON for each thing that a receiver has got or refused."""

import json
from pathlib import Path


def record(directory: Path, channel: str, **fields: object) -> None:
    # Several processes append to it, so a line is a single write.
    with (directory / "inbox").open("ab", buffering=0) as inbox:
        inbox.write(json.dumps({"channel": channel, **fields}).encode() + b"\n")
