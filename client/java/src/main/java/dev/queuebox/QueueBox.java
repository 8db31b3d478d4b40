package dev.queuebox;

import io.grpc.ClientInterceptor;
import io.opentelemetry.api.OpenTelemetry;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Supplier;

/**
 * A client of a QueueBox server. It is thread-safe and connects on first use. Share one client in
 * an application.
 *
 * <pre>{@code
 * try (var client = QueueBox.connect()) {
 *   var greetings = client.queue("greetings", String.class);
 *   greetings.enqueue("Ada");
 *   client.worker().handle(greetings, 8, job -> "Hello, " + job.data()).run();
 * }
 * }</pre>
 */
public final class QueueBox implements AutoCloseable {
  final Transport transport;
  final Tracing tracing;
  final String workerId;
  final boolean generateKeys;
  final Renewer renewer;
  final Settler settler;
  final Declarer declarer;
  final Transactions transactions;
  final Set<Worker> workers = ConcurrentHashMap.newKeySet();

  /** IDs of the messages whose handlers are running (K8). */
  final Set<String> running = ConcurrentHashMap.newKeySet();

  /** All workers share it, because a crash ends them all. */
  final Isolation isolation = new Isolation(Threads::now);

  /** What the renewer or the settler threw, or null. Either may have stalled for good since. */
  volatile Throwable broken;

  private QueueBox(Builder options) {
    transport = new Transport(options);
    tracing = options.tracing;
    generateKeys = options.generateKeys;
    workerId = options.workerId == null ? defaultWorkerId() : options.workerId;
    renewer = new Renewer(transport, e -> broken = e);
    settler = new Settler(transport, e -> broken = e);
    declarer = new Declarer(transport);
    transactions = new Transactions(tracing, options.dialect, options.schema, options.recorder);
  }

  /** Returns a client for the address in {@code QUEUEBOX_SERVER}, or else 127.0.0.1:7420. */
  public static QueueBox connect() {
    return builder().connect();
  }

  /** Returns a client for {@code host} or {@code host:port}. The default port is 7420. */
  public static QueueBox connect(String address) {
    return builder().address(address).connect();
  }

  /** Returns a builder for a client with credentials, tracing or other options. */
  public static Builder builder() {
    return new Builder();
  }

  /** Returns a queue with JSON payloads and untyped JSON results. */
  public <T> JobQueue<T, Object> queue(String name, Class<T> payload) {
    return queue(name, payload, Object.class);
  }

  /** Returns a queue with JSON payloads and results. */
  public <T, R> JobQueue<T, R> queue(String name, Class<T> payload, Class<R> result) {
    return queue(name, Codec.json(payload), Codec.json(result));
  }

  /** Returns a queue with the given codecs. This method does not call the server. */
  public <T, R> JobQueue<T, R> queue(String name, Codec<T> payload, Codec<R> result) {
    return new JobQueue<>(this, name, "", null, () -> {}, payload, result);
  }

  /** Returns a new worker without handlers. */
  public Worker worker() {
    return new Worker(this);
  }

  /**
   * Stops this client's workers gracefully and closes the connection. Unsettled {@link Claim
   * claims} are lost, and their messages are redelivered when the leases expire. It waits up to 2 s
   * for a background declaration. In a handler, this method returns at once and the client closes
   * in the background.
   */
  @Override
  public void close() {
    workers.forEach(Worker::requestStop);
    if (workers.stream().anyMatch(Worker::inHandler)) {
      Threads.daemons("closer").newThread(this::close).start();
      return;
    }
    workers.forEach(Worker::stopAndWait);
    declarer.close();
    transport.close();
    renewer.close();
    settler.close();
  }

  private static String defaultWorkerId() {
    String host;
    try {
      host = InetAddress.getLocalHost().getHostName();
    } catch (UnknownHostException e) {
      host = "java";
    }
    return host
        + "-"
        + ProcessHandle.current().pid()
        + "-"
        + Integer.toHexString(ThreadLocalRandom.current().nextInt());
  }

  /**
   * Client options. They override the {@code QUEUEBOX_} environment variables of
   * docs/reference/sdks.md. By default, a loopback address uses plaintext and any other uses TLS.
   */
  public static final class Builder {
    Map<String, String> environment = System.getenv();
    String address;
    String token;
    Supplier<String> tokenSource;
    boolean tls;
    Path caFile;
    Path certFile;
    Path keyFile;
    boolean insecure;
    long deadlineMs = 10_000;
    List<ClientInterceptor> interceptors = List.of();
    TransactionRecorder recorder;
    private String workerId;
    private boolean generateKeys = true;
    private Dialect dialect;
    private String schema;
    private Tracing tracing = new Tracing() {};

    private Builder() {}

    /** Reads the {@code QUEUEBOX_} variables from a map instead of the process's environment. */
    public Builder environment(Map<String, String> variables) {
      environment = Map.copyOf(Arguments.required("environment", variables));
      return this;
    }

    /** Sets the server's {@code host} or {@code host:port}. The default port is 7420. */
    public Builder address(String address) {
      this.address = Arguments.text("address", address);
      return this;
    }

    /** Sets the bearer token. The default is {@code QUEUEBOX_TOKEN}. */
    public Builder token(String token) {
      this.token = Arguments.required("token", token);
      tokenSource = null;
      return this;
    }

    /** Gets a token for each request from {@code source}, which must be thread-safe. */
    public Builder token(Supplier<String> source) {
      tokenSource = Arguments.required("token", source);
      return this;
    }

    /** Uses TLS even for a loopback address. */
    public Builder tls() {
      tls = true;
      return this;
    }

    /** Uses TLS and trusts the certificates in a PEM file instead of the JVM's trust store. */
    public Builder caFile(Path file) {
      caFile = Arguments.required("ca_file", file);
      return tls();
    }

    /**
     * Uses TLS with a PEM certificate and an unencrypted PKCS #8 key. Both are read again after a
     * failed connection, as is the CA file.
     */
    public Builder clientCertificate(Path certificate, Path key) {
      certFile = Arguments.required("cert_file", certificate);
      keyFile = Arguments.required("key_file", key);
      return tls();
    }

    /** Uses plaintext for any address. Tokens and payloads are then visible on the network. */
    public Builder insecure() {
      insecure = true;
      return this;
    }

    /** Limits the total time of an enqueue or cancel, including retries. The default is 10 s. */
    public Builder deadline(Duration deadline) {
      deadlineMs = Arguments.positiveMillis("deadline", deadline);
      return this;
    }

    /**
     * Sets whether an enqueue without an idempotency key gets a generated one. The default is true.
     * False saves an index entry, but a request that may have reached the server is not retried.
     */
    public Builder generateKeys(boolean generate) {
      generateKeys = generate;
      return this;
    }

    /** Sets the unique name that operators see. The default includes the host and process ID. */
    public Builder workerId(String id) {
      workerId = Arguments.name("worker_id", id);
      return this;
    }

    /** Records spans and propagates W3C trace context. Requires {@code opentelemetry-api}. */
    public Builder openTelemetry(OpenTelemetry openTelemetry) {
      tracing = new OpenTelemetryTracing(Arguments.required("open_telemetry", openTelemetry));
      return this;
    }

    /**
     * Sets where {@link JobQueue#enqueueIn} and {@link JobQueue#completeIn} find QueueBox's
     * routines. On PostgreSQL and SQL Server it is a schema, and the default is {@code queuebox}.
     * On MySQL and MariaDB it is a database, and the default is the connection's.
     */
    public Builder schema(String schema) {
      this.schema = Arguments.identifier("schema", schema);
      return this;
    }

    /** Sets the engine of JDBC transactions. By default, each connection's driver reports it. */
    public Builder dialect(Dialect dialect) {
      this.dialect = Arguments.required("dialect", dialect);
      return this;
    }

    /** Returns the client. This method does not call the server. */
    public QueueBox connect() {
      return new QueueBox(this);
    }

    String variable(String name, String fallback) {
      String value = environment.get(name);
      return value == null || value.isBlank() ? fallback : value.strip();
    }
  }
}
