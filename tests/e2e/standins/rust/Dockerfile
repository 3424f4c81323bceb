# The machine's Rust toolchain on Debian, with the same extra packages as the slim image. .ci/images
# creates `toolchain.tar` and `cargo` (the machine's cargo settings for registries, if any).
FROM debian:trixie-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates gcc libc6-dev \
    && rm -rf /var/lib/apt/lists/*
ADD toolchain.tar /usr/local/
COPY cargo /usr/local/cargo
ENV CARGO_HOME=/usr/local/cargo \
    SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
ARG RECIPE
LABEL bitacora.stand-in=$RECIPE
