# Runs the built binary with real applications, issuers, brokers and networks. .ci/run reads this file.

# Five processes that are killed and stopped at random, under load.
cluster() {
    SHOAL="$built/shoal" python3 bench/cluster.py faults --seconds 20 --seed 1
    SHOAL="$built/shoal" python3 bench/usage.py cluster
}

# Secrets of every kind, and a search for them in all that a node says.
secrets() {
    SHOAL="$built/shoal" python3 bench/leaks.py
}

# A node, two real brokers and the stand-in for Service Bus fail under load, and every 202 is accounted for.
queues() (
    export SHOAL="$built/shoal"
    python3 bench/queues.py kills --times 20 --rate 200
    python3 bench/queues.py broker redis --kills 2 --rate 100
    python3 bench/queues.py broker rabbitmq --kills 1 --rate 100
    python3 bench/queues.py service-bus --seconds 20 --rate 50
)

# Streams that are quiet for some seconds, between the server and the client that grpc itself has for Python.
quiet_grpc() {
    SHOAL="$built/shoal" "$target/grpc/bin/python" bench/quiet_grpc.py --seconds 5
}

# Real applications and their clients, directly and through a transparent route. git, WebDAV and Django are journeys.
applications() {
    local wanted=(minio-server skopeo openjdk=17 nodejs=26)
    distribution_peers
    from_debian applications-debian docker-registry tomcat10-common libtomcat10-java libeclipse-jdt-core-java
    # The lock file lies a level deeper than the others, so that it is no part of the key of `peers`.
    kept applications-conda "${wanted[*]} $(cat tests/applications/node/package-lock.json)" with_servers_of_npm "${wanted[@]}"
    from_pypi applications-pypi --requirement tests/applications/requirements.txt
    side_by_side busy_applications waiting_applications
}

# with_servers_of_npm PACKAGE… FOLDER: those of conda-forge, and beside them Verdaccio and the server of tus.
with_servers_of_npm() {
    local folder=${!#}
    conda_install "$@"
    mkdir "$folder/servers"
    cp tests/applications/node/package{,-lock}.json "$folder/servers"
    PATH="$folder/bin:$PATH" npm ci --prefix "$folder/servers" --ignore-scripts --no-audit --no-fund --loglevel error
}

try_applications() {
    "$target/applications-pypi/bin/python" -B tests/applications/try.py --shoal "${SHOAL:-$built/shoal}" --programs "$target" "$@"
}

busy_applications() {
    try_applications registry s3 npm jupyter tomcat tus guarded_paths
}

# Twice 70 s, in which nothing computes.
waiting_applications() {
    try_applications completions
}

# The login for browsers at Glewlwyd and django-oauth-toolkit. oidc-provider is a journey.
issuers() {
    local libraries
    distribution_peers
    libraries=$(missing_libraries glewlwyd)
    from_debian glewlwyd glewlwyd $libraries
    from_pypi django-oauth-toolkit --requirement tests/issuers/requirements.txt
    try_issuers glewlwyd django
}

try_issuers() {
    python3 -B tests/issuers/try.py --shoal "${SHOAL:-$built/shoal}" --programs "$target" "$@"
}

# network [CHECK…]: rollouts and a vanishing endpoint, with real processes in network namespaces. Creating those takes root.
network() {
    local as=()
    [ "$(id -u)" -eq 0 ] || as=(sudo -n)
    network_tools
    from_conda helm kubernetes-helm=4
    "${as[@]}" "$(command -v python3)" -B tests/network/rig.py --shoal "${SHOAL:-$built/shoal}" --helm "$target/helm/bin/helm" "$@"
}

# None of these packages starts a server or loads firewall rules.
network_tools() {
    local missing=() as=() PATH="$PATH:/usr/sbin"
    command -v ip >/dev/null || missing+=(iproute2)
    command -v nft >/dev/null || missing+=(nftables)
    command -v ping >/dev/null || missing+=(iputils-ping)
    command -v sysctl >/dev/null || missing+=(procps)
    command -v python3 >/dev/null || missing+=(python3)
    [ ${#missing[@]} -gt 0 ] || return 0
    [ "$(id -u)" -eq 0 ] || as=(sudo -n)
    "${as[@]}" apt-get update -qq
    DEBIAN_FRONTEND=noninteractive "${as[@]}" apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
}

# The package under systemd in a fresh Debian, and the image, with the manual's commands. Containers take root.
installed() {
    local as=() release="$target/installed" program PATH="$PATH:/usr/sbin"
    [ "$(id -u)" -eq 0 ] || as=(sudo -n)
    network_tools
    if ! command -v debootstrap >/dev/null || ! command -v systemd-nspawn >/dev/null; then
        "${as[@]}" apt-get update -qq
        "${as[@]}" apt-get install -y -qq --no-install-recommends debootstrap debian-archive-keyring systemd-container >/dev/null
    fi
    rm -rf "$release"
    mkdir -p "$release/programs"
    for program in shoal shoal-sim; do
        strip -o "$release/programs/$program" "$built/$program"
    done
    deploy/release.sh --from "$release/programs" --quick "$release" >/dev/null
    mkdir "$release/previous"
    git archive b5f0cd8f deploy | tar --extract --directory "$release/previous"
    strip -o "$release/previous/shoal" "$target/released-b5f0cd8f/shoal"
    "${as[@]}" "$(command -v python3)" -B tests/installed/journey.py "$release" "$@"
}

# Each landing plays these tests with the distribution's Redis.
redis_failovers() {
    local name
    for name in redis valkey; do
        from_conda "$name" "$name-server"
        SHOAL_REDIS_SERVER="$target/$name/bin/$name-server" cargo test --locked --workspace --test system -- --nocapture system::redis_failovers::
    done
}
