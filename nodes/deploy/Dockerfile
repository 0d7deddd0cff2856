# From the top of the repository: docker build -f nodes/deploy/Dockerfile -t featureops:0.1.5 .
FROM rust:1.100-slim-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends g++ make perl
WORKDIR /source
COPY . .
# The commit for --version, since .git is not copied.
ARG SOURCE_COMMIT
RUN cargo build --release --locked -p featureops --features vendored-openssl

# To use a binary that is already built, pass its folder: --build-context binary=FOLDER
FROM scratch AS binary
COPY --from=build /source/target/release/featureops /featureops

FROM debian:bookworm-slim
# curl: for the health check of whoever runs it without an orchestrator.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates curl tzdata && rm -rf /var/lib/apt/lists/* \
  && useradd --system --uid 10001 --home-dir /var/lib/featureops --create-home featureops \
  && chmod 0700 /var/lib/featureops \
  && install -d -m 0700 -o 10001 -g 10001 /history
COPY --from=binary /featureops /usr/bin/featureops
USER 10001:10001
ENV FEATUREOPS_DATA=/var/lib/featureops
VOLUME /var/lib/featureops
EXPOSE 7400 7401
ENTRYPOINT ["/usr/bin/featureops"]
CMD ["serve"]
