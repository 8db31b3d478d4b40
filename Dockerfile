# syntax=docker/dockerfile:1
# The image contains a static binary that runs as an unprivileged user. It has no shell or libc.
FROM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
COPY gen/go.mod gen/go.sum gen/
COPY client/go/go.mod client/go/go.sum client/go/
RUN go mod download
# Copy only the server's sources, so that other files of the clone do not invalidate the build.
COPY client/go client/go
COPY cmd cmd
COPY gen gen
COPY internal internal
COPY server server
COPY storage storage
ARG VERSION=dev
RUN CGO_ENABLED=0 go build -trimpath -ldflags "-s -w -X main.version=${VERSION}" -o /out/queuebox-server ./cmd/queuebox-server
# Create the directory for the default SQLite file here, because scratch has no mkdir.
RUN mkdir -p /out/data

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/queuebox-server /usr/local/bin/queuebox-server
COPY --from=build --chown=65532:65532 /out/data /var/lib/queuebox
USER 65532:65532
WORKDIR /var/lib/queuebox
VOLUME /var/lib/queuebox
# A published port cannot reach the container's loopback address, so listen on all interfaces.
# The server then starts only with TLS and authentication, or with --insecure.
ENV QUEUEBOX_LISTEN=0.0.0.0:7420
ENV QUEUEBOX_METRICS_LISTEN=0.0.0.0:7421
# To publish the HTTP API, also set QUEUEBOX_HTTP_LISTEN=0.0.0.0:7422.
# To receive webhooks, also set QUEUEBOX_INBOX_LISTEN=0.0.0.0:7423.
EXPOSE 7420 7421 7422 7423
HEALTHCHECK --interval=5s --timeout=4s --start-period=30s CMD ["/usr/local/bin/queuebox-server", "healthcheck"]
ENTRYPOINT ["/usr/local/bin/queuebox-server"]
