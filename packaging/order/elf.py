"""The functions of a 64-bit little-endian ELF program."""

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

# Of the file's header: the entry point, and the offset and the number of the sections' headers.
HEADER = struct.Struct("<24xQ8xQ12xH")
SECTION = struct.Struct("<4xI8xQQQI20x")
# The offset of the name, the type, the section, the address and the size.
SYMBOL = struct.Struct("<IBxHQQ")
SHT_SYMTAB, STT_FUNC = 2, 2


class Section(NamedTuple):
    kind: int
    address: int
    offset: int
    size: int
    link: int


class Function(NamedTuple):
    address: int
    name: str
    size: int
    file_offset: int


class Program:
    def __init__(self, path: Path) -> None:
        self.content = path.read_bytes()
        entry, start, count = HEADER.unpack_from(self.content)
        headers = self.content[start : start + count * SECTION.size]
        self.entry: int = entry
        self.sections = [Section(*fields) for fields in SECTION.iter_unpack(headers)]
        # The linker folds equal functions, so several can have one address.
        self.functions = sorted(self.read_functions())

    def read_functions(self) -> Iterator[Function]:
        for table in (section for section in self.sections if section.kind == SHT_SYMTAB):
            symbols = self.content[table.offset : table.offset + table.size]
            for name_offset, info, index, address, size in SYMBOL.iter_unpack(symbols):
                if info & 0xF != STT_FUNC or not 0 < index < len(self.sections):
                    continue
                start = self.sections[table.link].offset + name_offset
                name = self.content[start : self.content.index(0, start)].decode()
                section = self.sections[index]
                yield Function(address, name, size, address - section.address + section.offset)
