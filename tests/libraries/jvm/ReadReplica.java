package shop;

import javax.sql.DataSource;
import org.springframework.boot.jdbc.DataSourceBuilder;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;

/** Sends the example shop's read-only transactions to a replica. */
@Configuration
class ReadReplica {
  @Bean
  DataSource dataSource() {
    var routing = new LazyConnectionDataSourceProxy(pool("DATABASE_URL"));
    routing.setReadOnlyDataSource(pool("REPLICA_URL"));
    return routing;
  }

  private static DataSource pool(String variable) {
    String url = System.getenv(variable).replaceFirst("//(.*)@(.*)", "//$2?user=$1");
    return DataSourceBuilder.create().url("jdbc:" + url).build();
  }
}
