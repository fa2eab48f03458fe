//! The `step` program, which is the same as `corestone-bench step`. See [`bench::programs::step`].

fn main() -> std::process::ExitCode {
    bench::programs::main("step", bench::programs::step::run)
}
