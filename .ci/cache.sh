# Keeps what a run has installed or built of others in a folder outside the clone. .ci/run reads this file, and sets `target`.
#
# An entry is a folder that is named after all that it depends on. A list of checksums beside it is written last and checked at each use,
# so an entry that is incomplete or damaged is made again. Anything in the cache may be deleted between two runs.

# Entries of one name that are kept, for branches that differ.
entries_max=3

# Sets `cache`. Where that folder cannot be written, the run keeps its entries beside its build.
open_cache() {
    cache=${SHOAL_CI_CACHE:-${XDG_CACHE_HOME:-${HOME:-$target}/.cache}/shoal-ci}
    if ! { mkdir -p "$cache" && touch "$cache/.used"; } 2>/dev/null; then
        echo "$cache cannot be written, so nothing is kept outside the clone; SHOAL_CI_CACHE names another folder"
        cache="$target/cache"
        mkdir -p "$cache"
    fi
    cache=$(realpath "$cache")
    export SHOAL_CI_CACHE=$cache
}

# entry_of NAME KEY: prints the folder for this key. Programs hold their own paths, and fit only the system that they were made for.
entry_of() {
    local hash
    hash=$({ echo "$2" "$cache" && uname -sm && cat /etc/os-release; } 2>/dev/null | sha256sum)
    echo "$cache/$1.${hash:0:16}"
}

# checksums ENTRY: of all files and links, but not of what Python has compiled.
checksums() (
    cd "$1" &&
        find . -name __pycache__ -prune -o -type f -print0 | LC_ALL=C sort -z | xargs -0 -r cksum &&
        find . -name __pycache__ -prune -o \( -type l -o -type f -perm -u+x \) -printf '%p %l\n' | LC_ALL=C sort
)

compiled_checksums() (
    cd "$1" && find . -path '*/__pycache__/*' -type f -print0 | xargs -0 -r cksum
)

# Python writes these files when a test imports a module, so one that differs is no damage. It is removed, and Python compiles it again.
remove_changed_compiled() (
    touch "$1.compiled"
    cd "$1" && compiled_checksums . | { grep -vxFf "$1.compiled" || true; } | cut -d ' ' -f 3- | xargs -d '\n' -r rm -f
)

is_whole() {
    [ -s "$1.sums" ] || return 1
    if ! checksums "$1" 2>/dev/null | cmp -s - "$1.sums"; then
        echo "$1 is damaged, and is made again"
        return 1
    fi
    remove_changed_compiled "$1"
    touch "$1.sums"
}

# fill ENTRY COMMAND…: makes the entry anew. The command gets its folder as the last argument.
fill() {
    local entry=$1
    rm -rf "$entry.sums" "$entry"
    "${@:2}" "$entry"
    compiled_checksums "$entry" >"$entry.compiled"
    checksums "$entry" >"$entry.new"
    mv "$entry.new" "$entry.sums"
    forget_old "${entry%.*}"
}

# forget_old PREFIX: removes the entries of one name that have been unused for longest.
forget_old() {
    local sums
    ls -td "$1".*.sums | tail -n +$((entries_max + 1)) | while read -r sums; do
        rm -rf "$sums" "${sums%.sums}" "${sums%.sums}.compiled"
    done
}

# Runs in several clones may share the cache. The lock holds until the subshell that has taken it ends.
lock_entry() {
    exec 9>"${1%.*}.lock"
    flock 9
}

# kept NAME KEY COMMAND…: links NAME beside the build to the entry for this key, which the command makes if there is none.
kept() (
    local entry
    entry=$(entry_of "$1" "$2")
    lock_entry "$entry"
    if ! is_whole "$entry"; then
        fill "$entry" "${@:3}"
        echo "made $1"
    fi
    if [ "$(readlink "$target/$1")" != "$entry" ]; then
        rm -rf "${target:?}/$1"
        ln -s "$entry" "$target/$1"
    fi
)

# Compiled crates are copied, because cargo writes beside them. It checks each of them itself, so this key only has to be a good guess.
crates_entry() {
    local key
    key=$(
        rustc -vV
        cargo tree --locked --workspace --edges all --prefix none --format '{p} {f}' | grep -v '^shoal' | LC_ALL=C sort -u
        sed -n '/^\[profile\.dev/,/^$/p' Cargo.toml | grep -v '^#'
        grep -v '^#' .ci/profile.toml
        env | grep -E '^(CARGO_(HOME|PROFILE_|BUILD_|ENCODED_)|SHOAL_CI_CARGO_CONFIG=|RUSTFLAGS=|CC=|CFLAGS=)' | LC_ALL=C sort || true
    )
    entry_of crates "$key"
}

# with_kept_crates BUILD LIST: runs a build that begins with the crates of others from the cache. If the cache lacks them, a fresh clone puts
# them there; an older build folder may hold anything. LIST prints cargo's messages about that build.
with_kept_crates() (
    local entry last is_fresh=true
    [ ! -e "$target/debug/build" ] || is_fresh=false
    entry=$(crates_entry)
    lock_entry "$entry"
    last=$(ls -td "${entry%.*}".*.sums 2>/dev/null | head -n 1 || true)
    if is_whole "$entry"; then
        # An older build folder keeps its own files, because our crates in it were compiled against them.
        if $is_fresh; then cp -a "$entry/." "$target/debug"; fi
        is_fresh=false
    elif $is_fresh && is_whole "${last%.sums}"; then
        # After a change of the dependencies, most of these still fit.
        cp -a "${last%.sums}/." "$target/debug"
    fi
    exec 9>&-
    "$1"
    if $is_fresh; then
        "$2" | grep -oE '/[0-9a-f]{16}\b' | sort -u >"$target/used-crates"
        (cd "$target/debug" && units | { grep -vFf ../used-crates || true; } | xargs -d '\n' rm -rf)
        lock_entry "$entry"
        fill "$entry" copy_crates_of_others
        echo "kept the crates of others"
    fi
)

# The folders of a build, one for each compiled crate: build/PACKAGE/HASH.
units() {
    find build -mindepth 2 -maxdepth 2
}

# copy_crates_of_others FOLDER: our own crates are left out, and so are built in every fresh clone.
copy_crates_of_others() (
    mkdir -p "$1"
    cd "$target/debug"
    units | grep -v '^build/shoal' | xargs -d '\n' cp -a --parents --target-directory "$1"
)
