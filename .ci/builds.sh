# Builds our crates, the previous release and the optimised simulator. .ci/run reads this file.

# The build of a whole run. The crates of others come from the cache, so optimising them costs once and shortens every run of the tests.
# `quick` leaves the settings alone, and so shares its build with `cargo demo` and `cargo test`.
use_build_of_whole_run() {
    export CARGO_PROFILE_DEV_DEBUG=false SHOAL_CI_CARGO_CONFIG=.ci/profile.toml
}

cargo() {
    if [ -n "${SHOAL_CI_CARGO_CONFIG:-}" ] && [[ $1 == test || $1 == clippy || $1 == doc ]]; then
        command cargo "$1" --config "$SHOAL_CI_CARGO_CONFIG" "${@:2}"
    else
        command cargo "$@"
    fi
}

our_crates() {
    with_kept_crates lints_and_build messages_of_lints_and_build
}

lints_and_build() {
    stage "lints" lints
    # This makes the programs, too.
    stage "build" cargo test --locked --workspace --no-run
    stage "build of system" cargo test --locked --workspace --no-run --test system
}

messages_of_lints_and_build() {
    lints --quiet --message-format json
    cargo test --locked --workspace --no-run --quiet --message-format json
    cargo test --locked --workspace --no-run --test system --quiet --message-format json
}

# Each start of cargo may remove the programs and put them back, also when it compiles nothing. Tests that run beside it use copies.
copy_programs() {
    export SHOAL_CI_PROGRAMS="$target/programs"
    rm -rf "$SHOAL_CI_PROGRAMS"
    mkdir "$SHOAL_CI_PROGRAMS"
    cp "$built/shoal" "$built/shoal-sim" "$SHOAL_CI_PROGRAMS"
}

# The previous release, out of the history: tests upgrade a cluster of it.
released() {
    kept released-b5f0cd8f b5f0cd8f build_release b5f0cd8f
}

# build_release COMMIT FOLDER: with the dependencies that it was released with, which are not ours.
build_release() {
    local commit=$1 folder="$target/building-$1"
    if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "$commit, the previous release, is not in this clone: git fetch --unshallow"
        return 1
    fi
    rm -rf "$folder"
    mkdir -p "$folder/source" "$2"
    git archive "$commit" | tar -x -C "$folder/source"
    CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false cargo build --locked --package shoal \
        --manifest-path "$folder/source/Cargo.toml" --target-dir "$folder/target"
    mv "$folder/target/debug/shoal" "$2"
    rm -rf "$folder"
}

# As a test, because `cargo build` would resolve other features of the dependencies, and compile them again.
optimised_simulator() {
    optimised_test --no-run --test determinism
}

# optimised_test ARGUMENT…: `cargo test` with our crates optimised. The profile `sim` would compile all dependencies again, so this build
# takes them from that of a whole run. With several codegen units, rustc would optimise a crate a second time when it links them.
optimised_test() (
    local name settings=(--config profile.dev.opt-level=1)
    for name in $(cargo tree --locked --package shoal-simulations --prefix none | grep -o '^shoal[a-z-]*' | sort -u); do
        settings+=(--config "profile.dev.package.$name.codegen-units=1")
    done
    use_build_of_whole_run
    share_crates_with_simulator
    CARGO_INCREMENTAL=0 cargo test "${settings[@]}" --locked --workspace --target-dir "$optimised" "$@"
)

share_crates_with_simulator() {
    [ -d "$optimised" ] || [ ! -d "$built/build" ] || copy_crates_of_others "$optimised/debug"
}
