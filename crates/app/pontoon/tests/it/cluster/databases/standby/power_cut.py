"""power_cut.py INIT DATA_DIR: kills a machine, and discards what its own disk hasn't got yet."""

import fcntl
import os
import signal
import struct
import sys

LOOP_MAJOR = 7
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2

init = int(sys.argv[1])
data_dir = sys.argv[2]
disk = os.open(f"/proc/{init}/root{data_dir}", os.O_RDONLY | os.O_DIRECTORY)
device = os.fstat(disk).st_dev
if os.major(device) != LOOP_MAJOR or device == os.stat(data_dir).st_dev:
    sys.exit(f"{data_dir} isn't on the machine's own disk")

# The disk goes first, because unmounting a container's root would flush it.
fcntl.ioctl(disk, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
os.kill(init, signal.SIGKILL)
