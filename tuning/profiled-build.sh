#!/usr/bin/env bash
# Builds corestone with profile-guided optimisation. An instrumented build records a profile under
# benchmark load, and a second build uses it.
#
#   tuning/profiled-build.sh
#
# Takes about a quarter of an hour and needs the toolchain's llvm-profdata (rustup component add
# llvm-tools). The result is target/profiled/corestone; the ordinary build stays as it is.
# Undo: remove target/profiled.
set -euo pipefail
cd "$(dirname "$0")/.."

host=$(rustc -vV | sed -n 's/^host: //p')
profdata=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
if [ ! -x "$profdata" ]; then
    echo "$profdata is missing: rustup component add llvm-tools" >&2
    exit 1
fi
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
profiled=$target/profiled

build() {
    RUSTFLAGS="$*" cargo build --profile dist -p corestone --target "$host" --target-dir "$profiled"
}

# The benchmarks kill their members, so the counters must be in a mapped file. That mode does not
# support value profiling.
build -Cprofile-generate -Cllvm-args=-runtime-counter-relocation -Cllvm-args=-disable-vp
mv "$profiled/$host/dist/corestone" "$profiled/counting"
cargo build --profile dist -p corestone-bench --bin load --bin three

rm -rf "$profiled/counts"
mkdir "$profiled/counts"
export LLVM_PROFILE_FILE=$profiled/counts/%c%p.profraw
for protocol in binary grpc; do
    for clients in 1 64 256; do
        "$target/dist/load" --no-floor --program "$profiled/counting" \
            --protocol "$protocol" --clients "$clients" --seconds 4
    done
done
"$target/dist/load" --no-floor --program "$profiled/counting" --operation get --clients 64 --seconds 2
"$target/dist/three" --program "$profiled/counting" --rounds 1 --seconds 3 --clients 1,64
unset LLVM_PROFILE_FILE

"$profdata" merge --output "$profiled/counts.profdata" "$profiled"/counts/*.profraw
rm -f "$profiled/.rustc_info.json"
build "-Cprofile-use=$profiled/counts.profdata" -Cllvm-args=-disable-vp
mv "$profiled/$host/dist/corestone" "$profiled/corestone"
echo "built $profiled/corestone"
