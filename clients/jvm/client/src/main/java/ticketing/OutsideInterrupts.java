package ticketing;

import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.spi.AbstractSelectableChannel;
import java.nio.channels.spi.AbstractSelector;
import java.util.Set;

/**
 * Notices when the application interrupts the thread that created this object.
 *
 * <p>A thread has one interrupt flag, so the flag cannot show that a request to stop came together
 * with the interrupt for a lost lease. The JDK reports single interrupts only to the selector or
 * channel that the thread is using, so this class registers as a selector. A thread has one such
 * registration, and loses it in its next blocking call on a real channel. Nothing is noticed after
 * that.
 */
final class OutsideInterrupts extends AbstractSelector {
  private final Thread thread = Thread.currentThread();
  private final Interrupter own;
  private long noticedAt = Time.NEVER;

  OutsideInterrupts(Interrupter own) {
    super(null);
    this.own = own;
    begin();
  }

  /** Returns whether there was an interrupt in this many nanoseconds, and forgets an older one. */
  synchronized boolean within(long nanos) {
    noticedAt = Time.now() - noticedAt < nanos ? noticedAt : Time.NEVER;
    return noticedAt != Time.NEVER;
  }

  /** Ends the registration, on the same thread. An interrupt of a minute ago counts as handled. */
  boolean finish() {
    end();
    return within(60 * Time.SECOND);
  }

  /** Runs on the thread that interrupts. The library's threads pass on lost leases. */
  @Override
  public synchronized Selector wakeup() {
    Thread sender = Thread.currentThread();
    if (!sender.equals(thread) && !Thread.holdsLock(own) && !Workers.owns(sender)) {
      noticedAt = Time.now();
    }
    return this;
  }

  @Override
  protected void implCloseSelector() {
    throw new UnsupportedOperationException();
  }

  @Override
  protected SelectionKey register(AbstractSelectableChannel channel, int ops, Object attachment) {
    throw new UnsupportedOperationException();
  }

  @Override
  public Set<SelectionKey> keys() {
    throw new UnsupportedOperationException();
  }

  @Override
  public Set<SelectionKey> selectedKeys() {
    throw new UnsupportedOperationException();
  }

  @Override
  public int selectNow() {
    throw new UnsupportedOperationException();
  }

  @Override
  public int select(long timeout) {
    throw new UnsupportedOperationException();
  }

  @Override
  public int select() {
    throw new UnsupportedOperationException();
  }
}
