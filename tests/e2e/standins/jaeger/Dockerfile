# A stand-in for Jaeger: see jaeger.py.
FROM debian:trixie-slim AS messages
RUN apt-get update && apt-get install -y --no-install-recommends python3-pip
RUN pip install --break-system-packages --no-cache-dir --target /messages opentelemetry-proto==1.40.0

FROM debian:trixie-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends python3 wget \
    && rm -rf /var/lib/apt/lists/*
COPY --from=messages /messages /opt/messages
COPY jaeger.py /usr/local/bin/
ENV PYTHONPATH=/opt/messages
USER 10001
ENV JAEGER_LISTEN_HOST=0.0.0.0
EXPOSE 4318 16686
ENTRYPOINT ["python3", "-u", "/usr/local/bin/jaeger.py"]
ARG RECIPE
LABEL bitacora.stand-in=$RECIPE
