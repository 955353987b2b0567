"""Seeded Dockerfiles with their contexts: random but valid mixes of BuildKit's features."""

import io
import random
import re
import tarfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Literal, TypeVar

KEPT = "keep.md"
T = TypeVar("T")

BASE = "builds-base:1"
#: The modification time of all files in contexts and archives.
MTIME = 1_500_000_000
CHOICES = re.compile(r"\{\{(?!\{)(.*?)\}\}")


@dataclass(frozen=True)
class Entry:
    """A file of a context or an archive. The data of a link is its target."""

    name: str
    data: bytes = b""
    mode: int = 0o644
    type: bytes = tarfile.REGTYPE
    owner: int = 0


def text(name: str, mode: int = 0o644, owner: int = 0) -> Entry:
    return Entry(name, f"This is {name}.\n".encode(), mode, owner=owner)


def directory(name: str, mode: int = 0o755, owner: int = 0) -> Entry:
    return Entry(name, b"", mode, tarfile.DIRTYPE, owner)


def symlink(name: str, target: str) -> Entry:
    return Entry(name, target.encode(), 0o777, tarfile.SYMTYPE)


def pack(entries: Sequence[Entry], mode: Literal["w", "w:gz", "w:bz2", "w:xz"] = "w") -> bytes:
    packed = io.BytesIO()
    # Compressed with gzip, it begins with a global header, like the archives of `git archive`.
    headers = {"comment": "a commit"} if mode == "w:gz" else {}
    with tarfile.open(fileobj=packed, mode=mode, pax_headers=headers) as archive:
        for entry in entries:
            info = tarfile.TarInfo(entry.name)
            info.type, info.mode, info.mtime = entry.type, entry.mode, MTIME
            info.uid = info.gid = entry.owner
            if info.issym() or info.islnk():
                info.linkname = entry.data.decode()
            else:
                info.size = len(entry.data)
            archive.addfile(info, io.BytesIO(entry.data))
    return packed.getvalue()


RELEASE = [
    directory("pkg", 0o750, 12),
    text("pkg/run", 0o4755, 12),
    Entry("pkg/twin", b"pkg/run", 0o4755, tarfile.LNKTYPE, 12),
    symlink("pkg/current", "run"),
    directory("pkg/spool", 0o1777),
    text("./NOTICE", 0o444, 34),
]
ARCHIVES = [
    Entry("dist/a.tar", pack(RELEASE)),
    Entry("dist/b.tar.gz", pack(RELEASE, "w:gz")),
    Entry("dist/c.tar.bz2", pack(RELEASE[:4], "w:bz2")),
    # Archives are known by their content, whatever their names are. A long name needs an
    # extended header.
    Entry("dist/d.bin", pack([text("long" * 30, 0o600, 5)], "w:xz")),
]
CONTEXT = [
    *(directory(name) for name in ["dist", "docs", "src", "src/lib", "src/lib/deep"]),
    directory("conf", 0o750, 501),
    directory("src/empty", 0o700),
    *(text(name) for name in ["README.md", "app.json", "app-lock.json", ".env", "a b.txt"]),
    *(text(f"docs/{name}") for name in ["guide.md", KEPT, "ü.txt"]),
    text("debug.log"),
    *(text(name, 0o664, 501) for name in ["src/main.c", "src/lib/a.c", "src/lib/deep/b.h"]),
    text("src/lib/trace.log"),
    text("conf/site.ini", 0o600, 501),
    text("start.sh", 0o755),
    text("dist/not.tar.gz"),
    Entry("src/blank"),
    symlink("src/to-main", "main.c"),
    symlink("src/lib/dangling", "/no/such/file"),
    symlink("latest", "src/lib"),
    symlink("readme", "README.md"),
    *ARCHIVES,
]
#: None of these hides a file that a step names.
IGNORED = [
    "*.log",
    "**/*.log",
    "# a comment\n/.env",
    f"docs/*.md\n!docs/{KEPT}",
    "docs\n!docs/k*",
    "src/*/deep",
    "src/lib/deep/\n!src/lib/deep/b.h",
    "./src/../src/empty",
    "Dockerfile\n.dockerignore",
    "  src/bl?nk  ",
    "app-[k-m]ock.json",
]

#: A step is a template. `@` becomes a number that is unique in the Dockerfile, and `{{a|b}}` one
#: of its choices. Each begins and ends as root, so that any can follow any other.
OWNER = "{{||--chown=app |--chown=app:staff |--chown=7 |--chown=7:8 |--chown=root:staff }}"
MODE = "{{|||--chmod=640 |--chmod=0755 |--chmod=2750 }}"
TARGET = "{{/c@/|c@/|./c@/in/|/srv/c@/|/home/app/c@/|/var/run/c@/|/shared/c@/}}"
FILE_STEPS = [
    f"COPY {OWNER}{MODE}" + "{{src|src/|./src/lib|conf|latest|.}} " + TARGET,
    f"COPY {OWNER}{MODE}" + "{{start.sh|readme|conf/site.ini|/app.json}} {{/f@|f@|/n@/f|/srv|.}}",
    f"COPY {OWNER}" + "{{*.json|app*.json none*|src/*|src/l?b/*.c|*/*.[ch]|s* conf}} " + TARGET,
    f'COPY {MODE}["a b.txt", "start.sh", "/with space@/"]',
    "COPY --link {{|--chown=7:8 }}" + MODE + "{{src|start.sh|*.json}} {{/l@/|/l@/in/|l@/}}",
    "COPY --chmod={{u+x|go-r|a=rX,u+w}} {{src|start.sh}} /m@/",
    "COPY dist/{{a.tar|b.tar.gz}} /packed@/",
    f"COPY {OWNER}{MODE}" + "<<{{EOF|\"EOF\"|-EOF}} /h@/note\n\t$VERSION ${NONE:-'x'} \\$A\nEOF",
    "COPY <<one.txt <<two.txt " + TARGET + "\n1\none.txt\n2 $MODE\ntwo.txt",
    f"ADD {OWNER}" + "dist/{{a.tar|b.tar.gz|c.tar.bz2|d.bin|not.tar.gz}} {{/x@|/x@/|x@/in/|/srv}}",
    f"ADD {MODE}" + "{{dist/*.gz|src README.md|dist}} /a@/",
    "WORKDIR {{/w@|w@/sub|/srv|/home/app/w@|/w@/$VERSION/|/var/run/w@}}",
    "USER {{app|app:staff|4321}}\nWORKDIR /u@/own\nCOPY start.sh .\nUSER root",
]
RUN_STEPS = [
    "RUN env | grep -v -e ^HOSTNAME= -e ^SHLVL= | sort > /env@",
    "USER {{app|1000|app:staff|4321:9}}\nRUN (id; echo $HOME; umask; pwd) > /tmp/id@\nUSER 0",
    'RUN ["/bin/sh", "-c", "echo \\"$0\\" > exec@", "$VERSION"]',
    "RUN echo one \\\n# a comment\n\n  two > /joined@",
    "RUN <<{{EOF|-EOF|'EOF'}}\n\tmkdir /r@\n\techo \"$VERSION\" > /r@/version\nEOF",
    'RUN <<EOF\n#!/bin/awk -f\nBEGIN { print 6 * 7 > "/awk@" }\nEOF',
    "RUN cat <<A > /a@.txt && cat <<'B' > /b@.txt\n$MODE\nA\n$MODE\nB",
    "RUN rm -rf {{/srv/old/one|/srv/old/*|/etc/motd}}",
    "RUN rm -rf /srv/old && mkdir -m 711 /srv/old && echo @ > /srv/old/new",
    "RUN rm -rf /opt/thing && {{echo @ >|mkdir|ln -s /srv}} /opt/thing",
    "RUN mkdir /k@ && cd /k@ && echo @ > a && ln a b && ln -s a c && mkfifo d && chmod 6711 a",
    "RUN chown {{app|7:8}} /etc/issue /opt && chmod {{700|1775}} /opt",
    "RUN mv /opt/tree /opt/tree@ && cp -a /opt/tree@ /opt/tree",
    "RUN --mount=type=cache,id=c@,target={{/cache@|/root/.cache/c@|cache@}}"
    "{{|,sharing=locked|,uid=7,gid=8,mode=0700}} "
    "stat -c '%a %u %g' $(awk '/(cache|c)@ / { print $2 }' /proc/mounts) > /stat@",
    "RUN --mount=type=cache,id=kept@,target=/a echo @ > /a/f\n"
    "RUN --mount=type=cache,id=kept@,target=/b cp /b/f /kept@",
    "RUN --mount={{type=bind,|}}{{|source=src,|source=conf,}}target=/mnt/b@ "
    "find /mnt/b@ -mindepth 1 -exec stat -c '%n %a %u' {} + | sort > /seen@",
    "RUN --mount=type=bind,source=app.json,target=bound@.json cp bound@.json /bound@",
    "RUN --mount=source=src,target=/rw@,rw echo more >> /rw@/main.c && cp /rw@/main.c /changed@",
    "RUN --mount=type=tmpfs,target=/t@ touch /t@/gone && ls /t@ > /tmpfs@",
    "RUN --mount=type=secret,id=absent test -e /run/secrets/absent || touch /no-secret@",
    "RUN --network=none ls /sys/class/net | grep -c ^eth > /links@ || true",
    'SHELL ["/bin/sh", "-e{{x|f}}c"]\nRUN echo $- > /options@',
]
SETTING_STEPS = [
    "ENV {{A=1 B=$A|A one  two|A=\"x  y\" C='$A'|A=a\\ b|PATH=/opt/bin:$PATH|EMPTY=}}",
    "ENV V@=${{{NONE:-x|MODE:+y|EMPTY-z|VERSION%.*|VERSION##*.|VERSION/./_}}} W@=\\$A",
    "ARG {{MODE|VERSION|MODE=own|GIVEN|GIVEN=default|A=argument|X@=$VERSION Y@}}",
    "ARG TARGETOS\nLABEL os@=$TARGETOS",
    'LABEL {{a=b|a="$MODE c" "d e"=f|inherited=changed|version $VERSION}}',
    "EXPOSE {{80|53/udp 53/TCP|7000-7002|${PORT:-8080} 81}}",
    'VOLUME {{/v@|["/v@", "/v@ b"]|/v@/$MODE /w@}}',
    "VOLUME /data@\nRUN mkdir -p /data@ && echo @ > /data@/f",
    'CMD {{["a", "$B"]|echo "$A"  b|[]|[not json]}}',
    'ENTRYPOINT {{["/start"]|exec start $A|[]}}',
    'HEALTHCHECK {{NONE|CMD true|--interval=1m3s --retries=2 CMD ["ok"]|--timeout=2s CMD a  b}}',
    "HEALTHCHECK --start-period=5s --start-interval=500ms CMD true",
    "STOPSIGNAL {{SIGQUIT|9}}",
    "MAINTAINER Someone <someone.example.org>",
    "ONBUILD {{ENV TRIGGERED=$VERSION|COPY start.sh /triggered@/|RUN pwd > /triggered@}}",
]
#: `%` becomes an earlier stage. Each stage has `/out`.
STAGE_STEPS = [
    f"COPY --from=% {OWNER}{MODE}" + "{{/out|out/*|/out/file|/out/link|/srv}} " + TARGET,
    "COPY --link --from=% /out /linked@",
    "COPY --from=% {{/out|/srv|/home}} /",
    "RUN --mount=from=%,source=/out,target=/in cp -a /in /mounted@",
    f"COPY --from={BASE} /etc/passwd /opt/tree /image@/",
]
OUT = (
    "RUN mkdir -p /out/d@ && cd /out && echo @ > file && ln -f file hard && ln -sf file link"
    " && chown 7:8 file d@ && chmod 2770 d@"
)


@dataclass
class Case:
    name: str
    dockerfile: str = ""
    dockerignore: str = ""
    options: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        ignored = f"--- .dockerignore\n{self.dockerignore}" if self.dockerignore else ""
        return f"--- docker build {' '.join(self.options)}\n{self.dockerfile}{ignored}"


class Generator:
    """Deals steps from shuffled decks, so that each is used before any is repeated."""

    def __init__(self, seed: int) -> None:
        # Python promises the same numbers in all versions only for `random()`.
        self.random = random.Random(seed).random
        self.decks: dict[tuple[str, ...], list[str]] = {}
        self.number = 0

    def choose(self, choices: Sequence[T]) -> T:
        return choices[int(self.random() * len(choices))]

    def deal(self, cards: Sequence[str]) -> str:
        deck = self.decks.setdefault(tuple(cards), [])
        if not deck:
            deck.extend(sorted(cards, key=lambda _: self.random()))
        return deck.pop()

    def expand(self, template: str) -> str:
        self.number += 1
        template = CHOICES.sub(lambda found: self.deal(found[1].split("|")), template)
        return template.replace("@", str(self.number))

    def stage(self, index: int) -> list[str]:
        # No stage has two children: BuildKit would give each the other's labels, ports and volumes.
        parent = self.choose(["$BASE", BASE, *[f"stage{index - 1}"] * (2 if index else 0)])
        decks = [FILE_STEPS] * 3 + [RUN_STEPS] * 2 + [SETTING_STEPS] * 3
        steps = [self.expand(self.deal(deck)) for deck in decks]
        for earlier in range(index):
            step = self.expand(self.deal(STAGE_STEPS))
            name = self.choose([f"stage{earlier}", f"STAGE{earlier}"])
            steps.append(step.replace("from=%", f"from={name}"))
        steps.sort(key=lambda _: self.random())
        return [f"FROM {parent} AS stage{index}", "ARG VERSION", *steps]

    def case(self, name: str) -> Case:
        stages = int(self.deal(["1", "1", "2", "2", "3"]))
        lines = [f"ARG BASE={BASE}", "ARG VERSION=1.2.3 MODE=global"]
        for index in range(stages):
            lines += self.stage(index)
            if index < stages - 1:
                lines.append(self.expand(OUT))
        lines.append(self.expand("{{||USER app|USER 7:8}}"))
        options = self.deal(["", "--build-arg=VERSION=4.5", "--build-arg=GIVEN=yes --label=a=z"])
        if self.deal(["target", "", "", ""]):
            lines += [f"FROM {BASE}", "RUN false"]
            options += f" --target=stage{stages - 1}"
        ignored = "".join(self.deal(IGNORED) + "\n" for _ in range(self.choose([0, 2, 3])))
        return Case(name, "\n".join(lines).rstrip() + "\n", ignored, options.split())


def generate(seed: int, count: int) -> list[Case]:
    generator = Generator(seed)
    return [generator.case(f"{seed}-{number:02}") for number in range(count)]
