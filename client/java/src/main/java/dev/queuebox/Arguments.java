package dev.queuebox;

import com.google.protobuf.ByteString;
import com.google.protobuf.Timestamp;
import java.time.Duration;
import java.time.Instant;

/** Validates arguments and converts them. The limits are from docs/reference/errors.md. */
final class Arguments {
  /** The largest value of the server's --max-payload-bytes. */
  static final int MAX_PAYLOAD_BYTES = 32 << 20;

  static final int MAX_BATCH = 1000;
  static final Duration MAX_DURATION = Duration.ofDays(3650);
  private static final Instant MIN_TIME = Instant.parse("0001-01-01T00:00:00Z");
  private static final Instant MAX_TIME = Instant.parse("9999-12-31T23:59:59.999999999Z");

  private Arguments() {}

  static <T> T required(String field, T value) {
    if (value == null) {
      throw Errors.invalid(field, "must not be null");
    }
    return value;
  }

  /** Rejects lone surrogates, which protobuf would silently replace with question marks. */
  static String text(String field, String value) {
    if (required(field, value)
        .codePoints()
        .anyMatch(c -> c == 0 || Character.getType(c) == Character.SURROGATE)) {
      throw Errors.invalid(field, "must be valid Unicode without NUL");
    }
    return value;
  }

  static String name(String field, String value) {
    if (text(field, value).isEmpty()) {
      throw Errors.invalid(field, "must not be empty");
    }
    return value;
  }

  /** Accepts a name that is safe to put between the identifier quotes of every dialect. */
  static String identifier(String field, String value) {
    if (!required(field, value).matches("[A-Za-z0-9_]{1,64}")) {
      throw Errors.invalid(field, "must be 1 to 64 letters, digits or underscores");
    }
    return value;
  }

  static int positive(String field, int value) {
    if (value < 1) {
      throw Errors.invalid(field, "must be at least 1, but is " + value);
    }
    return value;
  }

  static long millis(String field, Duration value) {
    if (required(field, value).isNegative() || value.compareTo(MAX_DURATION) > 0) {
      throw Errors.invalid(field, "must be between zero and 10 years, but is " + value);
    }
    return value.plusNanos(999_999).toMillis();
  }

  static long positiveMillis(String field, Duration value) {
    if (required(field, value).isZero()) {
      throw Errors.invalid(field, "must be greater than zero");
    }
    return millis(field, value);
  }

  static Timestamp timestamp(String field, Instant time) {
    if (required(field, time).isBefore(MIN_TIME) || time.isAfter(MAX_TIME)) {
      throw Errors.invalid(field, "must be in the years 1 to 9999, but is " + time);
    }
    return Timestamp.newBuilder()
        .setSeconds(time.getEpochSecond())
        .setNanos(time.getNano())
        .build();
  }

  static Instant instant(Timestamp time) {
    return Instant.ofEpochSecond(time.getSeconds(), time.getNanos());
  }

  static <T> ByteString encode(String field, Codec<T> codec, T value) {
    byte[] bytes;
    try {
      bytes = codec.encode(value);
    } catch (Exception | StackOverflowError e) {
      throw Errors.invalid(field, "cannot be encoded: " + Errors.describe(e), e);
    }
    if (required(field, bytes).length > MAX_PAYLOAD_BYTES) {
      throw Errors.tooLarge(field, bytes.length + " bytes");
    }
    return ByteString.copyFrom(bytes);
  }
}
