package dev.queuebox;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.google.common.net.HostAndPort;
import io.grpc.Attributes;
import io.grpc.EquivalentAddressGroup;
import io.grpc.NameResolver;
import io.grpc.NameResolverProvider;
import io.grpc.NameResolverRegistry;
import io.grpc.Status;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.net.URI;
import java.net.URLEncoder;
import java.net.UnknownHostException;
import java.util.LinkedHashSet;
import java.util.Set;
import java.util.concurrent.ScheduledExecutorService;
import java.util.stream.Stream;

/**
 * Follows a host name to its current addresses. The resolver of gRPC keeps an answer for 30 s,
 * which only a system property changes, and rejects names with an underscore.
 */
final class Resolver extends NameResolver {
  private static final long INTERVAL_MS = 2000;
  private static final String SCHEME = "queuebox";

  static {
    NameResolverRegistry.getDefaultRegistry().register(new Provider());
  }

  private final HostAndPort address;
  private final Args args;
  private final ScheduledExecutorService loop = Threads.eventLoop("resolver");
  private Set<SocketAddress> current = Set.of();
  private volatile long bypassCacheUntil;

  private Resolver(HostAndPort address, Args args) {
    this.address = address;
    this.args = args;
  }

  /** Returns a channel target that selects this resolver. */
  static String target(HostAndPort address) {
    return SCHEME + ":///" + URLEncoder.encode(address.toString(), UTF_8);
  }

  private static final class Provider extends NameResolverProvider {
    @Override
    public NameResolver newNameResolver(URI target, Args args) {
      return SCHEME.equals(target.getScheme())
          ? new Resolver(HostAndPort.fromString(target.getPath().substring(1)), args)
          : null;
    }

    @Override
    public String getDefaultScheme() {
      return SCHEME;
    }

    @Override
    protected boolean isAvailable() {
      return true;
    }

    @Override
    protected int priority() {
      return 0; // The lowest, so that the application's other channels keep their resolver.
    }
  }

  @Override
  public String getServiceAuthority() {
    return address.toString();
  }

  @Override
  public void start(Listener listener) {
    loop.scheduleWithFixedDelay(() -> update(listener), 0, INTERVAL_MS, MILLISECONDS);
  }

  /** Called by gRPC when a connection ends or fails. */
  @Override
  public void refresh() {
    bypassCacheUntil = Threads.now() + 60_000;
  }

  @Override
  public void shutdown() {
    loop.shutdownNow();
  }

  private void update(Listener listener) {
    try {
      var found = new LinkedHashSet<SocketAddress>();
      var proxy =
          args.getProxyDetector()
              .proxyFor(InetSocketAddress.createUnresolved(address.getHost(), address.getPort()));
      if (proxy != null) {
        found.add(proxy);
      } else {
        Stream.of(lookUp()).forEach(ip -> found.add(new InetSocketAddress(ip, address.getPort())));
      }

      if (!found.equals(current)) {
        current = found;
        var groups = found.stream().map(EquivalentAddressGroup::new).toList();
        args.getSynchronizationContext()
            .execute(() -> listener.onAddresses(groups, Attributes.EMPTY));
      }
    } catch (IOException | RuntimeException e) {
      // Known addresses outlast an outage of the name server.
      if (current.isEmpty()) {
        listener.onError(
            Status.UNAVAILABLE.withDescription("cannot resolve " + address.getHost()).withCause(e));
      }
    }
  }

  /**
   * The JVM also caches answers for 30 s, with a process-wide setting. Its cache is case-sensitive
   * and host names are not, so a different spelling gets a fresh answer.
   */
  private InetAddress[] lookUp() throws UnknownHostException {
    long now = Threads.now();
    long bits = now < bypassCacheUntil ? now / INTERVAL_MS % 32 : 0;
    char[] name = address.getHost().toCharArray();
    for (int i = 0; i < name.length; i++) {
      if (Character.isLetter(name[i])) {
        name[i] = (char) (name[i] ^ ((bits & 1) << 5)); // This bit is the case of an ASCII letter.
        bits >>= 1;
      }
    }

    try {
      return InetAddress.getAllByName(new String(name));
    } catch (UnknownHostException e) {
      return InetAddress.getAllByName(address.getHost()); // A few resolvers do compare the case.
    }
  }
}
