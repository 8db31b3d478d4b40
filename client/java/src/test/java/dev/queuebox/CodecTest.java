package dev.queuebox;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.core.type.TypeReference;
import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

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

  @ParameterizedTest
  @CsvSource({
    "int, 1 2",
    "int, 1.5",
    "int, \"\"",
    "boolean, 2",
    "java.lang.String, 1",
    "java.lang.String, true",
    "java.time.DayOfWeek, 1"
  })
  void valueOfTheWrongTypeIsRejected(Class<?> type, String json) {
    assertThrows(IOException.class, () -> Codec.json(type).decode(json.getBytes(UTF_8)));
  }

  @Test
  void nonFiniteNumberIsRejected() {
    for (Object value :
        List.of(Map.of("k", Double.NaN), Float.POSITIVE_INFINITY, new double[] {Double.NaN})) {
      assertThrows(IOException.class, () -> Codec.json(Object.class).encode(value));
    }
  }

  @Test
  void mapKeysAreSorted() throws IOException {
    var map = new LinkedHashMap<String, Object>();
    map.put("b", new double[] {1.5});
    map.put("a", 2.5f);
    assertEquals(
        "{\"a\":2.5,\"b\":[1.5]}", new String(Codec.json(Object.class).encode(map), UTF_8));
  }
}
