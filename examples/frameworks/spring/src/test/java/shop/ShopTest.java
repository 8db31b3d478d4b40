package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.springframework.test.web.servlet.request.MockMvcRequestBuilders.post;
import static org.springframework.test.web.servlet.result.MockMvcResultMatchers.status;

import dev.queuebox.Outcome;
import dev.queuebox.QueueBoxTester;
import dev.queuebox.spring.QueueBoxTemplate;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.test.web.servlet.setup.MockMvcBuilders;

@SpringBootTest(properties = "spring.datasource.url=jdbc:h2:mem:shop;MODE=PostgreSQL")
class ShopTest {
  @Autowired Shop shop;
  @Autowired JdbcClient jdbc;
  @Autowired QueueBoxTemplate queueBox;
  @Autowired QueueBoxTester tester;

  @Test
  void shipsOnlyTheOrderThatCommits() throws Exception {
    var web = MockMvcBuilders.standaloneSetup(shop).build();
    var request = post("/orders").contentType("application/json");
    web.perform(request.content("{\"item\": \"sold-out\"}")).andExpect(status().isConflict());
    web.perform(request.content("{\"item\": \"tea\"}")).andExpect(status().isOk());

    var orders = queueBox.queue("orders", Shop.Order.class, Void.class);
    assertThat(tester.enqueued(orders)).hasSize(1);
    var order = tester.enqueued(orders).get(0).data();

    var run = tester.run(orders, order, job -> {
      shop.ship(job);
      return null;
    });
    assertThat(run.outcome()).isEqualTo(Outcome.COMPLETED);
    assertThat(jdbc.sql("SELECT order_id FROM shipments").query(Long.class).single()).isEqualTo(order.id());
  }
}
