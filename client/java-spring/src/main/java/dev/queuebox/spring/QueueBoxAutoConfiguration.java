package dev.queuebox.spring;

import dev.queuebox.QueueBox;
import dev.queuebox.QueueBoxTester;
import dev.queuebox.WorkerStatus;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Objects;
import java.util.function.BiFunction;
import javax.sql.DataSource;
import org.slf4j.LoggerFactory;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.BeanFactoryUtils;
import org.springframework.beans.factory.ListableBeanFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.context.properties.ConfigurationPropertiesBindHandlerAdvisor;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.context.properties.bind.AbstractBindHandler;
import org.springframework.boot.context.properties.bind.BindContext;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Primary;
import org.springframework.core.convert.ConverterNotFoundException;
import org.springframework.transaction.interceptor.TransactionAspectSupport;

/**
 * Provides a {@link QueueBox} client, unless the application has one, a {@link QueueBoxTemplate}, a
 * {@link QueueBoxWorker} and a health indicator. In a test, it also provides a {@link
 * QueueBoxTester}, whose client the others use.
 */
@AutoConfiguration
@EnableConfigurationProperties(QueueBoxProperties.class)
public class QueueBoxAutoConfiguration {
  /**
   * A variable named just QUEUEBOX, as in the tutorials, is bound to the prefix itself. That is an
   * error if no other property is set.
   */
  @Bean
  static ConfigurationPropertiesBindHandlerAdvisor queueBoxPrefixAdvisor() {
    return parent ->
        new AbstractBindHandler(parent) {
          @Override
          public Object onFailure(
              ConfigurationPropertyName name,
              Bindable<?> target,
              BindContext context,
              Exception error)
              throws Exception {
            boolean prefix =
                target.getType().toClass() == QueueBoxProperties.class
                    && error instanceof ConverterNotFoundException;
            return prefix ? null : super.onFailure(name, target, context, error);
          }
        };
  }

  @Bean
  @ConditionalOnMissingBean
  @ConditionalOnProperty(name = "queuebox.testing", havingValue = "false", matchIfMissing = true)
  QueueBox queueBoxClient(QueueBoxProperties properties) {
    var builder = QueueBox.builder().environment(properties.variables());
    return (properties.schema() == null ? builder : builder.schema(properties.schema())).connect();
  }

  @Bean
  Codecs queueBoxCodecs(QueueBoxProperties properties, BeanFactory beans) {
    return properties.applicationMapper() ? Codecs.ofApplication(beans) : Codecs.portable();
  }

  @Bean
  static TransactionStages queueBoxTransactionStages() {
    return new TransactionStages();
  }

  @Bean
  CompletionRollback queueBoxCompletionRollback(
      ObjectProvider<TransactionAspectSupport> interceptors) {
    return new CompletionRollback(interceptors);
  }

  @Bean
  SpringTransactions queueBoxTransactions(
      QueueBoxProperties properties, TransactionStages stages, ListableBeanFactory beans) {
    boolean shared =
        Objects.requireNonNullElse(
            properties.sharedDatabase(),
            BeanFactoryUtils.beanNamesForTypeIncludingAncestors(beans, DataSource.class).length
                > 0);
    String name = properties.dataSource();
    DataSource source =
        name == null
            ? beans.getBeanProvider(DataSource.class).getIfUnique()
            : beans.getBean(name, DataSource.class);
    return new SpringTransactions(shared, source, stages);
  }

  @Bean
  QueueBoxTemplate queueBoxTemplate(
      QueueBox client,
      Codecs codecs,
      QueueBoxProperties properties,
      SpringTransactions transactions) {
    return new QueueBoxTemplate(client, codecs, properties, transactions);
  }

  @Bean
  QueueBoxWorker queueBoxWorker(
      ConfigurableApplicationContext context,
      QueueBox client,
      Codecs codecs,
      QueueBoxProperties properties) {
    return new QueueBoxWorker(context, client, codecs, properties);
  }

  /** Builds a health report from a status code and details, because Boot 4 moved its classes. */
  private static <H> H health(
      QueueBoxWorker worker, boolean shared, BiFunction<String, Map<String, ?>, H> report) {
    WorkerStatus status = worker.status().orElse(null);
    if (status == null) {
      return report.apply("UNKNOWN", Map.of("state", "DISABLED"));
    }

    var details = new LinkedHashMap<String, Object>();
    details.put("state", status.state().name());
    details.put("running", status.running());
    if (status.error() != null) {
      details.put("error", status.error().getMessage());
    }

    // An application that shares the database can enqueue without the server.
    String code =
        switch (status.state()) {
          case RUNNING -> "UP";
          case STARTING -> shared ? "UP" : "OUT_OF_SERVICE";
          case DISCONNECTED -> shared ? "UP" : "DOWN";
          case STOPPING, STOPPED -> "OUT_OF_SERVICE";
          case STUCK, FAILED -> "DOWN";
        };
    return report.apply(code, details);
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnProperty(name = "queuebox.testing", havingValue = "true")
  static class Testing {
    @Bean
    QueueBoxTester queueBoxTester(ObjectProvider<SpringTransactions> transactions) {
      LoggerFactory.getLogger(QueueBoxAutoConfiguration.class)
          .info("queuebox.testing is true: messages are only recorded, and no worker runs");
      return new QueueBoxTester().rollbackHook(undo -> transactions.getObject().onRollback(undo));
    }

    /** It is primary, so that it also replaces a client that the application defines. */
    @Bean
    @Primary
    QueueBox queueBoxTestClient(QueueBoxTester tester) {
      return tester.client();
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(HealthIndicator.class)
  @ConditionalOnProperty(name = "management.health.queuebox.enabled", matchIfMissing = true)
  static class Boot4Health {
    @Bean
    HealthIndicator queueboxHealthIndicator(
        QueueBoxWorker worker, SpringTransactions transactions) {
      return () ->
          health(
              worker,
              transactions.shared,
              (code, details) -> Health.status(code).withDetails(details).build());
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(org.springframework.boot.actuate.health.HealthIndicator.class)
  @ConditionalOnProperty(name = "management.health.queuebox.enabled", matchIfMissing = true)
  static class Boot3Health {
    @Bean
    org.springframework.boot.actuate.health.HealthIndicator queueboxHealthIndicator(
        QueueBoxWorker worker, SpringTransactions transactions) {
      return () ->
          health(
              worker,
              transactions.shared,
              (code, details) ->
                  org.springframework.boot.actuate.health.Health.status(code)
                      .withDetails(details)
                      .build());
    }
  }
}
