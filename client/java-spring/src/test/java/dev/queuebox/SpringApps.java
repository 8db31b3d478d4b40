package dev.queuebox;

import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.queuebox.spring.QueueBoxAutoConfiguration;
import java.nio.file.Path;
import java.sql.SQLException;
import java.time.Instant;
import java.util.concurrent.Callable;
import org.springframework.boot.Banner;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;

/** A server on a new PostgreSQL database, and applications that use both. */
final class SpringApps implements AutoCloseable {
  @EnableAutoConfiguration
  static class Full {}

  @ImportAutoConfiguration(QueueBoxAutoConfiguration.class)
  static class StarterOnly {}

  final TestDatabase database = new TestDatabase(TestDatabase.Driver.POSTGRESQL);
  final TestServer server;

  SpringApps(Path directory) throws Exception {
    server = new TestServer(directory, database.storage());
  }

  static SpringApplicationBuilder offline(Class<?>... sources) {
    return new SpringApplicationBuilder(sources)
        .web(WebApplicationType.NONE)
        .bannerMode(Banner.Mode.OFF)
        .registerShutdownHook(false)
        .properties("logging.level.root=warn");
  }

  /** Returns an application with no auto-configuration but the starter's, which starts faster. */
  SpringApplicationBuilder small(Class<?>... beans) {
    return offline(beans)
        .sources(StarterOnly.class)
        .properties("queuebox.server=" + server.address);
  }

  /** Returns an application with a connection pool, JPA, Jackson and Actuator. */
  SpringApplicationBuilder full(Class<?>... beans) {
    return offline(beans)
        .sources(Full.class)
        .properties(
            "queuebox.server=" + server.address, "spring.datasource.url=" + database.jdbcUrl());
  }

  static void await(Callable<Boolean> condition) throws Exception {
    Instant end = Instant.now().plus(TestServer.WAIT);
    while (!condition.call()) {
      assertTrue(Instant.now().isBefore(end), "the condition never held");
      Thread.sleep(20);
    }
  }

  static void assertMentions(Throwable error, String text) {
    var messages = new StringBuilder();
    for (Throwable cause = error; cause != null; cause = cause.getCause()) {
      messages.append(cause.getMessage()).append('\n');
    }
    assertTrue(messages.toString().contains(text), messages.toString());
  }

  @Override
  public void close() throws SQLException {
    server.close();
    database.close();
  }
}
