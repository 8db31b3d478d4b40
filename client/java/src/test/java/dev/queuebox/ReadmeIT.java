package dev.queuebox;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Runs the README's snippets against the fat jar and checks their "Prints:" comments. */
class ReadmeIT {
  private static final String PROGRAM =
      """
      import com.fasterxml.jackson.core.type.TypeReference;
      import dev.queuebox.*;
      import java.time.*;
      import java.util.*;
      import org.slf4j.MDC;
      IMPORTS
      class Readme {
        public static void main(String[] args) throws Exception {
          BODY
        }
      }
      """;

  @TempDir Path directory;

  @Test
  void fatJarNeedsNoOptionalDependency() throws Exception {
    String readme = Files.readString(Path.of("README.md"));
    try (var server = TestServer.sqlite(directory)) {
      run(
          server,
          "",
          snippets(readme.substring(0, readme.indexOf("## Use your transaction"))),
          "target/fat.jar");
    }
  }

  @Test
  void everySnippetRuns() throws Exception {
    try (var database = new TestDatabase(TestDatabase.Driver.POSTGRESQL);
        var server = new TestServer(directory, database.storage())) {
      String setup =
          "var dataSource = new org.postgresql.ds.PGSimpleDataSource(); dataSource.setUrl(\"%s\");"
              .formatted(database.jdbcUrl());
      run(
          server,
          "import io.opentelemetry.api.GlobalOpenTelemetry;",
          setup + snippets(Files.readString(Path.of("README.md"))),
          System.getProperty("java.class.path"));
    }
  }

  private static String snippets(String markdown) {
    return String.join("", matches("(?s)```java\n(.*?)```", markdown));
  }

  private static List<String> matches(String pattern, String text) {
    return Pattern.compile(pattern).matcher(text).results().map(match -> match.group(1)).toList();
  }

  private void run(TestServer server, String imports, String body, String classpath)
      throws Exception {
    Path source =
        Files.writeString(
            directory.resolve("Readme.java"),
            PROGRAM.replace("IMPORTS", imports).replace("BODY", body));
    Path log = directory.resolve("output");
    var builder =
        new ProcessBuilder(
            System.getProperty("java.home") + "/bin/java",
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            "-cp",
            classpath,
            source.toString());
    builder.environment().put("QUEUEBOX_SERVER", server.address);
    var process = builder.redirectErrorStream(true).redirectOutput(log.toFile()).start();
    try {
      assertEquals(0, process.waitFor(), Files.readString(log));
    } finally {
      process.destroyForcibly();
    }
    var expected = matches("// Prints: (.*)", body);
    assertFalse(expected.isEmpty());
    assertEquals(expected, Files.readAllLines(log).stream().filter(expected::contains).toList());
  }
}
