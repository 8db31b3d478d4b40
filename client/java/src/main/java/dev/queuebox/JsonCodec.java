package dev.queuebox;

import com.fasterxml.jackson.annotation.JsonFormat;
import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.StreamReadConstraints;
import com.fasterxml.jackson.core.json.PackageVersion;
import com.fasterxml.jackson.core.util.JsonGeneratorDelegate;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.Module;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.ObjectReader;
import com.fasterxml.jackson.databind.ObjectWriter;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.ser.impl.FailingSerializer;
import com.fasterxml.jackson.datatype.jdk8.Jdk8Module;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import com.fasterxml.jackson.module.paramnames.ParameterNamesModule;
import com.google.common.base.Enums;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.lang.reflect.Type;
import java.math.BigDecimal;
import java.sql.Timestamp;
import java.time.LocalDateTime;
import java.util.concurrent.Future;

/** The Jackson implementation of {@link Codec}. */
final class JsonCodec<T> implements Codec<T> {
  static final ObjectMapper MAPPER = defaultMapper();

  private final Class<?> rawType;
  private final ObjectReader reader;
  private final ObjectWriter writer;

  JsonCodec(ObjectMapper mapper, Type type) {
    JavaType resolved = Arguments.required("mapper", mapper).constructType(type);
    rawType = resolved.getRawClass();
    reader = mapper.readerFor(resolved);
    // A container needs its declared type to write the type IDs of polymorphic elements. For other
    // values, the declared type would hide the properties of a subclass.
    writer =
        resolved.isContainerType() || resolved.isReferenceType()
            ? mapper.writerFor(resolved)
            : mapper.writer();
  }

  private static ObjectMapper defaultMapper() {
    if (PackageVersion.VERSION.getMinorVersion() < 15) {
      throw new IllegalStateException(
          "QueueBox requires Jackson 2.15 or later, but found " + PackageVersion.VERSION);
    }

    var limits =
        StreamReadConstraints.builder().maxStringLength(Arguments.MAX_PAYLOAD_BYTES).build();
    var mapper = new ObjectMapper(JsonFactory.builder().streamReadConstraints(limits).build());
    // This feature exists since Jackson 2.19.
    Enums.getIfPresent(SerializationFeature.class, "FAIL_ON_ORDER_MAP_BY_INCOMPARABLE_KEY")
        .asSet()
        .forEach(mapper::disable);
    mapper
        .configOverride(BigDecimal.class)
        .setFormat(JsonFormat.Value.forShape(JsonFormat.Shape.STRING));

    var portable = new SimpleModule("queuebox");
    portable.addSerializer(
        LocalDateTime.class,
        new FailingSerializer("a LocalDateTime has no offset; use Instant or OffsetDateTime"));
    portable.addSerializer(
        Timestamp.class,
        new FailingSerializer("a Timestamp would be cut to milliseconds; use toInstant()"));
    portable.addSerializer(
        Future.class, new FailingSerializer("a Future is not a value; wait for its result"));

    registerKotlin(mapper);
    return mapper
        .registerModules(
            new JavaTimeModule(), new Jdk8Module(), new ParameterNamesModule(), portable)
        .enable(JsonGenerator.Feature.WRITE_BIGDECIMAL_AS_PLAIN)
        .enable(DeserializationFeature.FAIL_ON_TRAILING_TOKENS)
        .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES)
        // The order of Map.of differs between processes, and idempotency compares bytes.
        .enable(SerializationFeature.ORDER_MAP_ENTRIES_BY_KEYS)
        .disable(DeserializationFeature.ADJUST_DATES_TO_CONTEXT_TIME_ZONE)
        .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS)
        .disable(SerializationFeature.WRITE_DURATIONS_AS_TIMESTAMPS);
  }

  /** Without its module, Jackson writes a Kotlin data class but cannot read it. */
  private static void registerKotlin(ObjectMapper mapper) {
    try {
      var type = Class.forName("com.fasterxml.jackson.module.kotlin.KotlinModule");
      mapper.registerModule(type.asSubclass(Module.class).getConstructor().newInstance());
    } catch (ReflectiveOperationException | LinkageError absent) {
      // The module and Kotlin itself are optional.
    }
  }

  @Override
  public byte[] encode(T value) throws IOException {
    var bytes = new ByteArrayOutputStream();
    try (var generator = new FiniteNumbers(writer.createGenerator(bytes))) {
      writer.writeValue(generator, rawType.isPrimitive() ? value : rawType.cast(value));
    }
    return bytes.toByteArray();
  }

  @Override
  public T decode(byte[] bytes) throws IOException {
    return reader.readValue(bytes);
  }

  @Override
  public String contentType() {
    return "application/json";
  }

  /**
   * Rejects NaN and infinity. Jackson writes them as strings, which other SDKs do not read as
   * numbers.
   */
  private static final class FiniteNumbers extends JsonGeneratorDelegate {
    FiniteNumbers(JsonGenerator generator) {
      super(generator, false);
    }

    @Override
    public void writeNumber(double value) throws IOException {
      requireFinite(value);
      super.writeNumber(value);
    }

    @Override
    public void writeNumber(float value) throws IOException {
      requireFinite(value);
      super.writeNumber(value);
    }

    @Override
    public void writeArray(double[] values, int offset, int length) throws IOException {
      for (int i = 0; i < length; i++) {
        requireFinite(values[offset + i]);
      }
      super.writeArray(values, offset, length);
    }

    private void requireFinite(double value) throws IOException {
      if (!Double.isFinite(value)) {
        throw JsonMappingException.from(this, "JSON cannot represent " + value);
      }
    }
  }
}
