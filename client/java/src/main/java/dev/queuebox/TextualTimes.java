package dev.queuebox;

import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.databind.BeanProperty;
import com.fasterxml.jackson.databind.DeserializationContext;
import com.fasterxml.jackson.databind.JsonDeserializer;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.deser.std.DelegatingDeserializer;
import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.OffsetDateTime;
import java.time.ZonedDateTime;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * Rejects a number for a time or duration, because its unit is unknown. Jackson would read
 * JavaScript's milliseconds and Go's nanoseconds as seconds.
 */
final class TextualTimes extends DelegatingDeserializer {
  static final Set<Class<?>> TYPES =
      Set.of(
          Instant.class,
          OffsetDateTime.class,
          ZonedDateTime.class,
          LocalDate.class,
          Duration.class);

  private static final long serialVersionUID = 1;
  private static final Pattern NUMBER_OR_BLANK = Pattern.compile("\\s*-?[\\d.]*\\s*");

  TextualTimes(JsonDeserializer<?> time) {
    super(time);
  }

  @Override
  protected JsonDeserializer<?> newDelegatingInstance(JsonDeserializer<?> time) {
    return new TextualTimes(time);
  }

  /** A property with a {@code JsonFormat} has chosen its own form. */
  @Override
  public JsonDeserializer<?> createContextual(DeserializationContext context, BeanProperty property)
      throws JsonMappingException {
    var checked = (TextualTimes) super.createContextual(context, property);
    var format = findFormatOverrides(context, property, handledType());
    return format.hasShape() || format.hasPattern() ? checked._delegatee : checked;
  }

  @Override
  public Object deserialize(JsonParser parser, DeserializationContext context) throws IOException {
    if (!parser.hasToken(JsonToken.VALUE_STRING)
        || NUMBER_OR_BLANK.matcher(parser.getText()).matches()) {
      context.reportInputMismatch(this, "%s must be ISO 8601 text", handledType().getSimpleName());
    }
    return super.deserialize(parser, context);
  }
}
