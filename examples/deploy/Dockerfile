# Builds an image with the command-line tool. The build context is the root of the repository.

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# For the `etcd` feature, first install protobuf-compiler and libprotobuf-dev.
RUN cargo install --locked --path . --features cli,k8s,postgres,redis --root /out \
    && strip /out/bin/lockkit

FROM debian:bookworm-slim
# TLS needs the certificate authorities. `--tz` prefers the system's time zones to its built-in copy.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates tzdata \
    && rm -rf /var/lib/apt/lists/*
COPY --from=build /out/bin/lockkit /usr/local/bin/lockkit
# Copy your job or worker to /opt here.
# `runAsNonRoot` in Kubernetes needs a numeric user.
USER 65532:65532
ENTRYPOINT ["lockkit"]
