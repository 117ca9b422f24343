package fencing;

import jakarta.persistence.AttributeConverter;
import jakarta.persistence.CascadeType;
import jakarta.persistence.Column;
import jakarta.persistence.Convert;
import jakarta.persistence.ElementCollection;
import jakarta.persistence.Embeddable;
import jakarta.persistence.Embedded;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.EnumType;
import jakarta.persistence.Enumerated;
import jakarta.persistence.FetchType;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.IdClass;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.MapKeyColumn;
import jakarta.persistence.OneToMany;
import jakarta.persistence.OneToOne;
import jakarta.persistence.PostUpdate;
import jakarta.persistence.Transient;
import jakarta.persistence.Version;
import java.io.Serializable;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import javax.sql.DataSource;
import org.hibernate.annotations.Formula;
import org.hibernate.annotations.JdbcTypeCode;
import org.hibernate.annotations.SQLRestriction;
import org.hibernate.type.SqlTypes;
import org.hibernate.type.YesNoConverter;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;

/** Entities with one attribute of each common kind. */
final class Model {
  private Model() {}

  enum State {
    FREE,
    SOLD
  }

  @Embeddable
  static class Price {
    Integer cents;
    String currency;
    @Embedded Tax tax;
  }

  @Embeddable
  static class Tax {
    Integer percent;
  }

  /** An immutable value that is no record. */
  @Embeddable
  static class Fee {
    private Integer fee;

    Integer amount() {
      return fee;
    }
  }

  /** It is not serializable and has no equals, as is common for a JSON column. */
  static class History {
    String text;
  }

  static class HistoryConverter implements AttributeConverter<History, String> {
    @Override
    public String convertToDatabaseColumn(History history) {
      return history == null ? null : history.text;
    }

    @Override
    public History convertToEntityAttribute(String text) {
      History history = new History();
      history.text = text;
      return text == null ? null : history;
    }
  }

  @Entity(name = "Report")
  static class Report {
    @Id int id;
    long sold;
  }

  @Embeddable
  record Place(String aisle, Integer number) {}

  @Entity(name = "Seat")
  static class Seat {
    @Id int id;
    String buyer;
    String note;

    @Enumerated(EnumType.STRING)
    State state;

    @JdbcTypeCode(SqlTypes.ARRAY)
    List<String> tags;

    @Formula("upper(buyer)")
    String label;

    @Convert(converter = YesNoConverter.class)
    Boolean paid;

    @Convert(converter = HistoryConverter.class)
    History history;

    @Embedded Fee fee;
    @Embedded Price price;
    @Embedded Place place;

    @ManyToOne(fetch = FetchType.LAZY)
    Box box;

    @OneToMany(mappedBy = "seat", cascade = CascadeType.ALL)
    List<Sale> sales = new ArrayList<>();

    @ElementCollection
    @Column(name = "mark")
    Set<String> marks;

    @ElementCollection
    @MapKeyColumn(name = "kind")
    @Column(name = "cents")
    Map<String, Integer> prices;

    @Transient Runnable listener = () -> {};

    @PostUpdate
    void updated() {
      listener.run();
    }
  }

  @Entity(name = "Sofa")
  static class Sofa extends Seat {
    String guest;
  }

  @Entity(name = "Sale")
  static class Sale {
    @Id
    @GeneratedValue(strategy = GenerationType.IDENTITY)
    Long id;

    @ManyToOne Seat seat;
    @OneToOne Voucher voucher;
    @ManyToOne Offer offer;
    String note;
  }

  @Entity(name = "Voucher")
  static class Voucher {
    @Id int id;

    @OneToOne(mappedBy = "voucher")
    Sale sale;
  }

  @Entity(name = "Box")
  static class Box {
    @Id int id;
    @Version int version;
    @Embedded Fee fee;
    String buyer;
  }

  @Entity(name = "Offer")
  @SQLRestriction("buyer IS NULL")
  static class Offer {
    @Id int id;
    String buyer;
    @OneToMany List<Box> boxes;
    @ManyToOne Seat seat;
  }

  record Night(int room, int night) implements Serializable {}

  @Entity(name = "Stay")
  @IdClass(Night.class)
  static class Stay {
    @Id int room;
    @Id int night;
    String buyer;
  }

  static EntityManagerFactory open(DataSource pool, String schemaAction) {
    return open(pool, schemaAction, Map.of());
  }

  static EntityManagerFactory open(DataSource pool, String schemaAction, Map<String, String> more) {
    var factory = new LocalContainerEntityManagerFactoryBean();
    factory.setDataSource(pool);
    factory.setPackagesToScan("fencing");
    factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
    factory.setJpaPropertyMap(
        Map.of("hibernate.hbm2ddl.auto", schemaAction, "hibernate.generate_statistics", true));
    factory.setJpaPropertyMap(more);
    factory.afterPropertiesSet();
    return factory.getObject();
  }
}
