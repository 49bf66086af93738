# Checks the format, the lints and the types of all languages, and the documentation. .ci/run reads this file.

text_checks() {
    stage "scripts" scripts
    stage "format" formatted
    stage "one crypto provider" one_crypto_provider
}

scripts() {
    local script
    git ls-files '*.sh' .ci/run | while read -r script; do bash -n "$script"; done
    if command -v python3 >/dev/null; then
        git ls-files -z '*.py' | xargs -0 python3 -c 'import ast, sys; [ast.parse(open(name).read(), name) for name in sys.argv[1:]]'
    fi
}

formatted() {
    cargo fmt --check
    cargo fmt --check --manifest-path bench/load/Cargo.toml
}

# Two providers of cryptography in one graph make rustls panic at its first use.
one_crypto_provider() {
    local found
    found=$(cargo tree --locked --workspace --target all -e normal,build,dev -i ring 2>/dev/null || true)
    if [ -n "$found" ]; then
        echo "ring is in the graph beside aws-lc-rs:"
        echo "$found"
        return 1
    fi
}

deny() {
    from_conda cargo-deny cargo-deny=0.19
    "$target/cargo-deny/bin/cargo-deny" --locked check --hide-inclusion-graph "$@"
}

dependencies() {
    deny --allow duplicate licenses bans sources
}

# It fetches RustSec's database, which changes without a commit, so the nightly workflow runs it apart.
advisories() {
    deny advisories
}

# `--all-targets` leaves out the targets with `test = false`.
lints() {
    cargo clippy --locked --workspace --all-targets "$@" -- -D warnings
    cargo clippy --locked --workspace --test system "$@" -- -D warnings
}

# The simulator bends the clock and chance of a whole process: none of that may be in the binary that people run.
no_shim_in_shoal() {
    local bent
    bent=$(nm --defined-only "$built/shoal" | grep -E ' [TW] (clock_gettime|gettimeofday|time|getrandom|getentropy)$' || true)
    if [ -n "$bent" ]; then
        echo "shoal defines what only the simulator may:"
        echo "$bent"
        return 1
    fi
}

# Scripts that were there before these checks, which stay out of them.
unchecked="bench cluster crashes demo dns drain drills faults h2 instructions judging keys leaks loads machine node peers reloads report roads
    scenarios shop steps store transfers websocket"

python_checks() {
    local venv="$target/lint" new=() script
    from_pypi lint ruff mypy types-grpcio
    for script in $(git ls-files '*.py'); do
        case " $(echo $unchecked) " in *" $(basename "$script" .py) "*) ;; *) new+=("$script") ;; esac
    done
    "$venv/bin/ruff" check --isolated "${new[@]}"
    # Scripts that are not checked stay so when a new one imports them. Those in these folders are tests.
    printf '%s\n' "${new[@]}" | grep -v -e ^tests/applications/ -e ^tests/callers/ -e ^tests/frameworks/ -e ^tests/impact/ -e ^tests/installed/ -e ^tests/issuers/ -e ^tests/models/ -e ^tests/nginx/ -e ^tests/soap/ |
        MYPYPATH=tests/applications xargs "$venv/bin/mypy" --strict --follow-imports=silent
}

# The console and its tests. The scripts that are left out were there before these checks.
javascript_checks() (
    local peers
    peers=$(realpath "$target/peers")
    export PATH="$peers/console_checks/node_modules/.bin:$peers/bin:$PATH" NODE_PATH="$peers/console_checks/node_modules"
    eslint --config tests/console_checks/eslint.config.cjs --ignore-pattern 'tests/console/{browser,chromium,connect,grpc_web}.js' \
        node/admin/src/console/web tests/console tests/console_checks tests/issuer/login.js tests/issuers tests/models
    tsc --project tests/console_checks
)

# mdBook only warns of what breaks a page, such as a tag that is not closed.
book() {
    local said
    said=$("$target/peers/bin/mdbook" build docs --dest-dir "$(realpath -m "$target/book")" 2>&1) || said+=" ERROR"
    echo "$said"
    [[ $said != *WARN* && $said != *ERROR* ]]
}

documentation() {
    RUSTDOCFLAGS=-Dwarnings cargo doc --locked --workspace --no-deps --keep-going
}

# Checks the types for a Mac, and neither C nor linking: the C compiler is a script that makes empty files.
darwin() (
    local triple=aarch64-apple-darwin
    rustup target add "$triple"
    export CC_aarch64_apple_darwin="$PWD/.ci/empty-output.sh" AR_aarch64_apple_darwin="$PWD/.ci/empty-output.sh"
    cargo check --locked --workspace --all-targets --target "$triple" --target-dir "$target/darwin"
    cargo check --locked --workspace --test system --target "$triple" --target-dir "$target/darwin"
)
