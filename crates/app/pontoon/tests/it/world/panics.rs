//! Finds panics in the daemons' logs. A daemon restarts most tasks that panic, so a test would
//! otherwise pass.

use std::fs;

use super::World;

impl World {
    /// The machine, the location and the message of each panic.
    pub(super) fn logged_panics(&self) -> Vec<String> {
        let machines = fs::read_dir(self.dir.join("machines")).into_iter().flatten().flatten();
        let mut panics = Vec::new();
        for machine in machines {
            let log = fs::read(machine.path().join("machine.log")).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let mut lines = log.lines();
            while let Some(line) = lines.find(|line| begins_panic(line)) {
                let message = lines.next().unwrap_or_default();
                panics.push(format!("{}: {line} {message}", machine.file_name().display()));
            }
        }
        panics.retain(|panic| !panic.contains("requested through the debug API"));
        panics
    }
}

fn begins_panic(line: &str) -> bool {
    line.contains("thread '")
        && (line.contains(" panicked at ") || line.contains("has overflowed its stack"))
}

/// Fails the test, unless it is failing already.
pub(super) fn assert_none(panics: &[String]) {
    assert!(panics.is_empty() || std::thread::panicking(), "a daemon has panicked: {panics:#?}");
}

mod tests {
    use std::fs;

    use crate::harness::tests;
    use crate::world::no_machines;

    tests![a_panic_in_a_log_fails_the_test];

    fn a_panic_in_a_log_fails_the_test() {
        let Some(world) = no_machines(&[]) else { return };
        let log = "{}\n\nthread 'worker' (7) panicked at src/a.rs:1:2:\nas this test expects\n{}";
        fs::create_dir_all(world.machine_dir("a")).unwrap();
        fs::write(world.machine_dir("a").join("machine.log"), log).unwrap();

        let failure = std::panic::catch_unwind(|| drop(world)).unwrap_err();
        let message = failure.downcast::<String>().unwrap();
        assert!(message.contains("src/a.rs:1:2: as this test expects"), "{message}");
    }
}
