package dev.queuebox;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.core.type.TypeReference;
import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import org.junit.jupiter.api.Test;

class CodecTest {
  record Event(Instant at, Duration length, Optional<String> note) {}

  @Test
  void genericTypesAndTimesRoundTrip() throws IOException {
    var codec = Codec.json(new TypeReference<List<Event>>() {});
    var events = List.of(new Event(Instant.EPOCH, Duration.ofMinutes(1), Optional.of("é")));
    String json = "[{\"at\":\"1970-01-01T00:00:00Z\",\"length\":\"PT1M\",\"note\":\"é\"}]";
    assertEquals(json, new String(codec.encode(events), UTF_8));
    assertEquals(events, codec.decode(json.replace("{", "{\"unknown\":1,").getBytes(UTF_8)));
  }

  @Test
  void decodingDoesNotDropData() {
    for (String json : List.of("1 2", "1.5")) {
      assertThrows(IOException.class, () -> Codec.json(Integer.class).decode(json.getBytes(UTF_8)));
    }
  }
}
