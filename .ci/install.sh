# Installs packages of Debian, conda-forge and PyPI into the cache. .ci/run reads this file.

# from_conda NAME PACKAGE…
from_conda() {
    kept "$1" "$*" conda_install "${@:2}"
}

# conda_install PACKAGE… FOLDER
conda_install() {
    local folder=${!#} wanted=("${@:1:$#-1}") conda
    for conda in micromamba mamba conda "${CONDA:-}/bin/conda" ""; do
        ! command -v "$conda" >/dev/null || break
    done
    if [ -z "$conda" ]; then
        echo "${wanted[*]}: install micromamba, mamba or conda, which get them from conda-forge"
        return 1
    fi
    # Hard links would share a damaged file with conda's own packages, and bring it back.
    CONDA_ALWAYS_COPY=true MAMBA_ALWAYS_COPY=true \
        "$conda" create --yes --quiet --prefix "$folder" --override-channels --channel conda-forge "${wanted[@]}" >/dev/null
}

# from_debian NAME PACKAGE…: their files, without the packages that they depend on.
from_debian() {
    kept "$1" "$*" unpack_packages "${@:2}"
}

# unpack_packages PACKAGE… FOLDER
unpack_packages() {
    local name
    for name in "${@:1:$#-1}"; do
        unpack_package "$name" "${!#}"
    done
}

# unpack_package NAME FOLDER: installing Debian's package would start a server.
unpack_package() {
    local as=()
    mkdir -p "$2"
    if ! (cd "$2" && apt-get download -qq "$1") 2>/dev/null; then
        [ "$(id -u)" -eq 0 ] || as=(sudo -n)
        "${as[@]}" apt-get update -qq
        (cd "$2" && apt-get download -qq "$1")
    fi
    (cd "$2" && dpkg -x "$1"_*.deb . && rm "$1"_*.deb)
}

# missing_libraries PACKAGE…: lists the shared libraries that apt would install with them. Their names differ between distributions.
missing_libraries() {
    local as=()
    [ "$(id -u)" -eq 0 ] || as=(sudo -n)
    apt-get install --simulate "$@" >/dev/null 2>&1 || "${as[@]}" apt-get update -qq >&2
    apt-get install --simulate --no-install-recommends "$@" | awk '$1 == "Inst" && $2 ~ /^lib/ && $2 !~ /^libjs-|-perl$/ { print $2 }' | sort
}

# from_pypi NAME ARGUMENT…: an environment with what `pip install` gets for these arguments. The last may be a file of requirements.
from_pypi() {
    local key
    key="$* $(python3 -c 'import os, sys; print(sys.version, os.path.realpath(sys.executable))')"
    [ ! -f "${!#}" ] || key+=$(cat "${!#}")
    kept "$1" "$key" pip_install "${@:2}"
}

# pip_install ARGUMENT… FOLDER: all environments share one pip, because each copy of it takes seconds.
pip_install() {
    local folder=${!#} pip="$target/pip"
    "$pip/bin/pip" --version >/dev/null 2>&1 || python3 -m venv --clear "$pip"
    python3 -m venv --without-pip "$folder"
    "$pip/bin/pip" --python "$folder/bin/python" install --quiet --disable-pip-version-check "${@:1:$#-1}"
}
