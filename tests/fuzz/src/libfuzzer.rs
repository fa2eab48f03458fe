//! Runs the target that `CORESTONE_FUZZ_TARGET` names under libFuzzer. If `CORESTONE_FUZZ_SEEDS`
//! names a directory, the target's seeds are written there first. `run.sh` builds this program.

#![no_main]

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs};

use corestone_fuzz::Target;

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    Target::named(&env::var("CORESTONE_FUZZ_TARGET").expect("CORESTONE_FUZZ_TARGET is set"))
});

fn write_seeds() {
    let Some(directory) = env::var_os("CORESTONE_FUZZ_SEEDS") else { return };
    for (number, seed) in TARGET.checked_seeds().iter().enumerate() {
        let path = Path::new(&directory).join(format!("seed-{number}"));
        fs::write(path, seed).expect("the directory is writable");
    }
}

libfuzzer_sys::fuzz_target!(init: write_seeds(), |data: &[u8]| {
    (TARGET.run)(data);
});
