package dev.queuebox.spring;

import dev.queuebox.Handler;
import dev.queuebox.Job;
import dev.queuebox.QueueBoxException;
import dev.queuebox.RetryPolicy;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.function.Function;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.framework.autoproxy.AutoProxyUtils;
import org.springframework.aop.scope.ScopedObject;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.FactoryBean;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.core.GenericTypeResolver;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.ReactiveAdapterRegistry;
import org.springframework.core.ResolvableType;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.scheduling.annotation.Async;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** A method with {@link QueueBoxHandler}. */
final class HandlerMethod implements Handler<Object, Object> {
  final String queue;
  final String task;
  final Type payloadType;
  final Type resultType;

  /** Null if the worker's timeout applies. */
  final Duration timeout;

  final RetryPolicy retryPolicy;

  private final ConfigurableListableBeanFactory beans;
  private final String bean;
  private final String description;
  private final Method invocable;

  /** Returns the handlers of all beans. It fails on an invalid one or a duplicate. */
  static List<HandlerMethod> findAll(ConfigurableListableBeanFactory beans) {
    var handlers = new ArrayList<HandlerMethod>();
    for (String bean : beans.getBeanNamesForType(Object.class)) {
      // A scoped bean is registered twice: as a proxy and as its target.
      Class<?> type = ScopedProxyUtils.isScopedTarget(bean) ? null : targetClass(beans, bean);
      if (type != null && AnnotationUtils.isCandidateClass(type, QueueBoxHandler.class)) {
        annotated(type)
            .forEach(
                (method, annotation) ->
                    handlers.add(new HandlerMethod(beans, bean, type, method, annotation)));
      }
    }

    var routes = new HashMap<List<String>, HandlerMethod>();
    for (var handler : handlers) {
      var other = routes.put(List.of(handler.queue, handler.task), handler);
      String task = handler.task.isEmpty() ? "" : "task " + handler.task + " of ";
      handler.require(
          other == null, "and " + other + " both handle " + task + "queue " + handler.queue);
    }
    return handlers;
  }

  private static Class<?> targetClass(ConfigurableListableBeanFactory beans, String bean) {
    Object singleton = beans.getSingleton(bean);
    Class<?> type =
        AopUtils.isAopProxy(singleton) && !(singleton instanceof FactoryBean)
            ? AopProxyUtils.ultimateTargetClass(singleton)
            : AutoProxyUtils.determineTargetClass(beans, bean);
    if (type != null && ScopedObject.class.isAssignableFrom(type)) {
      type = AutoProxyUtils.determineTargetClass(beans, ScopedProxyUtils.getTargetBeanName(bean));
    }
    return type == null ? null : ClassUtils.getUserClass(type);
  }

  private static Map<Method, QueueBoxHandler> annotated(Class<?> type) {
    try {
      return MethodIntrospector.selectMethods(
          type,
          (Method method) ->
              AnnotatedElementUtils.findMergedAnnotation(method, QueueBoxHandler.class));
    } catch (IllegalStateException e) {
      // A library's bean can have methods whose optional types are absent.
      if (e.getCause() instanceof NoClassDefFoundError) {
        return Map.of();
      }
      throw e;
    }
  }

  private HandlerMethod(
      ConfigurableListableBeanFactory beans,
      String bean,
      Class<?> type,
      Method method,
      QueueBoxHandler annotation) {
    this.beans = beans;
    this.bean = bean;
    description = type.getName() + "." + method.getName() + " of bean " + bean;
    queue = beans.resolveEmbeddedValue(annotation.queue());
    task = beans.resolveEmbeddedValue(annotation.task());
    require(!queue.isBlank(), "must name a queue");
    timeout = parse("timeout", annotation.timeout(), DurationStyle::detectAndParse);
    retryPolicy = retryPolicy(annotation);
    payloadType = payloadType(type, method);
    resultType = resultType(type, method);

    // A proxy cannot intercept these methods, so they would run on its own empty fields.
    Object instance = beans.getBean(bean);
    int hidden =
        Modifier.PRIVATE | Modifier.STATIC | (AopUtils.isCglibProxy(instance) ? Modifier.FINAL : 0);
    require(
        (method.getModifiers() & hidden) == 0,
        "must not be " + Modifier.toString(method.getModifiers() & hidden));
    invocable = AopUtils.selectInvocableMethod(method, instance.getClass());
    ReflectionUtils.makeAccessible(invocable);
  }

  /** Checks the whole policy, because a test or a process without a worker never registers it. */
  private RetryPolicy retryPolicy(QueueBoxHandler annotation) {
    Integer attempts = parse("maxAttempts", annotation.maxAttempts(), Integer::valueOf);
    Duration min = parse("minBackoff", annotation.minBackoff(), DurationStyle::detectAndParse);
    Duration max = parse("maxBackoff", annotation.maxBackoff(), DurationStyle::detectAndParse);
    require(
        max == null || (min != null && min.compareTo(max) <= 0),
        "must have a minBackoff that is no longer than its maxBackoff");

    var policy = new RetryPolicy();
    try {
      Optional.ofNullable(attempts).ifPresent(policy::maxAttempts);
      Optional.ofNullable(min).ifPresent(policy::minBackoff);
      Optional.ofNullable(max).ifPresent(policy::maxBackoff);
    } catch (QueueBoxException e) {
      throw invalid("has an invalid retry policy: " + e.getMessage(), e);
    }
    return policy;
  }

  /** Returns the value of an element of the annotation, or null if it is empty. */
  private <V> V parse(String element, String text, Function<String, V> parser) {
    try {
      String resolved = beans.resolveEmbeddedValue(text);
      return resolved.isEmpty() ? null : parser.apply(resolved);
    } catch (IllegalArgumentException e) {
      throw invalid("has an invalid " + element + ": " + e.getMessage(), e);
    }
  }

  private Type payloadType(Class<?> type, Method method) {
    if (method.getParameterCount() == 0) {
      return byte[].class; // Any payload will do, including a schedule's empty one.
    }

    var payloads = new ArrayList<Type>();
    var jobs = new ArrayList<Type>();
    for (var parameter : method.getParameters()) {
      Type resolved = GenericTypeResolver.resolveType(parameter.getParameterizedType(), type);
      if (parameter.getType() == Job.class) {
        jobs.add(typeArgument(resolved));
      } else {
        payloads.add(resolved);
      }
    }
    require(payloads.size() <= 1 && jobs.size() <= 1, "must take at most one payload and one Job");

    Type payload = (payloads.isEmpty() ? jobs : payloads).get(0);
    for (Type job : jobs) {
      require(
          ClassUtils.isAssignable(
              ResolvableType.forType(job).toClass(), ResolvableType.forType(payload).toClass()),
          "must take a Job of its payload's type");
    }
    return payload;
  }

  /** Rejects methods whose message would be completed before their work is done. */
  private Type resultType(Class<?> type, Method method) {
    Class<?> returned = method.getReturnType();
    Type resolved = GenericTypeResolver.resolveType(method.getGenericReturnType(), type);
    if (Future.class.isAssignableFrom(returned) || returned == CompletionStage.class) {
      return typeArgument(resolved);
    }
    require(
        ReactiveAdapterRegistry.getSharedInstance().getAdapter(returned) == null
            && !AnnotatedElementUtils.hasAnnotation(method, Async.class)
            && !AnnotatedElementUtils.hasAnnotation(type, Async.class),
        "must finish its work before it returns, or return a Future");
    return returned == void.class ? Object.class : resolved;
  }

  private static Type typeArgument(Type type) {
    return type instanceof ParameterizedType generic
        ? generic.getActualTypeArguments()[0]
        : Object.class;
  }

  private void require(boolean condition, String problem) {
    if (!condition) {
      throw invalid(problem, null);
    }
  }

  private IllegalStateException invalid(String problem, Throwable cause) {
    return new IllegalStateException("@QueueBoxHandler " + this + " " + problem, cause);
  }

  @Override
  public Object handle(Job<Object> job) throws Exception {
    Object[] arguments =
        Arrays.stream(invocable.getParameterTypes())
            .map(type -> type == Job.class ? job : job.data())
            .toArray();
    try {
      return invocable.invoke(beans.getBean(bean), arguments);
    } catch (InvocationTargetException e) {
      ReflectionUtils.rethrowException(e.getTargetException());
      throw e;
    }
  }

  @Override
  public String toString() {
    return description;
  }
}
