# Build from the repository root: docker build -f containers/Dockerfile -t ringfort .
# Under a default seccomp profile the node uses epoll. seccomp.json in this directory allows io_uring.

FROM rust:1.95-bookworm AS build
WORKDIR /source
COPY . .
# Keep the symbol table for flame graphs.
RUN cargo build --locked --profile dist -p ringfort-node && mkdir /out && strip --strip-debug -o /out/ringfort target/dist/ringfort

FROM debian:bookworm-slim
# redis-cli is used for health checks and to create clusters.
RUN apt-get update && apt-get install -y --no-install-recommends redis-tools && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 6379 ringfort && useradd --uid 6379 --gid 6379 --home-dir /data ringfort \
    && install -d -o ringfort -g ringfort /data \
    && for name in ringfort-sentinel redis-check-rdb redis-check-aof; do ln -s ringfort /usr/local/bin/$name; done
COPY --from=build /out/ringfort /usr/local/bin/
COPY LICENSE /usr/share/doc/ringfort/
COPY containers /usr/share/doc/ringfort/containers
USER 6379:6379
WORKDIR /data
VOLUME /data
EXPOSE 6379
ENTRYPOINT ["ringfort"]
