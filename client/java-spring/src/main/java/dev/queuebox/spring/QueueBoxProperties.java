package dev.queuebox.spring;

import dev.queuebox.JobQueue;
import dev.queuebox.QueueSettings;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.function.Consumer;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;

/**
 * The starter's properties. Each connection property has the name and the meaning of one of the
 * SDK's environment variables.
 *
 * @param server The server's host or host:port. The default is 127.0.0.1:7420.
 * @param token The bearer token.
 * @param tokenFile A file with the bearer token, which may be replaced.
 * @param serverPlaintext Whether to use plaintext for an address other than loopback.
 * @param serverTls Whether to use TLS for a loopback address.
 * @param caCert A PEM file with the certificates to trust.
 * @param clientCert A PEM file with the client's certificate.
 * @param clientKey A PEM file with the client's unencrypted PKCS #8 key.
 * @param schema Where QueueBox's routines are: a schema, or a database on MySQL and MariaDB.
 * @param sharedDatabase Whether the server uses the application's database, so that every enqueue
 *     is SQL. The default is true if the application has a DataSource.
 * @param dataSource The name of the DataSource bean of QueueBox's database. The default is the only
 *     or primary one.
 * @param applicationMapper Whether to use the application's Jackson mapper, if it has one, instead
 *     of the SDK's portable JSON.
 * @param testing Whether to record messages in a QueueBoxTester bean and run no worker. The default
 *     is true in a context of Spring's test framework.
 * @param worker The worker's options.
 * @param queues The concurrency, prefetch and declared settings of each queue, by name.
 */
@ConfigurationProperties(prefix = "queuebox", ignoreUnknownFields = false)
public record QueueBoxProperties(
    String server,
    String token,
    String tokenFile,
    Boolean serverPlaintext,
    Boolean serverTls,
    String caCert,
    String clientCert,
    String clientKey,
    String schema,
    Boolean sharedDatabase,
    String dataSource,
    @DefaultValue("true") boolean applicationMapper,
    boolean testing,
    @DefaultValue Worker worker,
    @DefaultValue Map<String, Queue> queues) {

  /**
   * The worker's options.
   *
   * @param enabled Whether this process runs the handlers.
   * @param lease How soon a message is redelivered after this process dies. Zero uses each queue's
   *     setting.
   * @param handlerTimeout The limit of each handler call.
   */
  public record Worker(
      @DefaultValue("true") boolean enabled,
      @DefaultValue("0s") Duration lease,
      @DefaultValue("30m") Duration handlerTimeout) {}

  /**
   * How many of a queue's handlers run at once in this process, how many more messages the worker
   * may {@link dev.queuebox.Worker#prefetch prefetch}, and the queue's {@link QueueSettings}.
   */
  public record Queue(
      @DefaultValue("1") int concurrency,
      @DefaultValue("0") int prefetch,
      Integer maxAttempts,
      Duration minBackoff,
      Duration maxBackoff,
      Double multiplier,
      Double jitter,
      Duration defaultLease,
      Integer maxInFlight,
      Double maxClaimsPerSecond,
      Integer maxInFlightPerGroup,
      Double maxClaimsPerSecondPerGroup,
      Boolean blockOnDead) {

    /** Returns nothing if no setting is given, because a declaration needs a permission. */
    Optional<QueueSettings> settings() {
      var settings = new QueueSettings();
      boolean any =
          set(maxAttempts, settings::maxAttempts)
              | set(minBackoff, settings::minBackoff)
              | set(maxBackoff, settings::maxBackoff)
              | set(multiplier, settings::multiplier)
              | set(jitter, settings::jitter)
              | set(defaultLease, settings::defaultLease)
              | set(maxInFlight, settings::maxInFlight)
              | set(maxClaimsPerSecond, settings::maxClaimsPerSecond)
              | set(maxInFlightPerGroup, settings::maxInFlightPerGroup)
              | set(maxClaimsPerSecondPerGroup, settings::maxClaimsPerSecondPerGroup)
              | set(blockOnDead, settings::blockOnDead);
      return any ? Optional.of(settings) : Optional.empty();
    }
  }

  /** Attaches the settings that are configured for a queue, if any. */
  <T, R> JobQueue<T, R> withSettings(JobQueue<T, R> queue) {
    Queue options = queues.get(queue.name());
    return options == null ? queue : options.settings().map(queue::withSettings).orElse(queue);
  }

  /** Returns the connection properties as the SDK's variables. */
  Map<String, String> variables() {
    var variables = new HashMap<String, String>();
    set(server, value -> variables.put("QUEUEBOX_SERVER", value));
    set(token, value -> variables.put("QUEUEBOX_TOKEN", value));
    set(tokenFile, value -> variables.put("QUEUEBOX_TOKEN_FILE", value));
    set(serverPlaintext, value -> variables.put("QUEUEBOX_SERVER_PLAINTEXT", value.toString()));
    set(serverTls, value -> variables.put("QUEUEBOX_SERVER_TLS", value.toString()));
    set(caCert, value -> variables.put("QUEUEBOX_CA_CERT", value));
    set(clientCert, value -> variables.put("QUEUEBOX_CLIENT_CERT", value));
    set(clientKey, value -> variables.put("QUEUEBOX_CLIENT_KEY", value));
    return variables;
  }

  private static <T> boolean set(T value, Consumer<T> setter) {
    Optional.ofNullable(value).ifPresent(setter);
    return value != null;
  }

  /** Omits the token. */
  @Override
  public String toString() {
    return "QueueBoxProperties[server=" + server + "]";
  }
}
