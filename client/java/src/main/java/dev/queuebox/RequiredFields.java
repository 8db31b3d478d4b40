package dev.queuebox;

import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.DeserializationConfig;
import com.fasterxml.jackson.databind.DeserializationContext;
import com.fasterxml.jackson.databind.JsonDeserializer;
import com.fasterxml.jackson.databind.deser.BeanDeserializerBase;
import com.fasterxml.jackson.databind.deser.BeanDeserializerModifier;
import com.fasterxml.jackson.databind.deser.std.DelegatingDeserializer;
import com.fasterxml.jackson.databind.util.NameTransformer;
import com.google.common.collect.ImmutableList;
import java.io.IOException;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Locale;

/** Rejects a JSON object that lacks a primitive or required field, or that misspells a field. */
final class RequiredFields extends DelegatingDeserializer {
  private static final long serialVersionUID = 1;

  /** Applies the check to every record and bean, and {@link TextualTimes} to every time. */
  @SuppressWarnings("serial") // The superclass is serializable only in newer versions of Jackson.
  static final class Modifier extends BeanDeserializerModifier {
    @Override
    public JsonDeserializer<?> modifyDeserializer(
        DeserializationConfig config, BeanDescription type, JsonDeserializer<?> deserializer) {
      if (TextualTimes.TYPES.contains(type.getBeanClass())) {
        return new TextualTimes(deserializer);
      }
      return deserializer instanceof BeanDeserializerBase bean
              && !bean.getValueInstantiator().canCreateUsingDelegate()
          ? new RequiredFields(bean)
          : deserializer;
    }
  }

  private RequiredFields(JsonDeserializer<?> bean) {
    super(bean);
  }

  @Override
  protected JsonDeserializer<?> newDelegatingInstance(JsonDeserializer<?> bean) {
    return new RequiredFields(bean);
  }

  @Override
  @SuppressWarnings("unchecked")
  public JsonDeserializer<Object> unwrappingDeserializer(NameTransformer names) {
    return (JsonDeserializer<Object>) _delegatee.unwrappingDeserializer(names);
  }

  @Override
  public Object deserialize(JsonParser parser, DeserializationContext context) throws IOException {
    if (!(_delegatee instanceof BeanDeserializerBase bean)
        || parser.currentToken().isScalarValue()
        || parser.isExpectedStartArrayToken()) {
      return super.deserialize(parser, context);
    }
    var copy = context.bufferForInputBuffering(parser);
    var present = new HashSet<String>();
    var unknown = new HashMap<String, String>();
    copy.writeStartObject();
    // After reading a type ID, Jackson is already inside the object.
    for (var token =
            parser.isExpectedStartObjectToken() ? parser.nextToken() : parser.currentToken();
        token == JsonToken.FIELD_NAME;
        token = parser.nextToken()) {
      var property = bean.findProperty(parser.currentName());
      if (property == null) {
        unknown.put(fold(parser.currentName()), parser.currentName());
      } else {
        present.add(property.getName());
      }
      copy.copyCurrentStructure(parser);
    }
    copy.writeEndObject();
    for (var property : ImmutableList.copyOf(bean.properties())) {
      String name = property.getName();
      if (present.contains(name)) {
        continue;
      }
      if (unknown.containsKey(fold(name))) {
        context.reportInputMismatch(
            this, "field %s is missing, but the payload has %s", name, unknown.get(fold(name)));
      } else if (property.isRequired() || property.getType().isPrimitive()) {
        context.reportInputMismatch(this, "required field %s is missing", name);
      }
    }
    return super.deserialize(copy.asParserOnFirstToken(), context);
  }

  private static String fold(String name) {
    return name.replace("_", "").replace("-", "").toLowerCase(Locale.ROOT);
  }
}
