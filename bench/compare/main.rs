//! The `compare` program. See [`bench::programs::compare`].

fn main() -> std::process::ExitCode {
    bench::programs::main("compare", bench::programs::compare::run)
}
