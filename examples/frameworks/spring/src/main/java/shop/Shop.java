package shop;

import dev.queuebox.Job;
import dev.queuebox.spring.QueueBoxHandler;
import dev.queuebox.spring.QueueBoxTemplate;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.http.HttpStatus;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.support.GeneratedKeyHolder;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.server.ResponseStatusException;

@SpringBootApplication
@RestController
public class Shop {
  public record Order(Long id, String item) {}

  private final JdbcClient jdbc;
  private final QueueBoxTemplate queueBox;

  Shop(JdbcClient jdbc, QueueBoxTemplate queueBox) {
    this.jdbc = jdbc;
    this.queueBox = queueBox;
  }

  @Transactional
  @PostMapping("/orders")
  public Order place(@RequestBody Order request) {
    var key = new GeneratedKeyHolder();
    jdbc.sql("INSERT INTO orders (item) VALUES (?)").param(request.item()).update(key, "id");
    var order = new Order(key.getKeyAs(Long.class), request.item());
    queueBox.enqueue("orders", order);
    if (order.item().equals("sold-out")) {
      throw new ResponseStatusException(HttpStatus.CONFLICT); // rolls back the row and the message
    }
    return order;
  }

  @Transactional
  @QueueBoxHandler(queue = "orders")
  public void ship(Job<Order> job) {
    queueBox.complete(job); // commits with the shipment, so a retry cannot ship twice
    jdbc.sql("INSERT INTO shipments (order_id) VALUES (?)").param(job.data().id()).update();
  }

  public static void main(String[] args) {
    SpringApplication.run(Shop.class, args);
  }
}
