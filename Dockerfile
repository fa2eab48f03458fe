# Two images with the static corestone binary and no shell: the ordinary one, and with
# `--target etcd` one that stands in for etcd's. See tuning/container/README.md.
ARG RUST_VERSION=1
FROM rust:${RUST_VERSION}-bookworm AS build
WORKDIR /source
COPY . .
RUN tuning/container/rootfs.sh /rootfs

FROM golang:1-bookworm AS build-etcd
COPY --from=build /rootfs /rootfs
COPY tuning/container/etcd-rootfs.sh /
RUN /etcd-rootfs.sh /rootfs

FROM scratch AS etcd
COPY --from=build-etcd /rootfs /
USER 0:0
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
ENV PATH=/usr/local/bin
CMD ["/usr/local/bin/etcd"]

FROM scratch AS corestone
COPY --from=build /rootfs /
COPY --from=build --chown=65532:65532 /rootfs/var/lib/corestone /var/lib/corestone
USER 65532:65532
WORKDIR /var/lib/corestone
VOLUME /var/lib/corestone
EXPOSE 2379 2380
ENV PATH=/usr/local/bin
ENTRYPOINT ["corestone"]
