import dev.queuebox.QueueBox;
import java.lang.management.ManagementFactory;
import java.util.Scanner;
import java.util.concurrent.atomic.AtomicLong;

/** The no-op Java worker. See ../sdkworker.go for the protocol. */
public class Noop {
  record Payload(String body) {}

  public static void main(String[] args) {
    int concurrency = Integer.parseInt(args[0]);
    int backlog = Integer.parseInt(args[1]);
    var handled = new AtomicLong();
    try (var client = QueueBox.connect()) {
      client.worker().consume(client.queue("bench", Payload.class), concurrency, job -> {
        if (handled.incrementAndGet() % backlog <= 1) {
          System.out.println("handled");
        }
      }).start();

      for (var commands = new Scanner(System.in); commands.hasNextLine(); commands.nextLine()) {
        System.gc();
        System.out.println(ManagementFactory.getMemoryMXBean().getHeapMemoryUsage().getUsed());
      }
    }
  }
}
