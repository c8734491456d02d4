# The static binary alone on `scratch`, run by a user other than root. There is no shell, no library
# and no package to patch.
#
#   docker build -t remora .

# The image with the Rust compiler. Override it if your registry has another name for it.
ARG RUST=rust:1.100-bookworm

FROM ${RUST} AS build
WORKDIR /src
COPY . .
# The commit that `remora version` shows.
ARG REMORA_COMMIT=
RUN program=$(scripts/build) \
    && mkdir -p /image/data && mkdir -m 1777 /image/tmp \
    && mkdir /image/bin && ln -s /remora /image/bin/etcd \
    && cp "$program" /image/remora

FROM scratch
COPY --from=build /image/remora /remora
# An empty directory, so that a new volume mounted there is owned by the user.
COPY --from=build --chown=65534:65534 /image/data /var/lib/remora
# `remora dev` keeps its data there.
COPY --from=build --chown=65534:65534 /image/tmp /tmp
# In place of etcd's image: its program, and the usual mount points of its data.
COPY --from=build /image/bin /usr/local/bin
COPY --from=build --chown=65534:65534 /image/data /bitnami/etcd
COPY --from=build --chown=65534:65534 /image/data /data
COPY --from=build --chown=65534:65534 /image/data /etcd
COPY --from=build --chown=65534:65534 /image/data /etcd-data
COPY --from=build --chown=65534:65534 /image/data /etcd_data
COPY --from=build --chown=65534:65534 /image/data /var/etcd
COPY --from=build --chown=65534:65534 /image/data /var/lib/etcd
USER 65534:65534
# HTTP (Consul's API, status), etcd's API, DNS, other agents
EXPOSE 8500 2379 8600/udp 8600/tcp 8300
ENTRYPOINT ["/remora"]
CMD ["agent", "-c", "/etc/remora.yaml"]
