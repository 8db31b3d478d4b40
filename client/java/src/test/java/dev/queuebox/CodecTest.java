package dev.queuebox;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.annotation.JsonFormat;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.math.BigDecimal;
import java.sql.Timestamp;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDateTime;
import java.time.OffsetDateTime;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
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
    "int, \"many\"",
    "java.lang.String, {}",
    "java.time.Instant, \"2030-01-31T12:00:00\""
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

  record Portable(
      @JsonProperty("unit_price") long unitPrice,
      OffsetDateTime time,
      List<byte[]> bytes,
      @JsonFormat(shape = JsonFormat.Shape.NUMBER) Instant seconds) {}

  @Test
  void portableFormsAndAChosenFormatRoundTrip() throws IOException {
    var codec = Codec.json(Portable.class);
    String json =
        "{\"unit_price\":42,\"time\":\"2030-01-31T12:00:00+02:00\",\"bytes\":[\"/9g=\"],"
            + "\"seconds\":1.500000000}";
    var mapper = new ObjectMapper();
    assertEquals(
        mapper.readTree(json), mapper.readTree(codec.encode(codec.decode(json.getBytes(UTF_8)))));
  }

  record Line(int count, BigDecimal unitPrice) {}

  @Test
  void decimalIsWrittenAsAStringAndReadExactly() throws IOException {
    var codec = Codec.json(Line.class);
    String price = "0.12345678901234567890";
    var line = codec.decode(("{\"count\":1,\"unitPrice\":" + price + "}").getBytes(UTF_8));
    assertEquals(
        "{\"count\":1,\"unitPrice\":\"" + price + "\"}", new String(codec.encode(line), UTF_8));
    assertEquals(line, codec.decode(codec.encode(line)));
  }

  record Strict(@JsonProperty(required = true) int count) {}

  @Test
  void missingFieldHasItsDefaultUnlessItIsRequired() throws IOException {
    byte[] json = "{\"Count\":1}".getBytes(UTF_8);
    assertEquals(new Line(0, null), Codec.json(Line.class).decode(json));
    assertThrows(IOException.class, () -> Codec.json(Strict.class).decode(json));
  }

  @Test
  void lossyValueIsRejectedWithItsPath() {
    for (Object value :
        List.of(Double.NaN, LocalDateTime.MIN, new Timestamp(0), new CompletableFuture<>())) {
      var error =
          assertThrows(
              IOException.class, () -> Codec.json(Object.class).encode(Map.of("k", value)));
      assertTrue(error.getMessage().contains("[\"k\"]"), error.getMessage());
    }
  }
}
