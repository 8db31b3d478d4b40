package dev.queuebox;

/** A payload cannot be decoded. The text is never logged, because it can quote the payload. */
final class DecodeException extends RuntimeException {
  static final String REASON_CODE = "decode_error";

  private static final long serialVersionUID = 1L;

  DecodeException(String message) {
    super(message);
  }
}
