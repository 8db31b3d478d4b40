package dev.queuebox;

import com.google.common.reflect.AbstractInvocationHandler;
import com.google.common.reflect.Reflection;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.sql.Connection;
import java.util.ArrayList;
import java.util.IdentityHashMap;
import java.util.List;
import javax.sql.DataSource;

/** Forwards the calls to a connection, and undoes what a tester recorded if it rolls back. */
final class WatchedConnection extends AbstractInvocationHandler {
  private final Connection connection;
  private final List<Runnable> uncommitted = new ArrayList<>();

  /** How many calls preceded each savepoint. */
  private final IdentityHashMap<Object, Integer> savepoints = new IdentityHashMap<>();

  private WatchedConnection(Connection connection) {
    this.connection = connection;
  }

  static DataSource watch(DataSource source) {
    return Reflection.newProxy(
        DataSource.class,
        new AbstractInvocationHandler() {
          @Override
          protected Object handleInvocation(Object proxy, Method method, Object[] arguments)
              throws Throwable {
            Object result = forward(source, method, arguments);
            return result instanceof Connection opened
                ? Reflection.newProxy(Connection.class, new WatchedConnection(opened))
                : result;
          }
        });
  }

  void onRollback(Runnable undo) {
    uncommitted.add(undo);
  }

  @Override
  protected Object handleInvocation(Object proxy, Method method, Object[] arguments)
      throws Throwable {
    Object first = arguments.length == 0 ? null : arguments[0];
    if (WatchedConnection.class.equals(first)) {
      return method.getName().equals("unwrap") ? this : true;
    }

    Object result = forward(connection, method, arguments);
    switch (method.getName()) {
      case "setSavepoint" -> savepoints.put(result, uncommitted.size());
      case "rollback", "close" -> undoFrom(savepoints.getOrDefault(first, 0));
      case "commit" -> uncommitted.clear();
      case "setAutoCommit" -> {
        if (connection.getAutoCommit()) {
          uncommitted.clear();
        }
      }
      default -> {}
    }
    return result;
  }

  private void undoFrom(int position) {
    while (uncommitted.size() > position) {
      uncommitted.remove(uncommitted.size() - 1).run();
    }
  }

  private static Object forward(Object target, Method method, Object[] arguments) throws Throwable {
    try {
      return method.invoke(target, arguments);
    } catch (InvocationTargetException e) {
      throw e.getCause();
    }
  }
}
