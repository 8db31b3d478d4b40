package dev.queuebox.spring;

import com.fasterxml.jackson.databind.ObjectMapper;
import dev.queuebox.Codec;
import java.lang.reflect.Type;
import java.util.function.Function;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.util.ClassUtils;
import org.springframework.util.function.SingletonSupplier;
import tools.jackson.databind.DeserializationFeature;
import tools.jackson.databind.json.JsonMapper;

/** Selects the codec of a payload or result type. */
record Codecs(Function<Type, Codec<Object>> json) {
  static Codecs portable() {
    return new Codecs(Codec::json);
  }

  /** Finds the mapper on first use, because it may depend on beans that enqueue. */
  static Codecs ofApplication(BeanFactory beans) {
    var found = SingletonSupplier.of(() -> find(beans));
    return new Codecs(type -> found.obtain().json.apply(type));
  }

  /** Prefers Jackson 3, as Boot 4 does. Without an only or primary JSON mapper, uses the SDK's. */
  private static Codecs find(BeanFactory beans) {
    if (ClassUtils.isPresent(
        "tools.jackson.databind.json.JsonMapper", Codecs.class.getClassLoader())) {
      Codecs codecs = Jackson3.find(beans);
      if (codecs != null) {
        return codecs;
      }
    }

    var mapper = beans.getBeanProvider(ObjectMapper.class).getIfUnique();
    // The mappers of XML and YAML are subclasses.
    if (mapper == null || !"JSON".equals(mapper.getFactory().getFormatName())) {
      return portable();
    }
    return new Codecs(type -> Codec.json(mapper, type));
  }

  @SuppressWarnings("unchecked") // The codec produces and receives only values of the type.
  <T> Codec<T> of(Type type) {
    return (Codec<T>) (type == byte[].class ? Codec.bytes() : json.apply(type));
  }

  /** A separate class, so that it is loaded only if Jackson 3 is present. */
  private static final class Jackson3 {
    static Codecs find(BeanFactory beans) {
      JsonMapper mapper = beans.getBeanProvider(JsonMapper.class).getIfUnique();
      return mapper == null ? null : new Codecs(type -> codec(mapper, type));
    }

    private static Codec<Object> codec(JsonMapper mapper, Type type) {
      var resolved = mapper.constructType(type);
      // Only a container needs its declared type, for the type IDs of polymorphic elements.
      var writer = resolved.isContainerType() ? mapper.writerFor(resolved) : mapper.writer();
      // This default of Jackson 3 can also refuse a missing primitive, so adding one to a record
      // would dead-letter every older message.
      var reader =
          mapper.readerFor(resolved).without(DeserializationFeature.FAIL_ON_NULL_FOR_PRIMITIVES);
      return Codec.of("application/json", writer::writeValueAsBytes, reader::readValue);
    }
  }
}
