package shop;

import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.dao.DataAccessResourceFailureException;
import org.springframework.dao.RecoverableDataAccessException;
import org.springframework.dao.TransientDataAccessException;
import org.springframework.dao.UncategorizedDataAccessException;
import org.springframework.http.HttpStatus;
import org.springframework.http.ProblemDetail;
import org.springframework.transaction.TransactionException;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.RestControllerAdvice;
import ticketing.StaleTokenException;
import ticketing.TicketException;

@RestControllerAdvice
class LockErrors {
  private static final Logger LOG = LoggerFactory.getLogger(LockErrors.class);

  @ExceptionHandler
  ProblemDetail answer(TicketException error) {
    return ProblemDetail.forStatus(error.httpStatus());
  }

  @ExceptionHandler
  ProblemDetail answer(StaleTokenException error) {
    return ProblemDetail.forStatus(error.httpStatus());
  }

  /** After the idle timeout or a deadlock, the class depends on the driver and the statement. */
  @ExceptionHandler({
    DataAccessResourceFailureException.class,
    RecoverableDataAccessException.class,
    TransientDataAccessException.class,
    UncategorizedDataAccessException.class,
    TransactionException.class
  })
  ProblemDetail unavailable(RuntimeException error) {
    LOG.warn("the database did not confirm a transaction", error);
    return ProblemDetail.forStatus(HttpStatus.SERVICE_UNAVAILABLE);
  }
}
