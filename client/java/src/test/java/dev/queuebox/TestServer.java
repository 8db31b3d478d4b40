package dev.queuebox;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.UUID;
import java.util.regex.Pattern;

/** A server process for one test class. */
final class TestServer implements AutoCloseable {
  static final Duration WAIT = Duration.ofSeconds(60);

  final String address;
  final QueueBox client;
  private final Process process;

  static TestServer sqlite(Path directory) throws Exception {
    return new TestServer(directory, "sqlite://queuebox.db");
  }

  /** Installs the schema without starting a server. */
  static void migrate(Path directory, String storage) throws Exception {
    Path log = directory.resolve("migrate.log");
    assertEquals(0, start(log, storage, "migrate").waitFor(), Files.readString(log));
  }

  private static Process start(Path log, String storage, String... arguments) throws Exception {
    String executable = System.getenv("QUEUEBOX_TEST_SERVER_BIN");
    assertNotNull(
        executable, "set QUEUEBOX_TEST_SERVER_BIN, or skip the tests with -Dmaven.test.skip");
    var builder = new ProcessBuilder(arguments);
    builder.command().add(0, executable);
    builder.environment().keySet().removeIf(name -> name.startsWith("QUEUEBOX_"));
    builder.environment().put("QUEUEBOX_STORAGE", storage);
    builder.environment().put("QUEUEBOX_ALLOW_UNSAFE_DURABILITY", "true");
    return builder
        .directory(log.getParent().toFile())
        .redirectErrorStream(true)
        .redirectOutput(log.toFile())
        .start();
  }

  TestServer(Path directory, String storage) throws Exception {
    Path log = directory.resolve("server.log");
    process =
        start(
            log,
            storage,
            "serve",
            "--listen=127.0.0.1:0",
            "--http-listen=off",
            "--metrics-listen=off",
            "--auto-migrate");
    Runtime.getRuntime().addShutdownHook(new Thread(process::destroyForcibly));
    var listening = Pattern.compile("(?i)grpc\\W+(127\\.0\\.0\\.1:\\d+)\\D").matcher("");
    while (!listening.reset(Files.readString(log)).find()) {
      assertFalse(process.waitFor(20, MILLISECONDS), Files.readString(log));
    }
    address = listening.group(1);
    client = builder().connect();
  }

  QueueBox.Builder builder() {
    return QueueBox.builder().address(address).deadline(WAIT);
  }

  JobQueue<String, String> newQueue() {
    return client.queue(UUID.randomUUID().toString(), String.class, String.class);
  }

  @Override
  public void close() {
    client.close();
    process.destroyForcibly().onExit().join();
  }
}
