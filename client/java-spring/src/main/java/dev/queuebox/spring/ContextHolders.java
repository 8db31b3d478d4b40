package dev.queuebox.spring;

import dev.queuebox.Job;
import dev.queuebox.Middleware;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.context.i18n.LocaleContextHolder;
import org.springframework.format.datetime.standard.DateTimeContextHolder;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Clears Spring's thread-local state after each job, so that the next one does not inherit it. */
final class ContextHolders implements Middleware {
  private static final String SECURITY = "org.springframework.security.core.context.";
  private static final String WEB = "org.springframework.web.context.request.";

  private final List<Runnable> resets = new ArrayList<>();

  /** Finds the holders of optional libraries by name. */
  ContextHolders(BeanFactory beans) {
    resets.add(LocaleContextHolder::resetLocaleContext);
    resets.add(DateTimeContextHolder::resetDateTimeContext);
    addStatic(method(WEB + "RequestContextHolder", "resetRequestAttributes"));
    addStatic(method(SECURITY + "SecurityContextHolder", "clearContext"));
    Method clear = method(SECURITY + "SecurityContextHolderStrategy", "clearContext");
    if (clear != null) {
      for (Object strategy : beans.getBeanProvider(clear.getDeclaringClass())) {
        resets.add(() -> ReflectionUtils.invokeMethod(clear, strategy));
      }
    }
  }

  @Override
  public Object handle(Job<?> job, Callable<Object> next) throws Exception {
    try {
      return next.call();
    } finally {
      resets.forEach(Runnable::run);
    }
  }

  private void addStatic(Method reset) {
    if (reset != null) {
      resets.add(() -> ReflectionUtils.invokeMethod(reset, null));
    }
  }

  /** Returns null if the class is absent. */
  private static Method method(String className, String name) {
    ClassLoader loader = ContextHolders.class.getClassLoader();
    return ClassUtils.isPresent(className, loader)
        ? ClassUtils.getMethod(ClassUtils.resolveClassName(className, loader), name)
        : null;
  }
}
