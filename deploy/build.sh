#!/usr/bin/env bash
# Builds shoal as releases have it, with profile-guided optimisation:
#
#   deploy/build.sh [--profile-data FILE]
#
# It builds shoal with counters, runs it under the traffic of deploy/release/train.py, and builds it again with the counts.
# The results are `shoal` and the counts, `shoal.profdata`, in target/optimised.
# --profile-data takes the counts of an earlier build of the same commit by the same compiler, which differ a little from run to run.
#
# It needs Linux, Python 3.11, openssl, and the llvm-profdata of the compiler's LLVM: `rustup component add llvm-tools`, or LLVM_PROFDATA=PATH.
set -euo pipefail

fail() {
    echo "build.sh: $1" >&2
    exit 1
}

given=''
if [ $# -eq 2 ] && [ "$1" = --profile-data ]; then
    [ -f "$2" ] || fail "there is no file $2"
    given=$(realpath "$2")
elif [ $# -gt 0 ]; then
    sed -n '/^#   deploy/s/^# *//p' "$0" >&2
    exit 2
fi
cd "$(dirname "$0")/.."

host=$(rustc -vV | sed -n 's/^host: //p')
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
output="$target/optimised"
built="$target/$host/dist/shoal"
counts="$output/shoal.profdata"

# build FLAG... -- FLAG...: the first flags are for all crates, the others for the last, with which the whole program is optimised and linked.
#
# Counts belong to the names of functions, which change with cargo's profile and with the packages that are built together: so both builds use
# this one command. --target keeps the flags away from build scripts.
build() {
    local flags
    read -ra flags <<<"${RUSTFLAGS:-}"
    while [ "$1" != -- ]; do
        flags+=("$1")
        shift
    done
    # Not RUSTFLAGS, because a path may have spaces.
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}") cargo rustc --locked --profile dist --target "$host" --package shoal --bin shoal "$@"
}

train() {
    local tool profdata llvm raw="$output/raw"
    profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
    llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    [[ $("$profdata" merge --version 2>/dev/null) == *"version $llvm."* ]] ||
        fail "$profdata is not the llvm-profdata of LLVM $llvm: run \`rustup component add llvm-tools\`, or name one in LLVM_PROFDATA"
    for tool in python3 openssl; do
        command -v "$tool" >/dev/null || fail "$tool is missing; the training needs it"
    done

    # The other crates have their counters by the last step, and this program need not be fast.
    build -Cprofile-generate -- -Copt-level=0
    rm -rf "$raw"
    LLVM_PROFILE_FILE="$raw/%p.profraw" python3 deploy/release/train.py "$built"
    # --sparse leaves out the functions that never ran. They are then compiled as usual, and not as code that is known to be unused.
    "$profdata" merge --sparse --output "$counts" "$raw"
    rm -rf "$raw"
}

mkdir -p "$output"
if [ -z "$given" ]; then
    train
else
    cmp -s "$given" "$counts" || cp "$given" "$counts"
fi
all=(
    "-Cprofile-use=$counts"
    # What the training runs seldom, such as reading a configuration, is still compiled for speed and not for size.
    -Cllvm-args=-pgso=false
)
last=(
    # The linker puts the functions that run often next to each other, so that they take few pages.
    -Clink-arg=-Wl,-z,keep-text-section-prefix
    # Otherwise whole tasks are inlined into tokio's loop, which then takes LLVM more than half an hour.
    -Cllvm-args=-inline-enable-cost-benefit-analysis=false
    -Cllvm-args=-hot-callsite-threshold=1000
    # The counts of main.rs do not fit, because it was not optimised for the training.
    -Cllvm-args=-no-pgo-warn-mismatch
)
# Moves the rare parts of each function away from the others, and orders those for the processor's cache. Measured on x86_64 only.
if [[ $host == x86_64-* ]]; then
    last+=(-Cllvm-args={-enable-split-machine-functions,-mfs-psi-cutoff=990000,-enable-ext-tsp-block-placement})
fi
build "${all[@]}" -- "${last[@]}"
install -m 755 "$built" "$output/shoal"
echo "built: $output/shoal"
