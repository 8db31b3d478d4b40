package dev.queuebox;

import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.common.net.HostAndPort;
import com.google.common.net.InetAddresses;
import io.grpc.CallCredentials;
import io.grpc.ChannelCredentials;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.TlsChannelCredentials;
import java.util.concurrent.Executor;
import java.util.function.Supplier;
import java.util.regex.Pattern;

/** Builds the gRPC channel and credentials. See docs/guides/write-a-client.md for the settings. */
final class Channels {
  private static final Pattern TOKEN = Pattern.compile("[!-~]*");
  private static final Metadata.Key<String> AUTHORIZATION =
      Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

  private Channels() {}

  static HostAndPort parse(String address) {
    try {
      var parsed = HostAndPort.fromString(address).withDefaultPort(7420);
      if (!parsed.getHost().matches("[\\w.:%-]+")) {
        throw new IllegalArgumentException("invalid host");
      }
      return parsed;
    } catch (IllegalArgumentException e) {
      throw Errors.invalid("address", "must be HOST or HOST:PORT, but is \"" + address + "\"", e);
    }
  }

  static ManagedChannel open(HostAndPort address, QueueBox.Builder options) {
    try {
      return Grpc.newChannelBuilder(
              "dns:///" + address.toString().replace("[", "%5B").replace("]", "%5D"),
              security(address.getHost(), options))
          .userAgent("queuebox-java/0.1.0")
          .maxInboundMessageSize(36 << 20)
          .keepAliveTime(30, SECONDS)
          .keepAliveTimeout(10, SECONDS)
          .disableServiceConfigLookUp()
          .intercept(options.interceptors)
          .build();
    } catch (QueueBoxException e) {
      throw e;
    } catch (RuntimeException e) {
      throw Errors.invalid(
          "address",
          address
              + " cannot be used; check the TLS files, and merge META-INF/services in a fat jar: "
              + e.getMessage(),
          e);
    }
  }

  static ChannelCredentials security(String host, QueueBox.Builder options) {
    if (options.tls != null) {
      if (options.insecure) {
        throw Errors.invalid("insecure", "cannot be combined with TLS options");
      }
      return options.tls.build();
    }
    boolean loopback =
        host.equalsIgnoreCase("localhost")
            || (InetAddresses.isInetAddress(host)
                && InetAddresses.forString(host).isLoopbackAddress());
    return loopback || options.insecure
        ? InsecureChannelCredentials.create()
        : TlsChannelCredentials.create();
  }

  /** Returns credentials that call a token source on {@code callbacks}, because it may block. */
  static CallCredentials credentials(QueueBox.Builder options, Executor callbacks) {
    Supplier<String> source = options.tokenSource;
    String fixed = source == null ? validToken(options.token) : "";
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
                applier.apply(headers(validToken(source.get())));
              } catch (Throwable e) {
                applier.fail(
                    Status.UNAUTHENTICATED.withDescription("the token source failed").withCause(e));
              }
            });
      }
    };
  }

  /** Rejects characters that would make gRPC log the token as an invalid header. */
  private static String validToken(String token) {
    String stripped = Arguments.required("token", token).strip();
    if (!TOKEN.matcher(stripped).matches()) {
      throw Errors.invalid("token", "must be printable ASCII without spaces");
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
