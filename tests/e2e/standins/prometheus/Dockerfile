# A real Prometheus in Debian's version, without the web pages.
FROM debian:trixie-slim
COPY bin/prometheus bin/promtool /bin/
RUN mkdir -p /etc/prometheus /prometheus && chown 65534:65534 /prometheus
USER 65534
WORKDIR /prometheus
VOLUME /prometheus
EXPOSE 9090
ENTRYPOINT ["/bin/prometheus"]
CMD ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
ARG RECIPE
LABEL bitacora.stand-in=$RECIPE
