package dev.queuebox;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.ChannelCredentials;
import io.grpc.InsecureChannelCredentials;
import io.grpc.Status;
import io.grpc.TlsChannelCredentials;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

class ArgumentsTest {
  static void assertInvalid(String field, Executable call) {
    var error = assertThrows(QueueBoxException.class, call);
    assertEquals(Status.Code.INVALID_ARGUMENT, error.code());
    assertEquals(field, error.field());
  }

  @Test
  void invalidArgumentsNameTheField() {
    assertInvalid("address", () -> QueueBox.connect("http://host:1"));
    assertInvalid("ca_file", () -> QueueBox.builder().caFile(Path.of("missing")).connect());
    assertInvalid("delay_ms", () -> NewMessage.of("a").delay(Duration.ofDays(3651)));
    assertInvalid("expire_time", () -> NewMessage.of("a").expireTime(Instant.MAX));
    assertInvalid("schema", () -> QueueBox.builder().schema("a\".b"));
    assertInvalid("insecure", () -> QueueBox.builder().tls().insecure().connect());
    try (var client = QueueBox.connect("[::1]:1")) {
      var queue = client.queue("q", Codec.bytes(), Codec.bytes());
      assertInvalid("queue", () -> client.queue(null, String.class));
      assertInvalid("requests[0].payload", () -> queue.enqueueBatch(List.of(NewMessage.of(null))));
      assertInvalid("handler", () -> client.worker().run());
      assertInvalid("handler", () -> client.worker().handle(queue, null));
      assertInvalid("concurrency", () -> client.worker().handle(queue, 0, Job::data));
      assertInvalid(
          "queue", () -> client.worker().handle(queue, Job::data).handle(queue, Job::data));
      assertInvalid("timeout", () -> client.worker().handlerTimeout(Duration.ZERO));
    }
  }

  @Test
  void onlyLoopbackDefaultsToPlaintext() {
    for (String address : List.of("localhost", "127.0.0.2", "[::1]", "::1")) {
      var parsed = Channels.parse("address", address);
      assertEquals(7420, parsed.getPort());
      assertTrue(Channels.defaultSecurity(parsed.getHost()) instanceof InsecureChannelCredentials);
    }
    for (String host : List.of("10.0.0.1", "127.0.0.1.example.com")) {
      assertTrue(Channels.defaultSecurity(host) instanceof TlsChannelCredentials);
      assertTrue(security(QueueBox.builder().insecure()) instanceof InsecureChannelCredentials);
    }
  }

  @Test
  void badVariableIsNamed() {
    for (String suffix :
        List.of(
            "SERVER",
            "TOKEN",
            "TOKEN_FILE",
            "SERVER_PLAINTEXT",
            "SERVER_TLS",
            "CA_CERT",
            "CLIENT_CERT",
            "CLIENT_KEY")) {
      var builder = QueueBox.builder();
      builder.environment = Map.of("QUEUEBOX_" + suffix, "not valid");
      assertInvalid("QUEUEBOX_" + suffix, builder::connect);
    }
  }

  @Test
  void optionOverridesTheEnvironment() {
    var builder = QueueBox.builder();
    builder.environment = Map.of("QUEUEBOX_SERVER_PLAINTEXT", "true");
    assertTrue(security(builder) instanceof InsecureChannelCredentials);
    assertTrue(security(builder.tls()) instanceof TlsChannelCredentials);
  }

  private static ChannelCredentials security(QueueBox.Builder options) {
    return Channels.configuredSecurity(options, TlsFiles.read(options));
  }
}
