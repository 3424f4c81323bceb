# The same content as gcr.io/distroless/cc-debian13:nonroot, from the same Debian packages: a C
# library, certificates, time zones and a user. No shell and no package manager.
FROM debian:trixie-slim AS files
WORKDIR /packages
RUN apt-get update \
    && apt-get download base-files libc6 libgcc-s1 libgomp1 libssl3t64 libstdc++6 libzstd1 \
        netbase tzdata zlib1g \
    && mkdir -p /root-fs/tmp /root-fs/etc/ssl/certs /root-fs/home/nonroot \
    && for package in *.deb; do dpkg -x "$package" /root-fs; done \
    && rm -rf /root-fs/usr/share/doc /root-fs/usr/share/locale \
    && chmod 1777 /root-fs/tmp && chown 65532:65532 /root-fs/home/nonroot \
    && cp /etc/ssl/certs/ca-certificates.crt /root-fs/etc/ssl/certs/ \
    && printf '%s\n' 'root:x:0:0:root:/root:/sbin/nologin' 'nobody:x:65534:65534:nobody:/nonexistent:/sbin/nologin' \
        'nonroot:x:65532:65532:nonroot:/home/nonroot:/sbin/nologin' >/root-fs/etc/passwd \
    && printf '%s\n' 'root:x:0:' 'nobody:x:65534:' 'nonroot:x:65532:' >/root-fs/etc/group

FROM scratch
COPY --from=files /root-fs /
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
USER 65532
WORKDIR /home/nonroot
ARG RECIPE
LABEL bitacora.stand-in=$RECIPE
