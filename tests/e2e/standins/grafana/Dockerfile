# A stand-in for Grafana: see grafana.py.
FROM debian:trixie-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends python3 python3-yaml wget \
    && rm -rf /var/lib/apt/lists/* \
    && mkdir -p /var/lib/grafana /etc/grafana/provisioning && chown 472:0 /var/lib/grafana
COPY grafana.py /usr/local/bin/
USER 472
EXPOSE 3000
ENTRYPOINT ["python3", "-u", "/usr/local/bin/grafana.py"]
ARG RECIPE
LABEL bitacora.stand-in=$RECIPE
