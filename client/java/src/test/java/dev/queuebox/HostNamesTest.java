package dev.queuebox;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.net.InetAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Runs a client in a JVM that has its own hosts file. */
class HostNamesTest {
  @Test
  void shutdownHookReachesAMovedNameWithAnUnderscore(@TempDir Path directory) throws Exception {
    Path hosts = Files.writeString(directory.resolve("hosts"), "127.0.0.2 q_s");
    Path log = directory.resolve("output");
    try (var server = TestServer.sqlite(directory)) {
      var process =
          new ProcessBuilder(
                  System.getProperty("java.home") + "/bin/java",
                  "-XX:TieredStopAtLevel=1",
                  "-Djdk.net.hosts.file=" + hosts,
                  // Longer than the test, so that the client cannot wait for the cache to expire.
                  "-Dsun.net.inetaddr.ttl=3600",
                  "-cp",
                  System.getProperty("java.class.path"),
                  Program.class.getName(),
                  server.address.replace("127.0.0.1", "q_s"),
                  hosts.toString())
              .redirectErrorStream(true)
              .redirectOutput(log.toFile())
              .start();
      assertEquals(0, process.waitFor(), Files.readString(log));
      var claims = server.client.queue("q", String.class).claim(2, Duration.ZERO);
      assertEquals(
          List.of("moved"), claims.stream().map(Job::data).toList(), Files.readString(log));
    }
  }

  static class Program {
    private Program() {}

    public static void main(String[] args) throws Exception {
      InetAddress.getAllByName("q_s"); // Caches the old address.
      // Unlike DNS and the system's hosts file, the JDK's hosts file is case-sensitive.
      Files.writeString(Path.of(args[1]), "127.0.0.1 q_s Q_s q_S Q_S");
      var client =
          QueueBox.builder().address(args[0]).insecure().deadline(TestServer.WAIT).connect();
      Runtime.getRuntime()
          .addShutdownHook(new Thread(() -> client.queue("q", String.class).enqueue("moved")));
    }
  }
}
