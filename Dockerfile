# An image with the static corestone binary and no shell. See tuning/container/README.md.
FROM rust:1-bookworm AS build
WORKDIR /source
COPY . .
RUN tuning/container/rootfs.sh /rootfs

FROM scratch
COPY --from=build /rootfs /
COPY --from=build --chown=65532:65532 /rootfs/var/lib/corestone /var/lib/corestone
USER 65532:65532
WORKDIR /var/lib/corestone
VOLUME /var/lib/corestone
EXPOSE 2378 2379 2380
ENV PATH=/usr/local/bin
ENTRYPOINT ["corestone"]
