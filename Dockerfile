# The image of one node. Build: docker build -t bitacora:dev .   More: docs/deploy.md

# The manifests, with an empty crate in place of each source directory.
FROM rust:1.95-slim-trixie AS manifests
WORKDIR /bitacora
COPY . .
RUN for crate in . clients/rust crates/* tools/*; do \
        rm -rf "$crate/src" "$crate/tests" && mkdir "$crate/src" && touch "$crate/src/lib.rs"; \
    done \
    && echo 'fn main() {}' >src/main.rs

FROM rust:1.95-slim-trixie AS build
# The build of jemalloc needs make.
RUN apt-get update \
    && apt-get install -y --no-install-recommends make \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /bitacora

# Builds the dependencies first, in a layer that a change of the source does not invalidate. Cache
# mounts are not used, because not every builder supports them.
COPY --from=manifests /bitacora .
RUN cargo build --release --locked \
    && rm -rf src target/release/bitacora target/release/deps/*bitacora* target/release/.fingerprint/bitacora-*

# The source revision, for the metric bitacora_build_info.
ARG BITACORA_REVISION=unknown
ENV BITACORA_REVISION=$BITACORA_REVISION
COPY crates crates
COPY clients/rust clients/rust
COPY src src
RUN cargo build --release --locked --bin bitacora \
    && objcopy --strip-debug target/release/bitacora /usr/local/bin/bitacora \
    && install -d -o 65532 -g 65532 -m 0750 /image/var/lib/bitacora


# Distroless stops updating old Debian releases, and Dependabot does not propose a newer one, because
# the release is part of the name. The stages above must not use a newer Debian than this one.
FROM gcr.io/distroless/cc-debian13:nonroot
# The user below owns these directories: a new named volume takes its owner from here.
COPY --from=build --chown=65532:65532 /image/var/lib/bitacora /var/lib/bitacora
COPY --from=build --chown=65532:65532 /image/var/lib/bitacora /var/backups/bitacora
COPY --from=build /usr/local/bin/bitacora /usr/local/bin/bitacora

# Other machines can reach a container. So a node starts only with a cluster secret, or with
# BITACORA_INSECURE=all.
ENV BITACORA_LISTEN=0.0.0.0:5000 \
    BITACORA_DATA_DIR=/var/lib/bitacora
USER 65532:65532
EXPOSE 5000
VOLUME /var/lib/bitacora
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s --retries=3 \
    CMD ["/usr/local/bin/bitacora", "probe", "ready"]
ENTRYPOINT ["/usr/local/bin/bitacora"]
CMD ["serve"]

# These lines are last, so that a new revision changes no other layers.
ARG BITACORA_REVISION=unknown
LABEL org.opencontainers.image.title="bitacora" \
      org.opencontainers.image.description="A replicated logbook and key-value store" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.revision="$BITACORA_REVISION"
