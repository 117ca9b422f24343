package fencing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import fencing.Model.Box;
import fencing.Model.Night;
import fencing.Model.Offer;
import fencing.Model.Place;
import fencing.Model.Price;
import fencing.Model.Report;
import fencing.Model.Sale;
import fencing.Model.Seat;
import fencing.Model.Sofa;
import fencing.Model.State;
import fencing.Model.Stay;
import fencing.Model.Tax;
import fencing.Model.Voucher;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.hibernate.SessionFactory;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Assertions;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.dao.DataAccessException;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.TransactionTimedOutException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import ticketing.Fencing;
import ticketing.InvalidInputException;
import ticketing.Ticket;
import ticketing.TicketException;
import ticketing.spring.FencedTransactions;

/** Each test is a request with open-in-view, which loads entities before it takes the lock. */
class JpaTest extends OnADatabase {
  private final EntityManagerFactory factory = Model.open(pool, "create-only");
  private final FencedTransactions unchosen =
      new FencedTransactions(broker, new JpaTransactionManager(factory), pool, Fencing.DEFAULT);
  private final FencedTransactions fenced = unchosen.withReread();
  private EntityManager entities;
  private Seat seat;

  @BeforeEach
  void beginRequest() {
    other.execute(
        """
        TRUNCATE seat, box, offer, stay, voucher CASCADE;
        INSERT INTO box (id, version) VALUES (1, 0), (2, 0);
        INSERT INTO seat (dtype, id, cents, aisle) VALUES ('Seat', 1, 10, 'A'), ('Sofa', 2, 10, 'A');
        INSERT INTO sale (seat_id) VALUES (1);
        INSERT INTO offer (id) VALUES (1);
        INSERT INTO voucher (id) VALUES (1);
        INSERT INTO stay (room, night) VALUES (1, 2)\
        """);
    entities = factory.createEntityManager();
    TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(entities));
    seat = entities.find(Seat.class, 1);
  }

  @AfterEach
  void endRequest() {
    TransactionSynchronizationManager.unbindResource(factory);
    entities.close();
  }

  private void assertConflict(String name, String reason) {
    String message =
        assertThrows(
                OptimisticLockingFailureException.class, () -> fenced.run(SEAT, ticket -> fail()))
            .getMessage();
    assertTrue(message.contains(name + " with the id") && message.contains(reason), message);
  }

  @Test
  void aSessionWithEntitiesIsRefusedWithoutAChoice() throws Exception {
    String message =
        assertThrows(InvalidInputException.class, () -> unchosen.run(SEAT, ticket -> fail()))
            .getMessage();
    assertTrue(message.matches(".*Seat.*withReread.*withoutReread.*"), message);
    entities.clear();
    entities.getReference(Seat.class, 1); // It has no values yet.
    unchosen.run(SEAT, ticket -> entities.find(Seat.class, 2).buyer = "b");
    assertEquals(1, count("seat WHERE buyer = 'b'"));
  }

  @Test
  void advanceTreatsLoadedEntitiesAsTheBlockDoes() throws Exception {
    TransactionTemplate template = new TransactionTemplate(new JpaTransactionManager(factory));
    try (Ticket ticket = broker.lock(SEAT)) {
      assertThrows(InvalidInputException.class, () -> fenced.advance(ticket));
      other.execute("UPDATE seat SET buyer = 'first'");
      template.executeWithoutResult(status -> {
        unchosen.withoutReread().advance(ticket);
        assertEquals(null, seat.buyer);
        fenced.advance(ticket);
        assertEquals("first", seat.buyer);
      });
      assertEquals(1, count("ticketing_marks WHERE token = " + ticket.token()));
      String message =
          assertThrows(
                  InvalidInputException.class,
                  () -> template.executeWithoutResult(status -> unchosen.advance(ticket)))
              .getMessage();
      assertTrue(message.contains("withReread"), message);
    }
  }

  @Test
  void withoutARereadTheWorkComparesOldAndStoredValues() throws Exception {
    other.execute("UPDATE seat SET cents = 20");
    var statistics = factory.unwrap(SessionFactory.class).getStatistics();
    statistics.clear();
    fenced
        .withoutReread()
        .withConnectionRelease()
        .run(
            SEAT,
            ticket -> {
              assertEquals(10, seat.price.cents);
              assertEquals(0, statistics.getPrepareStatementCount());
              entities.refresh(seat);
              assertEquals(20, seat.price.cents);
            });
  }

  @Test
  void theWorkSeesEveryKindOfValue() throws Exception {
    Sofa sofa = entities.find(Sofa.class, 2);
    Price price = seat.price;
    other.execute(
        "UPDATE seat SET buyer = 'b', state = 'SOLD', tags = '{t}', cents = 20, aisle = 'B', guest = 'g', paid = 'Y'");
    fenced.run(
        SEAT,
        ticket -> {
          assertEquals(seat, entities.find(Seat.class, 1));
          assertEquals(
              List.of("b", "B", State.SOLD, List.of("t"), 20, new Place("B", null), "g"),
              List.of(
                  seat.buyer,
                  seat.label,
                  seat.state,
                  seat.tags,
                  price.cents,
                  seat.place,
                  sofa.guest));
          assertTrue(seat.paid);
          price.currency = "EUR";
        });
    assertEquals(1, count("seat WHERE currency = 'EUR' AND cents = 20 AND buyer = 'b'"));
  }

  private void loadSeatWith(String columns) {
    other.execute("UPDATE seat SET " + columns);
    entities.clear();
    seat = entities.find(Seat.class, 1);
  }

  @Test
  void anEntityWithoutATableIsRefusedUntilItIsDetached() throws Exception {
    other.execute("DROP TABLE report");
    var query = "SELECT 1 AS id, count(*) AS sold FROM sale";
    entities.createNativeQuery(query, Report.class).getResultList();
    String message =
        assertThrows(InvalidInputException.class, () -> fenced.run(SEAT, ticket -> fail()))
            .getMessage();
    assertTrue(message.matches("(?s).*report.*detach.*"), message);
    entities.detach(entities.createNativeQuery(query, Report.class).getSingleResult());
    fenced.run(SEAT, ticket -> entities.find(Seat.class, 1).buyer = "b");
    assertEquals(1, count("seat WHERE buyer = 'b'"));
  }

  @Test
  void aChangeToAHeldPartOfAnEmbeddedObjectIsSaved() throws Exception {
    loadSeatWith("percent = 7");
    Tax tax = seat.price.tax;
    other.execute("UPDATE seat SET cents = 20");
    fenced.run(SEAT, ticket -> tax.percent = 19);
    assertEquals(1, count("seat WHERE percent = 19"));
    assertEquals(20, seat.price.cents);
  }

  @Test
  void aChangeToAReplacedListIsAConflict() {
    loadSeatWith("tags = '{}'");
    List<String> tags = seat.tags;
    other.execute("UPDATE seat SET tags = '{theirs}'");
    assertThrows(
        OptimisticLockingFailureException.class,
        () -> fenced.run(SEAT, ticket -> tags.add("mine")));
    assertEquals(2, count("seat WHERE tags = '{theirs}'"));
  }

  @Test
  void aSharedImmutableValueDoesNotChange() throws Exception {
    loadSeatWith("fee = 1");
    Box quoted = new Box();
    quoted.fee = seat.fee;
    other.execute("UPDATE seat SET fee = 2");
    fenced.run(SEAT, ticket -> entities.persist(quoted));
    assertEquals(1, count("box WHERE fee = 1"));
    assertEquals(2, seat.fee.amount());
  }

  @Test
  void theWorkSeesAConvertedValueWithoutEquals() throws Exception {
    loadSeatWith("history = 'a'");
    other.execute("UPDATE seat SET history = 'ab'");
    fenced.run(SEAT, ticket -> seat.history.text += "c");
    assertEquals(1, count("seat WHERE history = 'abc'"));
  }

  @Test
  void theWorkSeesAReferenceChange() throws Exception {
    other.execute("UPDATE seat SET box_id = 1");
    Seat withProxy = entities.find(Seat.class, 2);
    other.execute("UPDATE seat SET box_id = 2");
    fenced.run(SEAT, ticket -> assertEquals(List.of(2, 2), List.of(seat.box.id, withProxy.box.id)));
    other.execute("UPDATE seat SET box_id = NULL");
    fenced.run(SEAT, ticket -> Assertions.assertNull(seat.box));
  }

  @Test
  void theWorkSeesRowsWithACompositeIdOrARestriction() throws Exception {
    Offer offer = entities.find(Offer.class, 1);
    Stay stay = entities.find(Stay.class, new Night(1, 2));
    other.execute("UPDATE offer SET buyer = 'b', seat_id = 1; UPDATE stay SET buyer = 'c'");
    fenced.run(
        SEAT,
        ticket ->
            assertEquals(List.of("b", seat, "c"), List.of(offer.buyer, offer.seat, stay.buyer)));
  }

  @Test
  void aReferenceSurvivesWhenARestrictionHidesItsTarget() throws Exception {
    other.execute("UPDATE sale SET offer_id = 1");
    Sale sale = entities.createQuery("FROM Sale", Sale.class).getSingleResult();
    other.execute("UPDATE offer SET buyer = 'b'");
    fenced.run(SEAT, ticket -> sale.note = "buyer " + sale.offer.buyer);
    assertEquals(1, count("sale WHERE offer_id = 1 AND note = 'buyer b'"));
  }

  @Test
  void aThousandEntitiesCostOneStatementAndNoneCostNothing() throws Exception {
    other.execute("INSERT INTO seat (dtype, id) SELECT 'Seat', generate_series(3, 1001)");
    entities.createQuery("FROM Seat WHERE id > 2", Seat.class).getResultList();
    other.execute("UPDATE seat SET buyer = 'b'");
    var statistics = factory.unwrap(SessionFactory.class).getStatistics();
    statistics.clear();
    fenced.run(SEAT, ticket -> assertEquals("b", entities.find(Seat.class, 1001).buyer));
    entities.clear();
    fenced.run(SEAT, ticket -> {});
    assertEquals(1, statistics.getPrepareStatementCount());
  }

  @Test
  void anEarlierChangeIsSavedBesideTheLastHolders() throws Exception {
    seat.note = "mine";
    other.execute("UPDATE seat SET buyer = 'b'");
    fenced.run(SEAT, ticket -> {});
    assertEquals(1, count("seat WHERE note = 'mine' AND buyer = 'b'"));
    assertEquals(1, seat.sales.size());
  }

  @Test
  void aChangeToAStaleValueIsAConflict() {
    seat.note = "mine";
    other.execute("UPDATE seat SET note = 'theirs'");
    assertConflict("Seat.note", "another writer");
    assertEquals(0, count("seat WHERE note = 'mine'"));
  }

  @Test
  void aChangedCollectionStaysUsable() throws Exception {
    List<Sale> sales = seat.sales;
    sales.get(0).note = "before";
    sales.add(new Sale());
    fenced.run(SEAT, ticket -> sales.add(new Sale()));
    assertEquals(List.of(3, 1), List.of(count("sale"), count("sale WHERE note = 'before'")));
  }

  @Test
  void aHeldCollectionShowsTheLastHoldersRows() throws Exception {
    List<Sale> sales = seat.sales;
    assertEquals(1, sales.size());
    other.execute("INSERT INTO sale (seat_id, note) VALUES (1, 'theirs')");
    fenced.run(
        SEAT,
        ticket -> {
          assertEquals(
              List.of(2, 2), List.of(sales.size(), entities.find(Seat.class, 1).sales.size()));
          sales.add(new Sale());
        });
    assertEquals(3, count("sale"));
  }

  @Test
  void aRereadCollectionSavesOnlyTheWorksChanges() throws Exception {
    other.execute(
        "INSERT INTO seat_marks VALUES (1, 'old'), (1, 'kept'); INSERT INTO seat_prices (seat_id, kind, cents) VALUES (1, 'adult', 1)");
    assertEquals(List.of(2, 1), List.of(seat.marks.size(), seat.prices.size()));
    other.execute(
        "UPDATE seat_marks SET mark = 'new' WHERE mark = 'old'; UPDATE seat_prices SET cents = 2");
    fenced.run(
        SEAT,
        ticket -> {
          assertEquals(
              List.of(Set.of("new", "kept"), Map.of("adult", 2)),
              List.of(Set.copyOf(seat.marks), Map.copyOf(seat.prices)));
          seat.marks.add("mine");
          seat.prices.put("child", 1);
        });
    seat.marks.remove("kept");
    fenced.run(SEAT, ticket -> {});
    assertEquals(
        List.of("mine", "new"),
        other.queryForList("SELECT mark FROM seat_marks ORDER BY 1", String.class));
    assertEquals(
        List.of(1, 2),
        other.queryForList("SELECT cents FROM seat_prices ORDER BY 1", Integer.class));
  }

  @Test
  void aChangeToAStaleCollectionIsAConflict() {
    assertEquals(1, seat.sales.size());
    seat.sales.add(new Sale());
    other.execute("INSERT INTO sale (seat_id) VALUES (1)");
    assertConflict("Seat.sales", "another writer");
    assertEquals(2, count("sale"));
  }

  @Test
  void theWorkSeesAnInverseReference() throws Exception {
    Voucher voucher = entities.find(Voucher.class, 1);
    fenced.run(SEAT, ticket -> Assertions.assertNull(voucher.sale));
    other.execute("UPDATE sale SET voucher_id = 1, note = 'used'");
    fenced.run(SEAT, ticket -> assertEquals("used", voucher.sale.note));
  }

  @Test
  void theWorkSeesAReadOnlyEntity() throws Exception {
    Offer offer = entities.find(Offer.class, 1, Map.of("org.hibernate.readOnly", true));
    other.execute("UPDATE offer SET seat_id = 1");
    fenced.run(SEAT, ticket -> assertEquals(seat, offer.seat));
  }

  @Test
  void aDeletedRowIsAConflict() {
    other.execute("DELETE FROM sale; DELETE FROM seat");
    assertConflict("Seat", "deleted");
  }

  @Test
  void aNewVersionIsAConflictEvenWithoutAWrite() throws Exception {
    Box box = entities.find(Box.class, 1);
    fenced.run(SEAT, ticket -> box.buyer = "a");
    fenced.run(SEAT, ticket -> assertEquals(1, box.version));
    other.execute("UPDATE box SET buyer = 'b', version = 2");
    assertConflict("Box", "new version");
    assertEquals(1, box.version);
  }

  @Test
  void anErrorThatAnEntityListenerCatchesFailsTheSale() {
    seat.listener =
        () ->
            assertThrows(
                DataAccessException.class, () -> new JdbcTemplate(pool).execute("TABLE missing"));
    Exception error =
        assertThrows(DataAccessException.class, () -> fenced.run(SEAT, ticket -> seat.buyer = "b"));
    assertTrue(error.getMessage().contains("aborted"), error.getMessage());
    assertEquals(0, count("pg_stat_activity WHERE state LIKE 'idle in%'"));
  }

  @Test
  void aTimeoutInACallbackLeavesNothingForTheNextSale() throws Exception {
    var callback =
        new TransactionSynchronization() {
          @Override
          public void beforeCommit(boolean readOnly) {
            seat.buyer = "b";
            entities.persist(new Sale());
            throw new TransactionTimedOutException("too late");
          }
        };
    assertThrows(
        TransactionTimedOutException.class,
        () ->
            fenced.run(
                SEAT,
                ticket -> TransactionSynchronizationManager.registerSynchronization(callback)));
    fenced.run(SEAT, ticket -> {});
    assertEquals(List.of(0, 1), List.of(count("seat WHERE buyer = 'b'"), count("sale")));
  }

  @Test
  void aWaiterGivesItsConnectionBackOnlyOnRequest() throws Exception {
    FencedTransactions releasing = fenced.withConnectionRelease();
    Ticket rival = broker.lockAsync(SEAT).get();
    for (FencedTransactions each : List.of(fenced, releasing)) {
      assertEquals(1, pool.getHikariPoolMXBean().getActiveConnections());
      assertThrows(
          TicketException.class, () -> each.run(SEAT.withWait(Duration.ZERO), ticket -> {}));
    }
    rival.close();
    assertEquals(0, pool.getHikariPoolMXBean().getActiveConnections());
    releasing.run(SEAT, ticket -> seat.buyer = "b");
    assertEquals(1, count("seat WHERE buyer = 'b'"));
    assertEquals(1, seat.sales.size());
  }
}
