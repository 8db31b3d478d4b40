package dev.queuebox.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Marks a bean's method as the {@link dev.queuebox.Handler handler} of a queue or task.
 *
 * <p>The method takes the payload, a {@link dev.queuebox.Job}, both or neither. Its return value,
 * if any, is the message's result. Values are JSON, except that a {@code byte[]} is passed
 * unchanged. The method is called through the bean's proxy, so {@code @Transactional} applies.
 */
@Documented
@Retention(RetentionPolicy.RUNTIME)
@Target({ElementType.METHOD, ElementType.ANNOTATION_TYPE})
public @interface QueueBoxHandler {
  /** The queue's name. It may contain property placeholders. */
  String queue();

  /**
   * The task's name, or "*" for every task that has no handler of its own. Without it, the method
   * receives only messages without a task.
   */
  String task() default "";

  /**
   * The limit of each call, such as "5m". The default is {@code queuebox.worker.handler-timeout}.
   */
  String timeout() default "";

  /**
   * The attempt, such as "3", from which a failure dead-letters the message. It can only lower the
   * message's own limit. Like the backoffs, it is part of a {@link dev.queuebox.RetryPolicy}, and
   * may contain property placeholders.
   */
  String maxAttempts() default "";

  /**
   * The delay after the first attempt, such as "10s", which doubles with each attempt. The default
   * is the queue's backoff.
   */
  String minBackoff() default "";

  /**
   * The longest delay, such as "5m". It requires {@link #minBackoff}, and defaults to the longer of
   * that and an hour.
   */
  String maxBackoff() default "";
}
