//! The `scale` program, which is the same as `corestone-bench scale`.
//! See [`bench::programs::scale`].

fn main() -> std::process::ExitCode {
    bench::programs::main("scale", bench::programs::scale::run)
}
