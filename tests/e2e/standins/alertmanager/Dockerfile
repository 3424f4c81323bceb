# A real Alertmanager in Debian's version, without the web pages. It reads its templates from
# /usr/share/prometheus.
FROM debian:trixie-slim
COPY bin/prometheus-alertmanager /bin/alertmanager
COPY bin/amtool /bin/
COPY share /usr/share/prometheus
RUN mkdir -p /etc/alertmanager /alertmanager && chown 65534:65534 /alertmanager
USER 65534
WORKDIR /alertmanager
VOLUME /alertmanager
EXPOSE 9093
ENTRYPOINT ["/bin/alertmanager"]
CMD ["--config.file=/etc/alertmanager/alertmanager.yml", "--storage.path=/alertmanager"]
ARG RECIPE
LABEL bitacora.stand-in=$RECIPE
