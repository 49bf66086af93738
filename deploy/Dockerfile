# shoal in an image with no shell and no package manager: the binary, the C library and root certificates.
# Build it from the top of the repository: docker build -f deploy/Dockerfile -t shoal .
FROM rust:1.100-slim-trixie AS build
# A C compiler for the build, and the rest for the training run of deploy/build.sh.
RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev openssl python3 && rm -rf /var/lib/apt/lists/* \
    && rustup component add llvm-tools
WORKDIR /src
COPY . .
RUN deploy/build.sh && mkdir /state

FROM gcr.io/distroless/cc-debian13:nonroot
COPY --from=build /src/target/optimised/shoal /usr/bin/shoal
# A new volume that is mounted here gets this owner.
COPY --from=build --chown=65532:65532 /state /var/lib/shoal
# The uid and gid of the image's `nonroot`, as numbers, so that `runAsNonRoot` can be checked before the start.
USER 65532:65532
WORKDIR /etc/shoal
# /etc/shoal/shoal.toml comes from a volume; ports below 1024 need NET_BIND_SERVICE.
EXPOSE 8080 8443
# Asks the node's own admin listener on loopback, so that it needs no curl in the image. Whether it lives, and not whether it wants requests:
# who replaces what is unhealthy would end a node that drains.
HEALTHCHECK --interval=5s --timeout=2s --start-period=5s --retries=3 CMD ["/usr/bin/shoal", "health", "--live"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/shoal"]
CMD ["run", "-c", "/etc/shoal/shoal.toml"]
