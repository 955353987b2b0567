"""Instruments, runs and optimizes a small program with the flags that packages are built with."""

import os
import platform
import shutil
import signal
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path
from unittest import mock

import train

ONLY_X86_64 = unittest.skipUnless(platform.machine() == "x86_64", "profiles need x86-64")
SOURCE = """
use std::hint::black_box;

#[no_mangle] #[inline(never)] fn trained(rounds: u64) { for n in 0..rounds { black_box(n); } }
#[no_mangle] #[inline(never)] fn untrained() { black_box(1); }

fn main() {
    if std::env::args().count() > 1 {
        untrained();
    }
    trained(black_box(1000));
    std::process::abort();
}
"""


def fake_program(path: Path, output: str) -> None:
    path.write_text(f"#!/bin/sh\necho '{output}'\n")
    path.chmod(0o755)


class Finding(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        fake_program(self.dir / "rustc", "LLVM version: 22.1.2")
        self.enterContext(mock.patch.dict(os.environ, PATH=str(self.dir)))
        self.enterContext(mock.patch("link.lld", return_value=self.dir / "rustup/gcc-ld/ld.lld"))

    def test_only_the_compilers_major_version_is_accepted(self) -> None:
        fake_program(self.dir / "llvm-profdata", "Debian LLVM version 14.0.6")
        with self.assertRaisesRegex(train.Failure, "llvm-profdata 22 is missing"):
            train.find_profdata()

        fake_program(self.dir / "llvm-profdata-22", "LLVM version 22.1.8")
        self.assertEqual(train.find_profdata(), str(self.dir / "llvm-profdata-22"))

    def test_the_toolchains_own_program_is_preferred(self) -> None:
        (self.dir / "rustup").mkdir()
        for directory in (self.dir, self.dir / "rustup"):
            fake_program(directory / "llvm-profdata", "LLVM version 22.1.2-rust-1.95.0-stable")
        self.assertEqual(train.find_profdata(), str(self.dir / "rustup/llvm-profdata"))


class Settings(unittest.TestCase):
    def test_any_path_survives_in_cargos_setting(self) -> None:
        flags = train.flags_to_optimize(Path('/a b/"ü"\\/profile'))
        (target,) = tomllib.loads(train.cargo_setting(flags))["target"].values()
        self.assertEqual(target["rustflags"], flags)


@ONLY_X86_64
class Options(unittest.TestCase):
    """`packaging/build` runs in a copy, until a mock of cargo prints its arguments and fails."""

    def setUp(self) -> None:
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(Path(train.__file__).parents[1], self.dir / "packaging")
        (self.dir / "crates/app/pontoon/src").mkdir(parents=True)
        (self.dir / "cargo").write_text('#!/bin/sh\necho "cargo $*" >&2\nexit 1\n')
        (self.dir / "cargo").chmod(0o755)
        (self.dir / "pontoon.order").touch()

    def build(self, *options: str, **variables: str) -> str:
        environment = {name: value for name, value in os.environ.items() if "FLAGS" not in name}
        environment |= {"PATH": f"{self.dir}:{os.environ['PATH']}", "CARGO_TARGET_DIR": "target"}
        command = [self.dir / "packaging/build", *options]
        result = subprocess.run(
            command, cwd=self.dir, env=environment | variables, capture_output=True, text=True
        )
        return result.stderr

    def test_without_an_order_the_build_is_plain(self) -> None:
        self.assertEqual(self.build("--order", "none"), "cargo build --release --locked\n")

    def test_a_saved_order_brings_its_profile(self) -> None:
        without = self.build("--order", "pontoon.order")
        self.assertRegex(without, "there is no .*\ncargo rustc --release --locked --package")

        (self.dir / "pontoon.profdata").write_text("saved")
        output = self.build("--order", "pontoon.order")
        (profile,) = self.dir.glob("target/*/release/pontoon.profdata")
        self.assertEqual(profile.read_text(), "saved")
        self.assertIn(f"-Cprofile-use={profile}", output)
        # Each mode has its own inputs, because cargo keeps both builds.
        self.assertNotEqual(output.split("--reproduce=")[1], without.split("--reproduce=")[1])

    def test_a_required_profile_is_never_dropped(self) -> None:
        (self.dir / "pontoon.profdata").touch()
        for options in (["--order", "pontoon.order"], ["--profile", "record"]):
            output = self.build(*options, RUSTFLAGS="")
            self.assertRegex(output, r"\Acannot use a profile: .*\n\Z")

    def test_by_default_the_build_goes_on_without_a_profile(self) -> None:
        output = self.build(RUSTFLAGS="")
        self.assertRegex(output, "(?s)going on without profile-guided.*cargo .*--release")
        self.assertNotIn("-Cprofile", output)


@ONLY_X86_64
class Training(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.counts = self.dir / "counts"
        (self.dir / "toy.rs").write_text(SOURCE)

    def compile(self, *flags: str) -> None:
        command = ["rustc", "-O", "-Ccodegen-units=1", "-Ctarget-feature=+crt-static", *flags]
        subprocess.run([*command, "toy.rs"], cwd=self.dir, check=True)

    def run_twice(self) -> None:
        """Like a shim, the program gets no environment variables and doesn't exit normally."""
        self.compile(*train.flags_to_instrument(self.counts))
        for _ in range(2):
            result = subprocess.run([self.dir / "toy"], cwd=self.dir, env={}, check=False)
            self.assertEqual(result.returncode, -signal.SIGABRT)

    def test_killed_processes_add_up_their_counts(self) -> None:
        self.run_twice()
        (raw,) = self.counts.iterdir()
        self.assertIn((2000).to_bytes(8, "little"), raw.read_bytes())

    def test_a_run_without_counts_is_an_error(self) -> None:
        with self.assertRaisesRegex(train.Failure, "no counts"):
            train.merge(self.counts, self.dir / "profile")

    def test_a_function_that_never_ran_is_not_treated_as_cold(self) -> None:
        try:
            train.find_profdata()
        except train.Failure as failure:
            if os.environ.get("CI"):
                raise
            self.skipTest(str(failure))
        self.run_twice()
        train.merge(self.counts, self.dir / "profile")
        self.compile(*train.flags_to_optimize(self.dir / "profile"), "--emit=llvm-ir")

        lines = (self.dir / "toy.ll").read_text().splitlines()
        definitions = [line for line in lines if line.startswith("define")]
        for name, has_counts in (("@trained(", True), ("@untrained(", False)):
            (definition,) = (line for line in definitions if name in line)
            self.assertEqual("!prof" in definition, has_counts, definition)


if __name__ == "__main__":
    unittest.main()
