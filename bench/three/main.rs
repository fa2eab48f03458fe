//! The `three` program. See [`bench::programs::three`].

fn main() -> std::process::ExitCode {
    bench::programs::main("three", bench::programs::three::run)
}
