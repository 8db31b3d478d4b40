package dev.queuebox;

import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.lang.reflect.Type;

/**
 * Converts payloads or results to and from bytes. Implementations must be thread-safe.
 *
 * @param <T> the value type
 */
public interface Codec<T> {
  /** Encodes a value. */
  byte[] encode(T value) throws IOException;

  /** Decodes a value. If this fails for a payload, the worker dead-letters the message. */
  T decode(byte[] bytes) throws IOException;

  /** Returns the media type of the encoded values. */
  default String contentType() {
    return "application/octet-stream";
  }

  /**
   * Returns a JSON codec. It supports records, beans, {@code Optional} and {@code java.time} (as
   * ISO 8601 text). It ignores unknown properties, so producers can add them before workers do. It
   * sorts map keys, writes {@code BigDecimal} as a string, and decodes JSON {@code null} as null.
   *
   * <p>Encoding rejects NaN, infinity, {@code LocalDateTime}, {@code Timestamp} and {@code Future}.
   * Decoding follows Jackson's rules, so a missing property has its default value unless it is
   * marked as required. A class with one constructor needs the compiler option {@code -parameters}.
   */
  static <T> Codec<T> json(Class<T> type) {
    return json(JsonCodec.MAPPER, type);
  }

  /** Returns a JSON codec for a generic type, such as {@code List<Order>}. */
  static <T> Codec<T> json(TypeReference<T> type) {
    return json(Arguments.required("type", type).getType());
  }

  /** Returns a JSON codec for a type found by reflection. The caller ensures that it is T. */
  static <T> Codec<T> json(Type type) {
    return json(JsonCodec.MAPPER, type);
  }

  /** Returns a JSON codec that uses the application's Jackson 2 mapper and its settings. */
  static <T> Codec<T> json(ObjectMapper mapper, Class<T> type) {
    return json(mapper, (Type) type);
  }

  /** Like {@link #json(ObjectMapper, Class)}, for a generic type or one found by reflection. */
  static <T> Codec<T> json(ObjectMapper mapper, Type type) {
    return new JsonCodec<>(mapper, Arguments.required("type", type));
  }

  /** Returns a codec that passes bytes through unchanged. */
  static Codec<byte[]> bytes() {
    return of("application/octet-stream", value -> value, bytes -> bytes);
  }

  /** Returns a codec made of two functions, such as the methods of a Jackson 3 mapper. */
  static <T> Codec<T> of(
      String contentType, Conversion<T, byte[]> encoder, Conversion<byte[], T> decoder) {
    return new Codec<>() {
      @Override
      public byte[] encode(T value) throws IOException {
        return encoder.apply(value);
      }

      @Override
      public T decode(byte[] bytes) throws IOException {
        return decoder.apply(bytes);
      }

      @Override
      public String contentType() {
        return contentType;
      }
    };
  }

  /** One direction of a codec. */
  @FunctionalInterface
  interface Conversion<A, B> {
    /** Converts a value. */
    B apply(A value) throws IOException;
  }
}
