package ticketing.spring;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.AbstractBeanDefinition;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ApplicationListener;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.core.Ordered;
import ticketing.TicketBroker;

/**
 * Stops the elections of the context's brokers first, and drains the brokers last.
 *
 * <p>A leader's task never ends by itself, so its executor would wait for it in vain, and the task
 * needs its beans while it stops.
 *
 * <p>An executor finishes its tasks while it is destroyed, and Spring cannot know that they hold
 * locks. Spring destroys beans in the reverse order of their creation, and creates a factory
 * post-processor before any ordinary bean.
 */
final class BrokerShutdown
    implements BeanFactoryPostProcessor,
        DisposableBean,
        ApplicationListener<ContextClosedEvent>,
        Ordered {
  private static final System.Logger LOG = System.getLogger("ticketing");

  private final List<TicketBroker> withElections = new CopyOnWriteArrayList<>();
  private final List<TicketBroker> toDrain = new CopyOnWriteArrayList<>();
  private final ApplicationContext context;

  /** What is left of the drain timeout, which both steps and all brokers share. */
  private volatile Duration timeLeft = Duration.ZERO;

  BrokerShutdown(ApplicationContext context) {
    this.context = context;
  }

  @Override
  public void postProcessBeanFactory(ConfigurableListableBeanFactory beans) {
    Set<String> names = new HashSet<>();
    for (String name : beans.getBeanNamesForType(TicketBroker.class, false, false)) {
      if (beans.containsBeanDefinition(name) && wouldBeClosed(beans.getBeanDefinition(name))) {
        beans.getBeanDefinition(name).setDestroyMethodName("");
        names.add(name);
      }
    }
    beans.addBeanPostProcessor(
        new BeanPostProcessor() {
          @Override
          public Object postProcessBeforeInitialization(Object bean, String name) {
            if (bean instanceof TicketBroker broker && names.contains(name)) {
              toDrain.add(broker);
            }
            return bean;
          }

          /** Only this method also sees the broker that a test has put in a bean's place. */
          @Override
          public Object postProcessAfterInitialization(Object bean, String name) {
            if (bean instanceof TicketBroker broker && names.contains(name)) {
              withElections.add(broker);
              timeLeft = beans.getBean(TicketingProperties.class).drainTimeout();
            }
            return bean;
          }
        });
  }

  /** A bean with an empty or another destroy method stays the application's concern. */
  private static boolean wouldBeClosed(BeanDefinition definition) {
    String method = definition.getDestroyMethodName();
    return method == null
        || "close".equals(method)
        || AbstractBeanDefinition.INFER_METHOD.equals(method);
  }

  /** Executors stop accepting tasks at the same event, and a leader may still need them. */
  @Override
  public int getOrder() {
    return HIGHEST_PRECEDENCE;
  }

  @Override
  public boolean supportsAsyncExecution() {
    return false;
  }

  @Override
  public void onApplicationEvent(ContextClosedEvent event) {
    // The events of child contexts arrive here too.
    if (context.equals(event.getApplicationContext())) {
      forEach(
          withElections,
          TicketBroker::stopElections,
          "the shutdown goes on although a task of lead is still running; make the task end when it is interrupted");
    }
  }

  @Override
  public void destroy() {
    forEach(
        toDrain,
        TicketBroker::drain,
        "the broker closed with locks still held or a task of lead still running, and the locks now end with their leases; end that work before shutdown");
  }

  private interface Step {
    boolean run(TicketBroker broker, Duration timeout) throws InterruptedException;
  }

  private void forEach(List<TicketBroker> brokers, Step step, String warning) {
    for (TicketBroker broker : brokers) {
      long began = System.nanoTime();
      try {
        // A drain without any time is a close, which never repeats a leader's interrupt.
        if (!step.run(broker, timeLeft.isNegative() ? Duration.ofNanos(1) : timeLeft)) {
          LOG.log(Level.WARNING, warning + ", or raise ticketing.drain-timeout");
        }
      } catch (InterruptedException e) {
        // An interrupted step takes effect without waiting, and so will the remaining ones.
        Thread.currentThread().interrupt();
      }
      timeLeft = timeLeft.minusNanos(System.nanoTime() - began);
    }
  }
}
