package dev.queuebox.spring;

import java.util.List;
import java.util.Map;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.test.context.ContextConfigurationAttributes;
import org.springframework.test.context.ContextCustomizer;
import org.springframework.test.context.ContextCustomizerFactory;
import org.springframework.test.context.MergedContextConfiguration;

/**
 * Makes {@code queuebox.testing} true by default in a test's context. Only Spring's test framework
 * loads this class, through META-INF/spring.factories.
 */
final class TestIsolation implements ContextCustomizerFactory {
  @Override
  public ContextCustomizer createContextCustomizer(
      Class<?> testClass, List<ContextConfigurationAttributes> attributes) {
    return new Customizer();
  }

  /** A record, because tests share a context only if their customizers are equal. */
  private record Customizer() implements ContextCustomizer {
    @Override
    public void customizeContext(
        ConfigurableApplicationContext context, MergedContextConfiguration configuration) {
      var defaults = new MapPropertySource("queueBoxTest", Map.of("queuebox.testing", true));
      context.getEnvironment().getPropertySources().addLast(defaults);
    }
  }
}
