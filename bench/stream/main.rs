//! The `stream` program, which is the same as `corestone-bench stream`.
//! See [`bench::programs::stream`].

fn main() -> std::process::ExitCode {
    bench::programs::main("stream", bench::programs::stream::run)
}
