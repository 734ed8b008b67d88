# The image of Tidemark: `tidemarkd` and `tidemark` on a slim Debian, without root and without privileges.
#
#   docker build --file deploy/Dockerfile --build-arg TIDEMARK_COMMIT=$(git rev-parse --short=8 HEAD) --tag tidemark:0.6.0 .
#   docker run -p 127.0.0.1:9092:9092 -e TIDEMARK_ADVERTISED_ADDRESS=127.0.0.1:9092 tidemark:0.6.0
#
# Without access to a container registry, build the binaries on the host (Debian 12 or older) and copy them in:
#
#   cargo build --release --no-default-features
#   sudo deploy/base-images.sh
#   docker build --file deploy/Dockerfile --build-arg BUILDER=debian:bookworm-slim --tag tidemark:0.6.0 .

ARG BUILDER=rust:1.100-bookworm

FROM ${BUILDER} AS build
WORKDIR /source
COPY . .
# For `--version`. The build context has no .git.
ARG TIDEMARK_COMMIT=
# If this stage has no cargo, target/image holds the programs that were built outside. Line tables are left out: they are three
# quarters of a program, and backtraces have function names without them.
RUN if command -v cargo; then \
      cargo build --release --locked --no-default-features --bin tidemarkd --bin tidemark && mkdir -p target/image && \
      for program in tidemarkd tidemark; do strip --strip-debug -o target/image/$program target/release/$program; done; \
    fi && install --mode 0755 -D --target-directory /programs target/image/tidemarkd target/image/tidemark
# Public CAs, for `bucket_url` and the `keys_url` of token issuers. The slim image has none.
RUN mkdir /authorities && \
    if [ -f /etc/ssl/certs/ca-certificates.crt ]; then cp /etc/ssl/certs/ca-certificates.crt /authorities/; fi

FROM debian:bookworm-slim
ARG TIDEMARK_COMMIT=
LABEL org.opencontainers.image.revision=${TIDEMARK_COMMIT}
COPY --from=build /programs/ /usr/local/bin/
COPY --from=build /authorities/ /etc/ssl/certs/
# Kubernetes needs a numeric user ID to verify that it is not root. A new volume gets the owner of the directory that it is
# mounted on.
RUN groupadd --gid 10001 tidemark \
 && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin tidemark \
 && install --directory --owner tidemark --group tidemark --mode 0750 /var/lib/tidemark
USER 10001:10001
# For other settings see docs/operations/settings.md. The data is one level below the volume: there `lost+found` is not in the way,
# and the directory above exists even without a volume.
ENV TIDEMARK_LISTEN=0.0.0.0:9092 \
    TIDEMARK_HTTP_LISTEN=0.0.0.0:9644 \
    TIDEMARK_DATA_DIR=/var/lib/tidemark/data
VOLUME /var/lib/tidemark
EXPOSE 9092 9644
STOPSIGNAL SIGTERM
# Uses the shell's own sockets, so that the image needs no further program.
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s --retries=3 CMD ["bash", "-c", \
  "exec 3<>/dev/tcp/127.0.0.1/${TIDEMARK_HTTP_LISTEN##*:} && printf 'GET /health/ready HTTP/1.0\\r\\n\\r\\n' >&3 && read -r -t 2 _ status _ <&3 && [ \"$status\" = 200 ]"]
ENTRYPOINT ["tidemarkd"]
