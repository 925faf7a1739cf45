# The broker image: a Redis or Valkey server with its announcer. See docs/broker-image.md. Build from the repository's root:
#
#   docker build -f deploy/Dockerfile -t flota-broker .
#
# This needs BuildKit, the default since Docker 23. Buildah needs `--format docker` to keep the health check.

# The builder's glibc must not be newer than that of the base.
ARG BUILDER=rust:1-bookworm
# A Debian-based image with Redis 6.2 or later, or Valkey, such as valkey/valkey:9.
# Alpine does not work. A server opens only volumes whose snapshot format it knows; append-only files start with one.
#
#   Server               Licence                    Writes the format      Its volumes open in
#   Redis 6.2, 7.0, 7.2  BSD-3-Clause               REDIS0009, 0010, 0011  the same or a later Redis; Valkey 9
#   Redis 7.4            RSALv2 or SSPLv1           REDIS0012              Redis 7.4 and 8.8
#   Redis 8.8            RSALv2, SSPLv1 or AGPLv3   REDIS0014              Redis 8.8
#   Valkey 9             BSD-3-Clause               VALKEY080              Valkey 9
ARG BASE=redis:7.4-bookworm

# To use the prebuilt binary DIR/flota instead of this stage, pass `--build-context binary=DIR`.
FROM ${BUILDER} AS binary
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --release --locked --package flota \
    && cp target/release/flota /flota

FROM ${BASE}
LABEL org.opencontainers.image.title="flota-broker" \
      org.opencontainers.image.description="A Redis or Valkey server that announces itself to Flota services"
USER 0:0
# The entrypoint checks certificates with openssl, and flota needs the system's roots for public CAs.
RUN if ! command -v openssl >/dev/null || [ ! -s /etc/ssl/certs/ca-certificates.crt ]; then \
        apt-get update && apt-get install -y --no-install-recommends ca-certificates openssl && rm -rf /var/lib/apt/lists/*; \
    fi
COPY --from=binary /flota /usr/local/bin/flota
COPY deploy/entrypoint.sh /usr/local/lib/flota/
COPY deploy/entrypoint/ /usr/local/lib/flota/entrypoint/
# RELEASING.md adds the third-party notices to an image that will be published.
COPY LICENSE-* /usr/local/share/doc/flota/
# The modes must not depend on the checkout's umask. Group 0 is for platforms that assign another user id.
# The last command fails the build if flota needs a newer glibc.
RUN chmod -R a+rX /usr/local/lib/flota /usr/local/share/doc/flota \
    && chmod 755 /usr/local/bin/flota /usr/local/lib/flota/entrypoint.sh \
    && ln -s ../lib/flota/entrypoint.sh /usr/local/bin/entrypoint.sh \
    && install -d -o 999 -g 0 -m 770 /data \
    && flota --version

# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 999:999
WORKDIR /data
VOLUME /data
EXPOSE 6379/tcp 6380/tcp 63000/udp
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["/usr/local/bin/entrypoint.sh", "health"]
ENTRYPOINT ["/usr/local/bin/entrypoint.sh"]
CMD []
