package dev.queuebox;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.StreamReadConstraints;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.ObjectReader;
import com.fasterxml.jackson.databind.ObjectWriter;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.datatype.jdk8.Jdk8Module;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import java.io.IOException;
import java.lang.reflect.Type;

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
    var limits =
        StreamReadConstraints.builder().maxStringLength(Arguments.MAX_PAYLOAD_BYTES).build();
    return new ObjectMapper(JsonFactory.builder().streamReadConstraints(limits).build())
        .registerModules(new JavaTimeModule(), new Jdk8Module())
        .enable(DeserializationFeature.FAIL_ON_TRAILING_TOKENS)
        .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES)
        .disable(DeserializationFeature.ACCEPT_FLOAT_AS_INT)
        .disable(DeserializationFeature.ADJUST_DATES_TO_CONTEXT_TIME_ZONE)
        .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS)
        .disable(SerializationFeature.WRITE_DURATIONS_AS_TIMESTAMPS);
  }

  @Override
  public byte[] encode(T value) throws IOException {
    return writer.writeValueAsBytes(rawType.isPrimitive() ? value : rawType.cast(value));
  }

  @Override
  public T decode(byte[] bytes) throws IOException {
    return reader.readValue(bytes);
  }

  @Override
  public String contentType() {
    return "application/json";
  }
}
