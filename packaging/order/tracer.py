"""Records which functions of a program run, in all its processes and threads. For x86-64.

A copy of the program has a breakpoint at the start of each function. When a process reaches one,
the tracer notes it and restores the instruction in that process, so later calls cost nothing.
"""

import contextlib
import ctypes
import os
import signal
import struct
import subprocess
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from elf import Program

BREAKPOINT = 0xCC
PEEKTEXT, PEEKUSER, POKETEXT, POKEUSER, CONT, SEIZE = 1, 3, 4, 6, 7, 0x4206
# PTRACE_O_TRACEFORK, TRACEVFORK, TRACECLONE, TRACEEXEC and EXITKILL.
OPTIONS = 0x2 | 0x4 | 0x8 | 0x10 | 0x100000
EVENT_EXEC = 4
# The offset of the instruction pointer in `struct user`.
RIP = 16 * 8
AT_ENTRY = 9
WAIT_FOR_THREADS = 0x40000000

LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.ptrace.argtypes = [ctypes.c_long] * 4
LIBC.ptrace.restype = ctypes.c_long


def ptrace(request: int, thread: int, address: int = 0, data: int = 0) -> int:
    ctypes.set_errno(0)
    result: int = LIBC.ptrace(request, thread, address, data)
    if result == -1 and (code := ctypes.get_errno()):
        raise OSError(code, f"ptrace: {os.strerror(code)}")
    return result


def start_traced(command: list[str]) -> subprocess.Popen[bytes]:
    # The shell waits until the tracer has attached.
    gated = ["sh", "-c", 'read -r _ && exec "$@"', "sh", *command]
    process = subprocess.Popen(gated, stdin=subprocess.PIPE)
    assert process.stdin
    with process.stdin as gate:
        ptrace(SEIZE, process.pid, 0, OPTIONS)
        gate.write(b"\n")
    return process


def follow(
    command: list[str], on_trap: Callable[[int], bool], on_end: Callable[[int], None]
) -> int:
    """Traces a command and all its descendants until it exits, and returns its exit code.

    `on_trap` says whether it has dealt with a thread's SIGTRAP. `on_end` learns that a thread has
    exited, or runs another program.
    """
    process = start_traced(command)
    # The command gets Ctrl-C, too, and needs its tracer while it cleans up.
    handler = signal.signal(signal.SIGINT, signal.SIG_IGN)
    while True:
        thread, status = os.waitpid(-1, WAIT_FOR_THREADS)
        is_stopped, event = os.WIFSTOPPED(status), status >> 16
        if thread == process.pid and not is_stopped:
            signal.signal(signal.SIGINT, handler)
            process.returncode = os.waitstatus_to_exitcode(status)
            return process.returncode

        if not is_stopped or event == EVENT_EXEC:
            on_end(thread)
        if is_stopped:
            # A stopped thread can still be killed.
            with contextlib.suppress(ProcessLookupError):
                number = os.WSTOPSIG(status)
                is_handled = event or (number == signal.SIGTRAP and on_trap(thread))
                ptrace(CONT, thread, 0, 0 if is_handled else number)


class Thread(NamedTuple):
    arguments: list[str]
    # What the kernel has added to the program's addresses.
    bias: int


class Recorder:
    def __init__(self, program: Program, role_of: Callable[[list[str]], str]) -> None:
        """`role_of` gets the arguments of a process whenever that runs a further function."""
        self.program, self.role_of = program, role_of
        self.offsets = {function.address: function.file_offset for function in program.functions}
        self.threads: dict[int, Thread] = {}
        # The addresses of the functions that have run, by role.
        self.used: defaultdict[str, set[int]] = defaultdict(set)

    def write_copy(self, path: Path) -> None:
        """Writes the program with breakpoints, which only `run` can execute."""
        content = bytearray(self.program.content)
        for offset in self.offsets.values():
            content[offset] = BREAKPOINT
        path.write_bytes(content)
        path.chmod(0o755)

    def run(self, command: list[str]) -> int:
        return follow(command, self.on_trap, self.forget)

    def forget(self, thread: int) -> None:
        self.threads.pop(thread, None)

    def describe(self, thread: int) -> Thread:
        arguments = os.fsdecode(Path(f"/proc/{thread}/cmdline").read_bytes()).split("\0")
        vector = dict(struct.iter_unpack("<QQ", Path(f"/proc/{thread}/auxv").read_bytes()))
        if AT_ENTRY not in vector:
            raise ProcessLookupError
        return Thread(arguments, vector[AT_ENTRY] - self.program.entry)

    def on_trap(self, thread: int) -> bool:
        if thread not in self.threads:
            self.threads[thread] = self.describe(thread)
        arguments, bias = self.threads[thread]
        location = ptrace(PEEKUSER, thread, RIP) - 1
        offset = self.offsets.get(location - bias)
        if offset is None or self.program.content[offset] == BREAKPOINT:
            return False

        self.used[self.role_of(arguments)].add(location - bias)
        word = ptrace(PEEKTEXT, thread, location)
        ptrace(POKETEXT, thread, location, word & ~0xFF | self.program.content[offset])
        ptrace(POKEUSER, thread, RIP, location)
        return True


if __name__ == "__main__":
    # Fails where processes may not be traced.
    raise SystemExit(follow(["true"], lambda _: False, lambda _: None))
