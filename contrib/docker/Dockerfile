# Build the image from the repository root:
#   docker build --file contrib/docker/Dockerfile --tag trioetcd:0.8.0 .
# Run a single member with its data in a volume:
#   docker run --publish 2379:2379 --volume trioetcd:/var/lib/trioetcd trioetcd:0.8.0
# Pass flags after the image name, or set variables with --env or --env-file:
#   docker run --env ETCD_QUOTA_BACKEND_BYTES=8589934592 trioetcd:0.8.0 serve --name m1
# --build-arg BASE=IMAGE selects another base image, which needs glibc, useradd, and Python 3.11 to 3.14 with venv.
ARG BASE=python:3.12-slim
FROM $BASE AS build
COPY . /source
RUN python3 -m venv /opt/trioetcd && /opt/trioetcd/bin/pip install --no-cache-dir --constraint /source/constraints.txt "/source[backup]"

FROM $BASE
COPY --from=build /opt/trioetcd /opt/trioetcd
RUN useradd --uid 65532 --no-create-home trioetcd && install --directory --owner 65532 --mode 0700 /var/lib/trioetcd
RUN for name in etcd etcdctl etcdutl; do ln -s /opt/trioetcd/bin/trioetcd /usr/local/bin/$name; done
ENV PATH=/opt/trioetcd/bin:/usr/local/bin:/usr/bin:/bin
# Defaults use the ETCD_ prefix, which has the lowest precedence, so that any setting of yours overrides them.
ENV ETCD_DATA_DIR=/var/lib/trioetcd
ENV ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379
ENV ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379
ENV ETCD_COMPACT_WHEN_FULL=true
USER 65532
VOLUME /var/lib/trioetcd
EXPOSE 2379 2380
STOPSIGNAL SIGTERM
# The health check needs no login. With TLS or another HTTP port, set ETCDCTL_ENDPOINTS and ETCDCTL_CACERT, and also
# ETCDCTL_CERT and ETCDCTL_KEY if clients need a certificate.
HEALTHCHECK --interval=10s --start-period=30s CMD ["trioetcd", "endpoint", "health", "--http"]
ENTRYPOINT ["trioetcd"]
CMD ["serve"]
