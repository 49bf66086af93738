# Runs cargo's tests: those of the default run, those of the target `system`, and those of a change. .ci/run reads this file.

# timed_tests ARGUMENT… -- ARGUMENT…: `cargo test` with each test's time. Only the test programs get the variable that allows this option,
# because cargo would compile again with it.
timed_tests() {
    cargo test --locked --workspace --config 'target."cfg(unix)".runner=["env", "RUSTC_BOOTSTRAP=1"]' "$@" -Z unstable-options --report-time
}

# record_times FUNCTION…: collects the times from the logs of these parts, and prints the longest.
record_times() {
    local part
    for part in "$@"; do
        sed -nE 's/^test (\S+) .*<([0-9.]+)s>$/\2\t\1/p' "$target/$part.log"
    done | sort -rn >"$target/test-times.tsv"
    echo "== the longest tests, in seconds; all are in $target/test-times.tsv"
    head -n 20 "$target/test-times.tsv"
}

# The README's command, for finding its costliest tests.
test_times() {
    timed_tests --no-fail-fast -- --test-threads 2 | tee "$target/test_times.log"
    record_times test_times
}

# The README's command with the large inputs. These tests compute, and so yield to those of `system`, which run on the real clock.
default_tests() {
    renice --priority 2 --pid $$ >/dev/null
    SHOAL_LARGE_INPUTS=1 timed_tests --no-fail-fast -- --test-threads 3
    timed_tests --test determinism -- --ignored
    cargo test --locked --workspace --doc
}

# Modules of `system` that take long, or that keep a processor busy with a browser, Kubernetes, Envoy or a broker. They start at once and have
# threads of their own, so that the run does not end with one of them, and waiting for a turn of tests/src/heavy.rs holds up no other journey.
long_modules="browser_logins console converters described documents::schemas envoy_limits first_hour grpc_conformance helm issuer_logins kubernetes
    mcp objects problems queues::brokers readme released restarts tunnels upgrades"

# ModSecurity computes for seconds in this journey, and has to keep the timeout of the example. Beside all other tests it may not.
lone_name=system::processors::the_firewall_of_the_example_passes_50_kb_of_harmless_json

lone_system_test() {
    cargo test --locked --workspace --test system -- "$lone_name"
}

long_system_tests() {
    timed_tests --test system -- --test-threads 3 $(printf 'system::%s:: ' $long_modules)
}

other_system_tests() {
    timed_tests --test system -- --test-threads 2 --skip "$lone_name" $(printf -- '--skip system::%s:: ' $long_modules)
}

# system_tests [WORD…]: installs what the tests of `system` need, and runs those with one of these words in their names.
system_tests() {
    peers
    # This makes the programs, too.
    cargo test --locked --workspace --no-run
    released
    cargo test --locked --workspace --test system -- "$@"
}

# Threads and the kernel bring races that a paused clock does not have.
journeys_on_real_sockets() {
    SHOAL_REAL_SOCKETS=1 SHOAL_LARGE_INPUTS=1 cargo test --locked --workspace --test journeys
}

# A test of the default run that races a timer on the real clock fails here.
tests_with_pauses() {
    cargo test --locked --workspace --no-run
    python3 -B .ci/pauses.py bash .ci/run cargo test --locked --workspace --no-fail-fast
}

# Tests that are ignored because they take minutes. The other ignored ones only print times.
long_tests() {
    renice --priority 15 --pid $$ >/dev/null
    # Without `--lib`, cargo would replace the programs while other checks run them.
    cargo test --locked --workspace --lib -- --ignored for_many_requests
    optimised_test --test promises -- --ignored with_many_seeds
}

# Lists the files that differ from the last commit, or those of the last commit if none does.
changed_files() {
    local changed
    changed=$(git diff --name-only HEAD && git ls-files --others --exclude-standard)
    echo "${changed:-$(git show --name-only --format= HEAD)}"
}

# The tests of each crate that has changed, and the journeys in each changed file or with one of these words in their names.
tests_of_change() {
    local crate file word programs=() journeys=("$@") changed
    changed=$(changed_files)
    for file in $(git ls-files {proto,config,cluster,actors,node,simulations}'/*Cargo.toml'); do
        crate=${file%/Cargo.toml}
        ! grep -q "^$crate/\(src\|tests\)/" <<<"$changed" || programs+=("$PWD/$crate/")
    done
    for file in $(grep '^tests/tests/journeys/.*\.rs$' <<<"$changed" || true); do
        word=${file#tests/tests/}
        word=${word%.rs}
        [ ! -e "$file" ] || journeys+=("${word//\//::}::")
    done
    # `cargo test --package` would resolve other features of the dependencies, and compile them again.
    cargo test --locked --workspace --no-run --message-format json-render-diagnostics >"$target/test-programs.json"
    for crate in "$PWD/tests/tidy/" "${programs[@]}"; do
        for file in $(test_programs "${crate}Cargo.toml"); do
            (cd "$crate" && RUST_TEST_THREADS=5 PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-1}" "$file" --quiet)
        done
    done
    for word in "$@"; do
        if [[ $(cargo test --locked --workspace --quiet --test journeys -- --list "$word") != *": test"* ]]; then
            echo "no journey has $word in its name; for a system test: bash .ci/run system_tests $word"
            return 1
        fi
    done
    if [ ${#journeys[@]} -gt 0 ]; then
        cargo test --locked --workspace --test journeys -- "${journeys[@]}"
    fi
}

# test_programs MANIFEST: lists the test programs of this crate, from the messages that `tests_of_change` has saved.
test_programs() {
    grep -F "\"manifest_path\":\"$1\"" "$target/test-programs.json" | sed -nE 's/.*"profile":\{[^}]*"test":true.*"executable":"([^"]+)".*/\1/p'
}
