#!/usr/bin/env bash
# Builds corestone with profile-guided optimisation. An instrumented build records a profile under
# benchmark load, and a second build uses it.
#
#   tuning/profiled-build.sh
#
# Takes about a quarter of an hour and needs the toolchain's llvm-profdata (rustup component add
# llvm-tools), or one of the same LLVM version in PATH. The result is target/profiled/corestone; the
# ordinary build stays as it is.
# Undo: remove target/profiled.
set -euo pipefail
cd "$(dirname "$0")/.."

host=$(rustc -vV | sed -n 's/^host: //p')
if ! profdata=$(PATH=$(rustc --print sysroot)/lib/rustlib/$host/bin:$PATH command -v llvm-profdata); then
    echo "llvm-profdata is missing: rustup component add llvm-tools" >&2
    exit 1
fi
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
profiled=$target/profiled

build() {
    RUSTFLAGS="$*" cargo build --profile dist -p corestone --target "$host" --target-dir "$profiled"
}

load() {
    "$target/dist/corestone-bench" load --no-floor --corestone "$profiled/counting" --directory "$profiled" "$@"
}

# The benchmarks kill their members, so the counters must be in a mapped file. That mode does not
# support value profiling.
build -Cprofile-generate -Cllvm-args=-runtime-counter-relocation -Cllvm-args=-disable-vp
mv "$profiled/$host/dist/corestone" "$profiled/counting"
cargo build --profile dist -p corestone-bench

rm -rf "$profiled/counts"
mkdir "$profiled/counts"
export LLVM_PROFILE_FILE=$profiled/counts/%c%p.profraw
for protocol in binary grpc; do
    for clients in 1 64 256; do
        load --protocol "$protocol" --clients "$clients" --seconds 4
    done
    for clients in 1 64; do
        load --protocol "$protocol" --clients "$clients" --seconds 6 --members 3
    done
done
load --operation get --clients 64 --seconds 2
unset LLVM_PROFILE_FILE

"$profdata" merge --output "$profiled/counts.profdata" "$profiled"/counts/*.profraw
rm -f "$profiled/.rustc_info.json"
build "-Cprofile-use=$profiled/counts.profdata" -Cllvm-args=-disable-vp
mv "$profiled/$host/dist/corestone" "$profiled/corestone"
echo "built $profiled/corestone"
