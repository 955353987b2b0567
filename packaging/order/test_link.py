"""Records and links a small program whose used functions lie between large unused ones."""

import platform
import subprocess
import tempfile
import unittest
from pathlib import Path

import link
import tracer

COUNT = 40
FUNCTIONS = "".join(
    f"""
    #[no_mangle] #[inline(never)] fn f{number:02}_used() {{ black_box({number}); }}
    #[no_mangle] #[inline(never)] fn f{number:02}_unused() {{
        unsafe {{ std::arch::asm!(".fill 100000, 1, 0x90") }};
        black_box({number});
    }}"""
    for number in range(COUNT)
)
TABLE = ", ".join(f"[f{number:02}_used, f{number:02}_unused]" for number in range(COUNT))
# Threads of the parent run the odd functions. Its child runs the even ones, and the last.
SOURCE = f"""
use std::hint::black_box;
{FUNCTIONS}
static TABLE: [[fn(); 2]; {COUNT}] = [{TABLE}];

fn run(first: usize) {{
    black_box(&TABLE).iter().skip(first).step_by(2).for_each(|pair| pair[0]());
}}

fn main() {{
    if std::env::args().nth(1).unwrap() == "child" {{
        run(0);
        return run({COUNT - 1});
    }}
    std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(|| run(1)))));
    assert!(std::process::Command::new("/proc/self/exe").arg("child").status().unwrap().success());
}}
"""


@unittest.skipUnless(platform.machine() == "x86_64", "functions are ordered only on x86-64")
class Linking(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dir = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        (cls.dir / "toy.rs").write_text(SOURCE)
        options = ["-Ctarget-feature=+crt-static", "-Cstrip=debuginfo", "-Clink-arg=-Wl,--icf=all"]
        options += ["-Ccodegen-units=1", "-Clink-arg=-Wl,--reproduce=inputs.tar"]
        subprocess.run(["rustc", "--edition=2021", *options, "toy.rs"], cwd=cls.dir, check=True)
        cls.inputs = cls.dir / "inputs"
        link.unpack(cls.dir / "inputs.tar", cls.inputs)
        cls.plain = link.link_plain(cls.inputs, cls.dir / "toy", cls.dir / "plain")

        cls.recorder = tracer.Recorder(cls.plain, lambda arguments: arguments[1])
        cls.recorder.write_copy(cls.dir / "traced")
        assert cls.recorder.run([str(cls.dir / "traced"), "parent"]) == 0
        used = cls.recorder.used
        cls.names = link.order_of(cls.plain, [used["parent"], used["child"]])

    def ordered(self, names):
        (self.dir / "order").write_text("\n".join(names))
        link.link_in_order(self.inputs, self.dir / "order", self.dir / "ordered")
        return link.Program(self.dir / "ordered")

    def test_shared_functions_come_first_then_those_of_each_role(self):
        names = [function.name for function in self.ordered(self.names).functions]
        own = [name for name in names if name[1:3].isdigit() and name.endswith("used")]
        numbers = [COUNT - 1, *range(1, COUNT - 1, 2), *range(0, COUNT, 2)]
        self.assertEqual(own[:COUNT], [f"f{number:02}_used" for number in numbers])
        subprocess.run([self.dir / "ordered", "parent"], check=True)

    def test_the_same_inputs_and_order_give_the_same_program(self):
        self.assertTrue(self.ordered(self.names).content == self.ordered(self.names).content)

    def test_the_order_of_another_build_is_refused(self):
        for names in ([*self.names, "gone"], []):
            with self.assertRaisesRegex(link.Failure, "not of this build"):
                self.ordered(names)

    def test_the_inputs_of_another_build_are_refused(self):
        with self.assertRaisesRegex(link.Failure, "archive is not that of"):
            link.link_plain(self.inputs, self.dir / "traced", self.dir / "other")

    def test_an_order_without_effect_is_noticed(self):
        with self.assertRaisesRegex(link.Failure, "between the ordered functions"):
            link.check_order(self.plain, set(self.names))

    def test_signals_and_exit_codes_pass_the_tracer(self):
        self.assertEqual(self.recorder.run(["sh", "-c", "trap 'exit 7' TRAP; kill -TRAP $$"]), 7)


if __name__ == "__main__":
    unittest.main()
