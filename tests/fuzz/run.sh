#!/usr/bin/env bash
# Fuzzes each target, or the named ones, for SECONDS with libFuzzer and AddressSanitizer.
# It needs clang and a C++ compiler, and fails on any finding.
set -euo pipefail
cd "$(dirname "$0")/../.."

fail() {
    echo "$1" >&2
    exit 1
}

[[ ${1:-} =~ ^[1-9][0-9]*$ ]] || fail "usage: tests/fuzz/run.sh SECONDS [TARGET...]"
command -v clang >/dev/null || fail "install clang; libFuzzer cannot use GCC's coverage of AWS-LC"
seconds=$1
targets=("${@:2}")
[ $# -gt 1 ] || mapfile -t targets < <(sed -n 's/^mod \(.*\);$/\1/p' tests/fuzz/src/targets/mod.rs)
[ ${#targets[@]} -gt 0 ] || fail "found no targets"

out=${CARGO_TARGET_DIR:-target}/fuzz
host=$(rustc --print host-tuple)
fuzzer=$out/$host/debug/libfuzzer
flags=(-Zsanitizer=address -Cforce-frame-pointers -Cpasses=sancov-module
    -Cllvm-args=-sanitizer-coverage-{level=4,inline-8bit-counters,pc-table,trace-compares})

# RUSTC_BOOTSTRAP lets the stable compiler use its sanitizer. --target keeps the flags from build
# scripts. With instrumentation, AWS-LC's entropy from CPU jitter would only slow each start.
RUSTC_BOOTSTRAP=1 RUSTFLAGS="${flags[*]}" CARGO_PROFILE_DEV_OPT_LEVEL=${CARGO_PROFILE_DEV_OPT_LEVEL:-1} \
    AWS_LC_SYS_CC=clang AWS_LC_SYS_CFLAGS="-fsanitize=address,fuzzer-no-link -fno-omit-frame-pointer" \
    AWS_LC_SYS_NO_JITTER_ENTROPY=1 \
    cargo build --locked -p corestone-fuzz --bin libfuzzer --target "$host" --target-dir "$out" \
    --features libfuzzer,libfuzzer-sys/link_libfuzzer

# A build script that ignored the C flags would otherwise go unnoticed.
symbol=$(nm "$fuzzer" | awk '$3 ~ /^aws_lc_.*_X509_verify_cert$/ { print $3 }')
code=$(objdump --disassemble="$symbol" "$fuzzer")
[[ $code == *__asan_report* && $code == *__sanitizer_cov* ]] || fail "AWS-LC is not instrumented"

fuzz() {
    local target=$1 corpus=("$out/corpus/$1") log=$out/$1.log
    mkdir -p "${corpus[0]}" "$out/findings"
    [ ! -d "tests/fuzz/regressions/$target" ] || corpus+=("tests/fuzz/regressions/$target")
    if CORESTONE_FUZZ_TARGET=$target CORESTONE_FUZZ_SEEDS=${corpus[0]} "$fuzzer" "${corpus[@]}" \
        -max_total_time="$seconds" -timeout=60 -print_funcs=0 \
        -artifact_prefix="$out/findings/$target-" >"$log" 2>&1; then
        echo "$target: $(grep -w DONE "$log")"
    else
        grep -v '^#[0-9]' "$log" >&2 || true
        return 1
    fi
}

# A fuzzer uses one CPU, so the targets run in batches of one for each CPU.
cpus=$(nproc)
failed=()
for ((first = 0; first < ${#targets[@]}; first += cpus)); do
    declare -A pids=()
    for target in "${targets[@]:first:cpus}"; do
        fuzz "$target" &
        pids[$target]=$!
    done
    for target in "${!pids[@]}"; do
        wait "${pids[$target]}" || failed+=("$target")
    done
done
[ ${#failed[@]} = 0 ] || fail "FAILED: ${failed[*]}; the inputs are in $out/findings"
