import dev.queuebox.NewMessage;
import dev.queuebox.QueueBox;
import java.io.IOException;

/** Step 3: charges the customer and requests a receipt. */
public class Charge {
  record Payment(String customer, int cents) {}

  public static void main(String[] args) {
    try (var client = QueueBox.connect()) {
      var payments = client.queue("payments", Payment.class);
      var receipts = client.queue("receipts", Payment.class);
      client.worker().consume(payments, job -> {
        // Simulate an unreliable bank. The exception makes the server retry the message.
        if (job.data().cents() > 1000 && job.attempt() == 1) {
          System.out.println("Java        the bank timed out; the message will be retried");
          throw new IOException("the bank timed out");
        }
        System.out.println("Java        charged the card on attempt " + job.attempt());
        var receipt = NewMessage.of(job.data()).idempotencyKey(job.idempotencyKey());
        job.followUpMessage(receipts, receipt);
      }).run();
    }
  }
}
