package dev.queuebox;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.common.base.Suppliers;
import com.google.common.net.HostAndPort;
import com.google.common.net.InetAddresses;
import io.grpc.CallCredentials;
import io.grpc.ChannelCredentials;
import io.grpc.ClientInterceptor;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.TlsChannelCredentials;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Executor;
import java.util.function.Supplier;
import java.util.regex.Pattern;

/** Builds the gRPC channel and credentials. See docs/internals/write-a-client.md. */
final class Channels {
  static final String PLAINTEXT = "QUEUEBOX_SERVER_PLAINTEXT";
  private static final String TOKEN_FILE = "QUEUEBOX_TOKEN_FILE";
  private static final Pattern TOKEN = Pattern.compile("[!-~]*");
  private static final Metadata.Key<String> AUTHORIZATION =
      Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

  private Channels() {}

  static HostAndPort parse(String field, String address) {
    try {
      var parsed = HostAndPort.fromString(address).withDefaultPort(7420);
      if (!parsed.getHost().matches("[\\w.:%-]+")) {
        throw new IllegalArgumentException("invalid host");
      }
      return parsed;
    } catch (IllegalArgumentException e) {
      throw Errors.invalid(field, "must be HOST or HOST:PORT, but is \"" + address + "\"", e);
    }
  }

  static ManagedChannel open(
      HostAndPort address, ChannelCredentials security, List<ClientInterceptor> interceptors) {
    try {
      return Grpc.newChannelBuilder(Resolver.target(address), security)
          .userAgent("queuebox-java/0.1.0")
          .maxInboundMessageSize(36 << 20)
          .keepAliveTime(10, SECONDS)
          .keepAliveTimeout(5, SECONDS)
          .disableServiceConfigLookUp()
          .intercept(interceptors)
          .build();
    } catch (RuntimeException e) {
      throw Errors.invalid(
          "address",
          address
              + " cannot be used; check the TLS files, and merge META-INF/services in a fat jar: "
              + e.getMessage(),
          e);
    }
  }

  /** Returns the transport that an option or variable selects, or null if none does. */
  static ChannelCredentials configuredSecurity(QueueBox.Builder options, TlsFiles files) {
    if (options.insecure) {
      if (options.tls) {
        throw Errors.invalid("insecure", "cannot be combined with TLS options");
      }
      return InsecureChannelCredentials.create();
    }

    boolean tls = options.tls || flag(options, "QUEUEBOX_SERVER_TLS") || !files.isEmpty();
    if (!options.tls && flag(options, PLAINTEXT)) {
      if (tls) {
        throw Errors.invalid(
            PLAINTEXT,
            "cannot be combined with QUEUEBOX_SERVER_TLS, QUEUEBOX_CA_CERT or QUEUEBOX_CLIENT_CERT");
      }
      return InsecureChannelCredentials.create();
    }
    return tls ? files.credentials() : null;
  }

  static ChannelCredentials defaultSecurity(String host) {
    boolean loopback =
        host.equalsIgnoreCase("localhost")
            || (InetAddresses.isInetAddress(host)
                && InetAddresses.forString(host).isLoopbackAddress());
    return loopback ? InsecureChannelCredentials.create() : TlsChannelCredentials.create();
  }

  private static boolean flag(QueueBox.Builder options, String variable) {
    String value = options.variable(variable, "false");
    if (!value.matches("(?i)true|1|yes|false|0|no")) {
      throw Errors.invalid(variable, "must be true or false, but is \"" + value + "\"");
    }
    return value.matches("(?i)true|1|yes");
  }

  static String read(String source, String path) {
    try {
      return Files.readString(Path.of(path), ISO_8859_1);
    } catch (IOException e) {
      throw Errors.invalid(source, "cannot be read: " + e, e);
    }
  }

  /** Returns the source of a token that can change, or null if the token is fixed. */
  static Supplier<String> tokenSource(QueueBox.Builder options) {
    String file = options.variable(TOKEN_FILE, null);
    if (options.tokenSource != null || options.token != null || file == null) {
      return options.tokenSource;
    }

    // Platforms replace the file before its token expires.
    Supplier<String> source =
        Suppliers.memoizeWithExpiration(
                () -> validToken(TOKEN_FILE, read(TOKEN_FILE, file)), 1, SECONDS)
            ::get;
    if (source.get().isEmpty()) {
      throw Errors.invalid(TOKEN_FILE, "names the empty file " + file);
    }
    return source;
  }

  /** Returns credentials that call a token source on {@code callbacks}, because it may block. */
  static CallCredentials credentials(
      QueueBox.Builder options, Supplier<String> source, Executor callbacks) {
    String field = options.token == null ? "QUEUEBOX_TOKEN" : "token";
    String fixed =
        source != null
            ? ""
            : validToken(field, Objects.toString(options.token, options.variable(field, "")));

    return new CallCredentials() {
      @Override
      public void applyRequestMetadata(RequestInfo info, Executor unused, MetadataApplier applier) {
        if (source == null) {
          applier.apply(headers(fixed));
          return;
        }
        callbacks.execute(
            () -> {
              try {
                applier.apply(headers(validToken("token", source.get())));
              } catch (Throwable e) {
                applier.fail(
                    Status.UNAUTHENTICATED.withDescription("the token source failed").withCause(e));
              }
            });
      }
    };
  }

  /** Rejects characters that would make gRPC log the token as an invalid header. */
  private static String validToken(String field, String token) {
    String stripped = Arguments.required(field, token).strip();
    if (!TOKEN.matcher(stripped).matches()) {
      throw Errors.invalid(field, "must be printable ASCII without spaces");
    }
    return stripped;
  }

  private static Metadata headers(String token) {
    var headers = new Metadata();
    if (!token.isEmpty()) {
      headers.put(AUTHORIZATION, "Bearer " + token);
    }
    return headers;
  }
}
