package dev.queuebox;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import io.grpc.ChannelCredentials;
import io.grpc.TlsChannelCredentials;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Path;

/** The contents of a client's PEM files at one time. A file that is not configured is null. */
record TlsFiles(Pem ca, Pem cert, Pem key) {
  /** {@code source} is the option or variable that names the file. */
  record Pem(String source, String path, String text) {
    static Pem read(String source, String path) {
      String text = Channels.read(source, path);
      if (!text.contains("-----BEGIN ")) {
        throw Errors.invalid(source, "must name a PEM file, but is " + path);
      }
      return new Pem(source, path, text);
    }

    InputStream open() {
      return new ByteArrayInputStream(text.getBytes(ISO_8859_1));
    }

    @Override
    public String toString() {
      return path; // The text can be a private key.
    }
  }

  static TlsFiles read(QueueBox.Builder options) {
    if (options.insecure) {
      return new TlsFiles(null, null, null);
    }
    Pem ca = configured(options, options.caFile, "ca_file", "QUEUEBOX_CA_CERT");
    Pem cert = configured(options, options.certFile, "cert_file", "QUEUEBOX_CLIENT_CERT");
    Pem key = configured(options, options.keyFile, "key_file", "QUEUEBOX_CLIENT_KEY");
    if ((cert == null) != (key == null)) {
      throw Errors.invalid("QUEUEBOX_CLIENT_CERT", "and QUEUEBOX_CLIENT_KEY must be set together");
    }
    return new TlsFiles(ca, cert, key);
  }

  TlsFiles readAgain() {
    return new TlsFiles(current(ca), current(cert), current(key));
  }

  boolean isEmpty() {
    return ca == null && cert == null;
  }

  ChannelCredentials credentials() {
    var builder = TlsChannelCredentials.newBuilder();
    try {
      if (ca != null) {
        builder.trustManager(ca.open());
      }
      if (cert != null) {
        builder.keyManager(cert.open(), key.open());
      }
    } catch (IOException e) {
      throw new AssertionError(e); // The streams are in memory.
    }
    return builder.build();
  }

  private static Pem configured(
      QueueBox.Builder options, Path file, String field, String variable) {
    if (file != null) {
      return Pem.read(field, file.toString());
    }
    String path = options.variable(variable, null);
    return path == null ? null : Pem.read(variable, path);
  }

  private static Pem current(Pem previous) {
    return previous == null ? null : Pem.read(previous.source, previous.path);
  }
}
