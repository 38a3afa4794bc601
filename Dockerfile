# One member. By itself it is a cluster of one, without TLS; docs/machines.md has more.
FROM python:3.13-slim AS build
COPY . /source
RUN python -m venv /opt/kvstore && /opt/kvstore/bin/pip install --no-cache-dir /source

FROM python:3.13-slim
COPY --from=build /opt/kvstore /opt/kvstore
RUN useradd --uid 10001 --no-create-home kvstore && install -d -o kvstore /var/lib/kvstore
# A number, so that Kubernetes can see that it is not root.
USER 10001
ENV PATH=/opt/kvstore/bin:$PATH
ENV ETCD_DATA_DIR=/var/lib/kvstore/data
ENV ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379
ENV ETCD_ADVERTISE_CLIENT_URLS=http://localhost:2379
# Health and metrics, without TLS or a login, and even before there is a quorum.
ENV ETCD_LISTEN_METRICS_URLS=http://0.0.0.0:2381
VOLUME /var/lib/kvstore
# Relative paths, such as the default data directory under a config file, stay on the volume.
WORKDIR /var/lib/kvstore
EXPOSE 2379 2380 2381
# A config file discards the variables above. If nothing listens on 2381, ask the client port.
HEALTHCHECK --interval=10s --timeout=8s --start-period=60s \
    CMD ["python", "-c", "import http.client as h, socket; c = h.HTTPConnection('127.0.0.1', 2379 if socket.socket().connect_ex(('127.0.0.1', 2381)) else 2381); c.request('GET', '/readyz'); exit(c.getresponse().status != 200)"]
# Linux would drop a signal that reaches PID 1 while Python starts. A blocked one waits for kvstore.
ENTRYPOINT ["env", "--block-signal=INT,TERM", "kvstore"]
CMD ["server"]
