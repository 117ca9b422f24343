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
  /** A task that still runs this long after an interrupt has handled it. */
  private static final long HANDLED = 60 * Time.SECOND;

  private final Thread thread = Thread.currentThread();
  private final Interrupter own;
  private volatile long handledAt;

  OutsideInterrupts(Interrupter own) {
    super(null);
    this.own = own;
    begin();
  }

  boolean noticed() {
    return Time.now() < handledAt;
  }

  /** Ends the registration, on the same thread, and returns whether there was an interrupt. */
  boolean finish() {
    end();
    return noticed();
  }

  /** Runs on the thread that interrupts. The library's threads pass on lost leases. */
  @Override
  public Selector wakeup() {
    Thread sender = Thread.currentThread();
    if (!sender.equals(thread) && !Thread.holdsLock(own) && !Workers.owns(sender)) {
      handledAt = Time.now() + HANDLED;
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
