package dev.queuebox;

import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;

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
   * sorts map keys, rejects NaN and infinity when encoding, and decodes JSON {@code null} as null.
   */
  static <T> Codec<T> json(Class<T> type) {
    return json(JsonCodec.MAPPER, type);
  }

  /** Returns a JSON codec for a generic type, such as {@code List<Order>}. */
  static <T> Codec<T> json(TypeReference<T> type) {
    return json(JsonCodec.MAPPER, type);
  }

  /** Returns a JSON codec that uses the application's mapper. */
  static <T> Codec<T> json(ObjectMapper mapper, Class<T> type) {
    return new JsonCodec<>(mapper, Arguments.required("type", type));
  }

  /** Returns a JSON codec for a generic type that uses the application's mapper. */
  static <T> Codec<T> json(ObjectMapper mapper, TypeReference<T> type) {
    return new JsonCodec<>(mapper, Arguments.required("type", type).getType());
  }

  /** Returns a codec that passes bytes through unchanged. */
  static Codec<byte[]> bytes() {
    return new Codec<>() {
      @Override
      public byte[] encode(byte[] value) {
        return value;
      }

      @Override
      public byte[] decode(byte[] bytes) {
        return bytes;
      }
    };
  }
}
