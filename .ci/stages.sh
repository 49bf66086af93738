# Runs the parts of a run, alone or side by side, and reports their times and failures. .ci/run reads this file.

stage() {
    local name=$1 since=$SECONDS
    shift
    echo "== $name"
    "$@"
    echo "== $name: $((SECONDS - since)) s"
}

# side_by_side FUNCTION…: runs them at once, each to its end, and prints what each has said. Fails if one does.
side_by_side() {
    local part failed=() status=0
    local -A started
    for part in "${@:2}"; do
        bash .ci/run stage "${part//_/ }" "$part" >"$target/$part.log" 2>&1 &
        started[$part]=$!
    done
    # Not a pipeline, which would also wait for any process that a test has left behind.
    bash .ci/run stage "${1//_/ }" "$1" > >(tee "$target/$1.log") 2>&1 || { status=$? && failed+=("$1"); }
    for part in "${@:2}"; do
        wait "${started[$part]}" || { status=$? && failed+=("$part"); }
        cat "$target/$part.log"
    done
    for part in "${failed[@]}"; do
        repeat_failure "$part"
    done
    return "$status"
}

# repeat_failure FUNCTION: prints its panics and its last lines again, because some systems keep only the end of a run's output.
repeat_failure() {
    echo "== ${1//_/ } has failed; all of its output is above, and in $target/$1.log"
    grep --text --max-count 8 --after-context 4 'panicked at' "$target/$1.log" | cut -c 1-500 || true
    tail -n 20 "$target/$1.log" | cut -c 1-500
}
