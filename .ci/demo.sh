#!/usr/bin/env bash
# Starts the README's `cargo demo`, and checks that its console and its first node answer. It uses only what macOS has, too.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo build --locked --bin shoal --features as-tested
printed=$(mktemp)
cargo demo >"$printed" &
demo=$!
trap 'kill "$demo"; wait "$demo" || true; rm "$printed"' EXIT

node=''
for _ in $(seq 120); do
    node=$(awk '$1 == "eu-1" { print $2; exit }' "$printed")
    [ -z "$node" ] || break
    sleep 1
done
cat "$printed"
[ -n "$node" ] || { echo "the demo has not named its nodes within two minutes"; exit 1; }

console=$(awk '$1 == "open" { print $2; exit }' "$printed")
curl --fail --silent --show-error --noproxy '*' --max-time 30 --output /dev/null "$console"
curl --fail --silent --show-error --noproxy '*' --max-time 30 --retry 10 --output /dev/null "$node/readyz"
echo "the demo answers"
